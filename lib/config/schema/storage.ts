/** The schema of disk selectors, volumes, their encryption, and kernel modules. */
import { parseSizeCondition, parseSizeLimit } from "../sizes.ts";
import {
  always,
  bool,
  diskSize,
  duration,
  int,
  list,
  map,
  now,
  object,
  optional,
  scalar,
  type ScalarType,
  text,
  uint8,
  word,
} from "./builder.ts";

/** Returns a type of strings that `parse` understands. */
function parsable(name: string, parse: (text: string) => unknown): ScalarType<string> {
  const read: ScalarType<string>["read"] = ({ text }) =>
    text === "" || parse(text) ? text : undefined;
  return { ...text, name, read };
}

const pattern = (what: string) =>
  optional(scalar(text), { doc: `The ${what}, with \`*\` for any text.` });

export const installDiskSelector = object("InstallDiskSelector", "The properties of a disk.", {
  size: optional(scalar(parsable("size with a comparison", parseSizeCondition)), {
    doc: "The size, optionally after `<`, `<=`, `==`, `>=` or `>`.",
    examples: [{ value: ">= 100GB" }],
  }),
  name: pattern("name of an SD card"),
  model: pattern("model"),
  serial: pattern("serial number"),
  modalias: pattern("modalias"),
  uuid: pattern("UUID of an NVMe namespace"),
  wwid: pattern("worldwide identifier"),
  type: optional(scalar(word), { doc: "The kind of disk.", values: ["ssd", "hdd", "nvme", "sd"] }),
  busPath: pattern("path of the bus"),
  match: optional(scalar(text), {
    doc: "An expression in CEL about `disk`, as in an `UnattendedInstallConfig`.",
  }),
});

const staticKey = object("EncryptionKeyStatic", "A passphrase in the configuration.", {
  passphrase: optional(scalar(text), { doc: "The passphrase.", secret: true }),
});

const nodeIdKey = object("EncryptionKeyNodeID", "A key derived from the machine's UUID.", {});

const tpmOptions = object("EncryptionKeyTPMOptions", "When the TPM returns a key.", {
  pcrs: optional(list(scalar(uint8)), {
    doc: "The registers of the TPM that must keep their values. The list may be empty.",
    default: "7, the state of Secure Boot",
  }),
});

const tpmKey = object("EncryptionKeyTPM", "A random key that the machine's TPM 2.0 seals.", {
  options: optional(tpmOptions, { doc: "When the TPM returns the key." }),
  checkSecurebootStatusOnEnroll: optional(scalar(bool), {
    doc: "Refuses to create the key while Secure Boot is off.",
    default: "false",
  }),
});

const encryptionKey = object("EncryptionKey", "A key for an encrypted partition.", {
  static: optional(staticKey, {
    doc: "A passphrase in the configuration.",
    examples: [{ value: { passphrase: "exampleKey" } }],
  }),
  nodeID: optional(nodeIdKey, {
    doc: "A key derived from the machine's UUID and the partition's label.",
    examples: [{ value: {} }],
  }),
  tpm: optional(tpmKey, { doc: "A random key that the machine's TPM 2.0 seals." }),
  lockToState: optional(scalar(bool), {
    doc: "Adds a secret on STATE to the key. It no longer opens the volume once STATE is erased.",
    default: "false",
  }),
  slot: always(scalar(int), { doc: "The LUKS slot of the key, different for each key." }),
});

/** The options of dm-crypt that only affect its speed. */
export const CRYPT_OPTIONS = ["no_read_workqueue", "no_write_workqueue", "same_cpu_crypt"];

export const encryption = object("EncryptionConfig", "The encryption of a partition.", {
  provider: always(scalar(word), {
    doc: "The type of encryption.",
    values: ["luks2"],
    default: "luks2",
  }),
  cipher: optional(scalar(word), {
    doc: "The cipher. By default the provider chooses it.",
    values: ["aes-xts-plain64"],
  }),
  keys: always(list(encryptionKey), { doc: "The keys of the partition." }),
  options: optional(list(scalar(word)), {
    doc: "Options for the speed of dm-crypt. They take effect when the volume is opened.",
    values: CRYPT_OPTIONS,
  }),
});

const volumeDisk = object("VolumeDiskSelector", "Selects the disk of a volume.", {
  match: optional(scalar(text), {
    doc: "An expression in CEL about `disk` and `system_disk`.",
    examples: [{ value: '!system_disk && disk.transport == "nvme"' }],
  }),
});

export const provisioning = object("VolumeProvisioning", "The disk and the size of a volume.", {
  diskSelector: optional(volumeDisk, { doc: "The disks on which the volume may be created." }),
  grow: optional(scalar(bool), {
    doc: "Whether an existing volume grows into free space behind it, up to `maxSize`.",
    default: "true for EPHEMERAL, otherwise false",
  }),
  minSize: optional(scalar(diskSize), { doc: "The free space that a disk must have." }),
  maxSize: optional(scalar(parsable("size or percentage", parseSizeLimit)), {
    doc: "The largest size, or a percentage of the free space. With `-`: what stays free.",
    default: "all free space",
    examples: [{ value: "50GiB" }, { value: "80%" }],
  }),
});

const filesystem = object("VolumeFilesystem", "The filesystem of a volume.", {
  type: optional(scalar(word), { doc: "The type.", values: ["xfs", "ext4"], default: "xfs" }),
  projectQuotaSupport: optional(scalar(bool), {
    doc: "Mounts XFS with project quotas.",
    default: "false",
  }),
});

export const rawVolume = object("RawVolume", "A partition without a filesystem.", {
  provisioning: optional(provisioning, { doc: "The disk and the size." }),
  encryption: optional(encryption, { doc: "The encryption." }),
});

export const userVolume = object("UserVolume", "A volume for pods.", {
  volumeType: optional(scalar(word), {
    doc: "A partition `u-<name>`, a whole disk, or only a directory on `/var`.",
    values: ["partition", "disk", "directory"],
    default: "partition",
  }),
  ...rawVolume.fields,
  filesystem: optional(filesystem, { doc: "The filesystem." }),
});

const volumeSelector = object("VolumeSelector", "Selects a disk or a partition.", {
  match: optional(scalar(text), { doc: "An expression in CEL about `volume` and its `disk`." }),
});

const discovery = object("VolumeDiscovery", "How to find a filesystem.", {
  volumeSelector: optional(volumeSelector, { doc: "It must match exactly one filesystem." }),
});

const existingMount = object("ExistingVolumeMount", "The options of a mount.", {
  readOnly: optional(scalar(bool), { doc: "Mounts it read-only.", default: "false" }),
  disableAccessTime: optional(scalar(bool), { doc: "Adds `noatime`.", default: "false" }),
  secure: optional(scalar(bool), { doc: "Adds `nosuid` and `nodev`.", default: "true" }),
});

export const existingVolume = object("ExistingVolume", "A filesystem that is never formatted.", {
  discovery: optional(discovery, { doc: "How to find it." }),
  mount: optional(existingMount, { doc: "How to mount it." }),
});

export const volumes = object("VolumesConfig", "The volumes of the machine.", {
  ephemeral: optional(provisioning, {
    doc: "The disk and the size of `/var`, as in a `VolumeConfig`.\n" +
      "It never shrinks or moves while it has a filesystem.",
    effect: { when: "install" },
  }),
  user: optional(map("name", userVolume), {
    doc: "Volumes at `/var/mnt/<name>`, as in a `UserVolumeConfig`. Removing one keeps its data.",
    effect: now(),
  }),
  existing: optional(map("name", existingVolume), {
    doc: "Filesystems to mount at `/var/mnt/<name>`, as in an `ExistingVolumeConfig`.",
    effect: now(),
  }),
  raw: optional(map("name", rawVolume), {
    doc: "Partitions `r-<name>`, as in a `RawVolumeConfig`. Removing one keeps its data.",
    effect: now(),
  }),
});

export const volumeTrim = object("VolumeTrim", "The trimming of one volume.", {
  enabled: optional(scalar(bool), { doc: "Whether to trim it.", default: "true" }),
  interval: optional(scalar(duration), {
    doc: "Its own interval.",
    default: "that of all volumes",
  }),
});

export const filesystemTrim = object("FilesystemTrim", "When unused blocks are discarded.", {
  interval: optional(scalar(duration), {
    doc: "The interval for `/var`, the volumes and `machine.disks`, such as `168h`.",
    default: "never",
  }),
  volumes: optional(map("id", volumeTrim), {
    doc: "Exceptions for `EPHEMERAL`, a user volume `u-<name>` or an existing volume `e-<name>`.",
  }),
});

const kernelModule = object("KernelModuleConfig", "A kernel module to load.", {
  name: always(scalar(text), { doc: "The name of the module." }),
  parameters: optional(list(scalar(text)), { doc: "Its parameters, such as `nbds_max=4`." }),
});

export const kernel = object("KernelConfig", "The kernel.", {
  modules: optional(list(kernelModule), {
    doc: "Modules to load. One that is removed stays loaded until the next reboot.",
  }),
});
