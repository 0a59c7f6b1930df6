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
  optional(scalar(text), { doc: `The ${what}. \`*\` is a wildcard.` });

export const installDiskSelector = object(
  "InstallDiskSelector",
  "Selects a disk by its properties.",
  {
    size: optional(scalar(parsable("size with a comparison", parseSizeCondition)), {
      doc: "The size, optionally prefixed with `<`, `<=`, `==`, `>=` or `>`.",
      examples: [{ value: ">= 100GB" }],
    }),
    name: pattern("name of an SD card"),
    model: pattern("model"),
    serial: pattern("serial number"),
    modalias: pattern("modalias"),
    uuid: pattern("UUID of an NVMe namespace"),
    wwid: pattern("worldwide identifier"),
    type: optional(scalar(word), { doc: "The disk type.", values: ["ssd", "hdd", "nvme", "sd"] }),
    busPath: pattern("bus path"),
    match: optional(scalar(text), {
      doc: "A CEL expression over `disk`, as in an `UnattendedInstallConfig`.",
    }),
  },
);

const staticKey = object("EncryptionKeyStatic", "A passphrase in the configuration.", {
  passphrase: optional(scalar(text), { doc: "The passphrase.", secret: true }),
});

const nodeIdKey = object("EncryptionKeyNodeID", "A key derived from the machine's UUID.", {});

const tpmOptions = object(
  "EncryptionKeyTPMOptions",
  "The conditions under which the TPM unseals a key.",
  {
    pcrs: optional(list(scalar(uint8)), {
      doc: "The TPM PCRs whose values must not change. The list may be empty.",
      default: "7, the Secure Boot state",
    }),
  },
);

const tpmKey = object("EncryptionKeyTPM", "A random key sealed by the machine's TPM 2.0.", {
  options: optional(tpmOptions, { doc: "The conditions under which the TPM unseals the key." }),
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
  tpm: optional(tpmKey, { doc: "A random key sealed by the machine's TPM 2.0." }),
  lockToState: optional(scalar(bool), {
    doc: "Combines the key with a secret stored on STATE, so that it stops working once STATE is " +
      "erased.",
    default: "false",
  }),
  slot: always(scalar(int), { doc: "The key's LUKS slot. Each key needs its own." }),
});

/** The options of dm-crypt that only affect its speed. */
export const CRYPT_OPTIONS = ["no_read_workqueue", "no_write_workqueue", "same_cpu_crypt"];

export const encryption = object("EncryptionConfig", "Encryption settings for a partition.", {
  provider: always(scalar(word), {
    doc: "The encryption provider.",
    values: ["luks2"],
    default: "luks2",
  }),
  cipher: optional(scalar(word), {
    doc: "The cipher. By default the provider chooses it.",
    values: ["aes-xts-plain64"],
  }),
  keys: always(list(encryptionKey), { doc: "The partition's encryption keys." }),
  options: optional(list(scalar(word)), {
    doc: "Performance options for dm-crypt. They take effect when the volume is opened.",
    values: CRYPT_OPTIONS,
  }),
});

const volumeDisk = object("VolumeDiskSelector", "Selects the disk for a volume.", {
  match: optional(scalar(text), {
    doc: "A CEL expression over `disk` and `system_disk`.",
    examples: [{ value: '!system_disk && disk.transport == "nvme"' }],
  }),
});

export const provisioning = object("VolumeProvisioning", "A volume's disk and size.", {
  diskSelector: optional(volumeDisk, { doc: "The disks on which the volume may be created." }),
  grow: optional(scalar(bool), {
    doc: "Whether an existing volume grows into the free space after it, up to `maxSize`.",
    default: "true for EPHEMERAL, otherwise false",
  }),
  minSize: optional(scalar(diskSize), { doc: "The minimum free space that a disk must have." }),
  maxSize: optional(scalar(parsable("size or percentage", parseSizeLimit)), {
    doc: "The maximum size, or a percentage of the free space. A leading `-` gives the amount to " +
      "leave free instead.",
    default: "all free space",
    examples: [{ value: "50GiB" }, { value: "80%" }],
  }),
});

const filesystem = object("VolumeFilesystem", "A volume's filesystem.", {
  type: optional(scalar(word), {
    doc: "The filesystem type.",
    values: ["xfs", "ext4"],
    default: "xfs",
  }),
  projectQuotaSupport: optional(scalar(bool), {
    doc: "Mounts XFS with project quotas.",
    default: "false",
  }),
});

export const rawVolume = object("RawVolume", "A partition without a filesystem.", {
  provisioning: optional(provisioning, { doc: "The volume's disk and size." }),
  encryption: optional(encryption, { doc: "Encryption settings." }),
});

export const userVolume = object("UserVolume", "A volume for pods.", {
  volumeType: optional(scalar(word), {
    doc: "A partition named `u-<name>`, a whole disk, or a directory on `/var`.",
    values: ["partition", "disk", "directory"],
    default: "partition",
  }),
  ...rawVolume.fields,
  filesystem: optional(filesystem, { doc: "The filesystem." }),
});

const volumeSelector = object("VolumeSelector", "Selects a disk or a partition.", {
  match: optional(scalar(text), { doc: "A CEL expression over `volume` and its `disk`." }),
});

const discovery = object("VolumeDiscovery", "How to find a filesystem.", {
  volumeSelector: optional(volumeSelector, {
    doc: "The selector, which must match exactly one filesystem.",
  }),
});

const existingMount = object("ExistingVolumeMount", "Mount options.", {
  readOnly: optional(scalar(bool), { doc: "Mounts the filesystem read-only.", default: "false" }),
  disableAccessTime: optional(scalar(bool), { doc: "Adds `noatime`.", default: "false" }),
  secure: optional(scalar(bool), { doc: "Adds `nosuid` and `nodev`.", default: "true" }),
});

export const existingVolume = object("ExistingVolume", "A filesystem that is never formatted.", {
  discovery: optional(discovery, { doc: "How to find the filesystem." }),
  mount: optional(existingMount, { doc: "How to mount the filesystem." }),
});

export const volumes = object("VolumesConfig", "The machine's volumes.", {
  ephemeral: optional(provisioning, {
    doc: "The disk and size of `/var`, as in a `VolumeConfig`.\nIt never shrinks or moves while " +
      "it has a filesystem.",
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
    doc: "Raw partitions named `r-<name>`, as in a `RawVolumeConfig`. Removing one keeps its data.",
    effect: now(),
  }),
});

export const volumeTrim = object("VolumeTrim", "Trim settings for one volume.", {
  enabled: optional(scalar(bool), { doc: "Whether to trim the volume.", default: "true" }),
  interval: optional(scalar(duration), {
    doc: "The trim interval for this volume.",
    default: "`filesystemTrim.interval`",
  }),
});

export const filesystemTrim = object("FilesystemTrim", "When unused blocks are discarded.", {
  interval: optional(scalar(duration), {
    doc: "The interval for `/var`, the volumes and `machine.disks`, such as `168h`.",
    default: "never",
  }),
  volumes: optional(map("id", volumeTrim), {
    doc: "Overrides for `EPHEMERAL`, a user volume `u-<name>` or an existing volume `e-<name>`.",
  }),
});

const kernelModule = object("KernelModuleConfig", "A kernel module to load.", {
  name: always(scalar(text), { doc: "The module name." }),
  parameters: optional(list(scalar(text)), { doc: "Module parameters, such as `nbds_max=4`." }),
});

export const kernel = object("KernelConfig", "The kernel.", {
  modules: optional(list(kernelModule), {
    doc: "Modules to load. A module that you remove stays loaded until the next reboot.",
  }),
});
