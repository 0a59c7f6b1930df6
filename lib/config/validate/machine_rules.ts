import { parse as parseToml, TomlError } from "smol-toml";
import {
  CONTAINERD_CONFIG,
  CONTAINERD_PARTS,
  CONTAINERD_SETTINGS,
  isStaticPodFile,
  plainPath,
  STATIC_PODS_DIR,
} from "$lib/role/paths.ts";
import { imageVersion, minorVersion } from "$lib/version/kubernetes.ts";
import { currentConfig, isBindMount } from "../compatibility.ts";
import { type Path, type Rule, shorten, type Violation, violation } from "../finding.ts";
import { KUBERNETES_VERSION, SUPPORTED_KUBERNETES } from "../generate/images.ts";
import type { MachineConfig } from "../schema/document.ts";
import { encryptedVolumes, type Encryption, hasDiskSelector } from "../volumes.ts";

/** The version is v1alpha1. */
export const version: Rule = {
  level: "error",
  requirements: { "version": "`v1alpha1`." },
  *check(config) {
    if (config.version !== "v1alpha1") {
      yield {
        path: ["version"],
        message: "unsupported configuration version; set version to v1alpha1",
      };
    }
  },
};

/** On metal, the configuration names the install disk. The node checks that the disk exists. */
export const installDisk: Rule = {
  level: "error",
  requirements: {
    "machine.install": "Required in `metal` mode.",
    "machine.install.disk":
      "Required in `metal` mode unless `diskSelector` is set. Must exist on the machine.",
  },
  *check({ machine }, { mode }) {
    if (mode !== "metal") return;
    const path = ["machine", "install"];
    if (!machine.install) {
      yield { path, message: `machine.install must be set in "${mode}" mode` };
      return;
    }
    const disk = machine.install.disk ?? "";
    if (disk === "" && !hasDiskSelector(machine.install)) {
      const message = `machine.install needs a disk or a diskSelector in "${mode}" mode`;
      yield { path: [...path, "disk"], message };
    }
  },
};

/** Only the last partition of a disk may omit its size. */
export const partitions: Rule = {
  level: "error",
  requirements: {
    "machine.disks[].partitions[].size": "Required except for the last partition of a disk.",
  },
  *check({ machine }) {
    for (const [i, disk] of (machine.disks ?? []).entries()) {
      const all = disk.partitions ?? [];
      for (const [j, { size }] of all.slice(0, -1).entries()) {
        if (size) continue;
        const device = JSON.stringify(disk.device ?? "");
        const message =
          `a partition on ${device} has no size; only the last partition can omit its size`;
        yield { path: ["machine", "disks", i, "partitions", j, "size"], message };
      }
    }
  },
};

/** Extra disks are mounted at different directories under /var. */
export const mountpoints: Rule = {
  level: "error",
  requirements: {
    "machine.disks[].device": "Required. Must be unique, and must not be the install disk.",
    "machine.disks[].partitions[].mountpoint": "A directory under `/var`. Must be unique.",
  },
  *check({ machine }) {
    const taken = new Set<string>();
    const devices = new Set<string>();
    const installDisk = hasDiskSelector(machine.install)
      ? ""
      : plainPath(machine.install?.disk ?? "");
    for (const [i, { device, partitions }] of (machine.disks ?? []).entries()) {
      const fault = device === undefined
        ? "required; set it to the disk's device path"
        : device !== "" && plainPath(device) === installDisk
        ? `${device} is the install disk; choose a different disk`
        : devices.has(plainPath(device))
        ? `${device} is listed twice; put all of its partitions in one entry`
        : undefined;
      if (fault !== undefined) {
        const path = ["machine", "disks", i, "device"];
        yield { path, message: `machine.disks[${i}].device: ${fault}` };
      }
      devices.add(plainPath(device ?? ""));
      for (const [j, { mountpoint = "" }] of (partitions ?? []).entries()) {
        const path = ["machine", "disks", i, "partitions", j, "mountpoint"];
        const name = JSON.stringify(mountpoint);
        if (!/^\/var(\/(?!\.{1,2}(\/|$))[^/]+)+\/?$/.test(mountpoint)) {
          yield { path, message: `mountpoint ${name} is not a directory under /var` };
        } else if (taken.has(mountpoint.replace(/\/$/, ""))) {
          yield { path, message: `mountpoint ${name} is used by more than one partition` };
        }
        taken.add(mountpoint.replace(/\/$/, ""));
      }
    }
  },
};

const ENCRYPTION_REQUIREMENTS = {
  "keys": "At least one.",
  "keys[]": "Must set `static`, `nodeID` or `tpm`.",
  "keys[].slot": "Must be unique.",
} as const;

/** Number of key slots in LUKS2. */
const KEY_SLOTS = 32;

/** The node supports the requested cipher and key slots. */
export const encryptionSupport: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    ["ephemeral", "state"].flatMap((partition) => [
      [
        `machine.systemDiskEncryption.${partition}.cipher`,
        "Only `aes-xts-plain64` is supported.",
      ],
      [`machine.systemDiskEncryption.${partition}.keys[].slot`, "0 to 31."],
    ]),
  ),
  *check({ machine }) {
    for (const { path, encryption: { cipher = "", keys } } of encryptedVolumes(machine)) {
      if (!["", "aes-xts-plain64"].includes(cipher)) {
        const message = `cipher ${JSON.stringify(cipher)} is not supported: use "aes-xts-plain64"`;
        yield { path: [...path, "cipher"], message };
      }
      for (const [i, { slot }] of keys.entries()) {
        if (slot >= 0 && slot < KEY_SLOTS) continue;
        const message = `key slot ${slot} is out of range; use 0 to ${KEY_SLOTS - 1}`;
        yield { path: [...path, "keys", i, "slot"], message };
      }
    }
  },
};

/** Every encrypted partition has valid keys in different slots. */
export const encryption: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    ["ephemeral", "state"].flatMap((partition) =>
      Object.entries(ENCRYPTION_REQUIREMENTS).map(([field, requirement]) => [
        `machine.systemDiskEncryption.${partition}.${field}`,
        requirement,
      ])
    ),
  ),
  *check({ machine }) {
    for (const { name, path, encryption } of encryptedVolumes(machine)) {
      yield* encryptionViolations(encryption, name, path);
    }
  },
};

function* encryptionViolations(config: Encryption, name: string, path: Path): Iterable<Violation> {
  if (config.keys.length === 0) {
    const message = `encrypting the ${name} partition requires at least one key`;
    yield { path: [...path, "keys"], message };
  }
  const taken = new Set<number>();
  for (const [i, key] of config.keys.entries()) {
    if (taken.has(key.slot)) {
      const message = `more than one encryption key uses slot ${key.slot}`;
      yield { path: [...path, "keys", i, "slot"], message };
    }
    taken.add(key.slot);
    if (!key.nodeID && !key.static && !key.tpm) {
      const message = `the encryption key in slot ${key.slot} has no type; ` +
        "set tpm: {}, nodeID: {} or static.passphrase";
      yield { path: [...path, "keys", i], message };
    }
  }
}

/** The encryption provider is supported. */
export const encryptionProvider: Rule = {
  level: "error",
  requirements: {
    "machine.systemDiskEncryption.ephemeral.provider": "`luks2`, or empty.",
    "machine.systemDiskEncryption.state.provider": "`luks2`, or empty.",
  },
  *check({ machine }) {
    for (const { path, encryption: { provider } } of encryptedVolumes(machine)) {
      // The guide of 0.9 leaves it out.
      if (!provider || provider === "luks2") continue;
      const message = `encryption provider ${
        JSON.stringify(provider)
      } is not supported: use "luks2"`;
      yield { path: [...path, "provider"], message };
    }
  },
};

/** Directories whose files cannot be replaced without breaking the system, and why. */
const RESERVED: readonly [directories: readonly string[], reason: string][] = [
  [
    ["/dev", "/proc", "/sys"],
    "the kernel provides these files; use machine.sysctls to set kernel parameters",
  ],
  [["/run", "/system", "/var/run"], "the system keeps its state there"],
  [["/bin", "/sbin", "/lib", "/lib64"], "system binaries and libraries cannot be replaced"],
  [["/usr/bin", "/usr/sbin", "/usr/lib"], "system binaries and libraries cannot be replaced"],
  [
    ["/var/lib/containerd", "/var/lib/etcd"],
    "only the service that owns this directory may write to it",
  ],
];

/** Returns what to do instead of creating a file outside of /var. */
function otherPlace(path: string): string {
  if (path.startsWith(`${STATIC_PODS_DIR}/`)) {
    return `; a static pod's path must be ${STATIC_PODS_DIR}/NAME.yaml, where NAME does not ` +
      'start with "talos-" or a dot';
  }
  if (/^\/etc\/cri\/conf\.d\//.test(path)) {
    return "; put your settings in /var/cri/conf.d/NAME.toml instead";
  }
  return /\/(ssl|pki|ca-certificates)\/|\.(crt|pem)$/.test(path)
    ? "; to trust a CA, append it to /etc/ssl/certs/ca-certificates.crt"
    : "";
}

/** Returns why a text is not TOML, if it is not. */
function tomlFault(text: string): string | undefined {
  try {
    parseToml(text);
    return undefined;
  } catch (error) {
    if (!(error instanceof TomlError)) throw error;
    const [reason = ""] = error.message.replace(/^Invalid TOML document: /, "").split("\n");
    return `line ${error.line}: ${reason}`;
  }
}

/** Returns why the system cannot write a file to `path`, or undefined. */
function pathFault(path: string, op: string): string | undefined {
  const name = JSON.stringify(path);
  const parts = path.split("/").filter((part) => part !== "" && part !== ".");
  if (!path.startsWith("/")) return `file path ${name} is not absolute`;
  if (parts.includes("..")) return `file path ${name} must not contain ".."`;
  const mayCreate = isStaticPodFile(path) || CONTAINERD_PARTS.test(plainPath(path));
  if (op === "create" && parts[0] !== "var" && !mayCreate) {
    return `cannot create ${name}: new files can only be created under /var${otherPlace(path)}`;
  }
  const directory = `/${parts.join("/")}/`;
  const reason = op === "overwrite" && directory === `${CONTAINERD_CONFIG}/`
    ? "containerd depends on its contents; put your settings in /var/cri/conf.d/NAME.toml instead"
    : RESERVED.find(([names]) => names.some((name) => directory.startsWith(`${name}/`)))?.[1];
  return reason === undefined ? undefined : `file ${name} is not allowed: ${reason}`;
}

/**
 * Returns whether an entry of `machine.files` must be a complete TOML file for containerd. Appended
 * text need not be, except for CONTAINERD_CONFIG: that text is written to a separate file.
 */
function isContainerdToml(path: string, op: string): boolean {
  if (CONTAINERD_PARTS.test(path)) return true;
  return op === "append" ? path === CONTAINERD_CONFIG : CONTAINERD_SETTINGS.test(path);
}

/**
 * File operations are supported, new files are under /var, and containerd can read its settings.
 */
export const files: Rule = {
  level: "error",
  requirements: {
    "machine.files[].op": "`create`, `append` or `overwrite`.",
    "machine.files[].path": "Must be absolute. With `create`, must be under `/var` or in " +
      `\`${STATIC_PODS_DIR}\`. Must not be under ` +
      `${RESERVED.flatMap(([names]) => names.map((name) => `\`${name}\``)).join(", ")}.`,
    "machine.files[].content": "Must be valid TOML for `/var/cri/conf.d/*.toml`.",
  },
  *check({ machine }) {
    for (const [i, { op, path, content }] of (machine.files ?? []).entries()) {
      const name = JSON.stringify(path);
      if (!["create", "append", "overwrite"].includes(op)) {
        const message = `file ${name} has an invalid op ${
          JSON.stringify(op)
        }; use create, append or overwrite`;
        yield { path: ["machine", "files", i, "op"], message };
      }
      const wrongPath = pathFault(path, op);
      if (wrongPath) yield { path: ["machine", "files", i, "path"], message: wrongPath };
      // containerd does not start if one of its files is invalid, and neither do the pods.
      const wrongToml = isContainerdToml(plainPath(path), op) ? tomlFault(content) : undefined;
      if (wrongToml) {
        const message =
          `file ${name} is not valid TOML, so containerd would not start: ${wrongToml}`;
        yield { path: ["machine", "files", i, "content"], message };
      }
    }
  },
};

/** File systems for `extraMounts`, as in /proc/filesystems. */
const FILE_SYSTEMS = [
  ...["9p", "binfmt_misc", "bpf", "btrfs", "ceph", "cgroup", "cgroup2", "cifs", "configfs"],
  ...["debugfs", "devpts", "devtmpfs", "efivarfs", "ext2", "ext3", "ext4", "hugetlbfs", "iso9660"],
  ...["mqueue", "nfs", "nfs4", "overlay", "proc", "pstore", "ramfs", "securityfs", "squashfs"],
  ...["sysfs", "tmpfs", "tracefs", "vfat", "virtiofs", "xfs"],
];

/** Extra mounts have a valid source and type. Otherwise, the kubelet does not start. */
export const mountSources: Rule = {
  level: "error",
  requirements: {
    "machine.kubelet.extraMounts[].source": "An absolute path for type `bind`.",
    "machine.kubelet.extraMounts[].type": "`bind` or a filesystem type such as `tmpfs`.",
  },
  *check({ machine }) {
    for (const [i, mount] of (machine.kubelet?.extraMounts ?? []).entries()) {
      const isBind = isBindMount(mount);
      if (isBind ? mount.source.startsWith("/") : FILE_SYSTEMS.includes(mount.type)) continue;
      const field = isBind ? "source" : "type";
      const expected = isBind ? "an absolute path" : "bind or a filesystem type";
      const given = JSON.stringify(shorten(mount[field]));
      const path = ["machine", "kubelet", "extraMounts", i, field];
      yield violation(path, `${given}: expected ${expected}`);
    }
  },
};

function kubernetesImagesOf(config: MachineConfig): { path: Path; image: string }[] {
  const { machine, cluster } = config;
  const images: { path: Path; image: string | undefined }[] = [
    { path: ["machine", "kubelet", "image"], image: machine.kubelet?.image },
    { path: ["cluster", "apiServer", "image"], image: cluster.apiServer?.image },
    { path: ["cluster", "controllerManager", "image"], image: cluster.controllerManager?.image },
    { path: ["cluster", "proxy", "image"], image: cluster.proxy?.image },
    { path: ["cluster", "scheduler", "image"], image: cluster.scheduler?.image },
  ];
  return images.flatMap(({ path, image }) => (image ? [{ path, image }] : []));
}

const SUPPORTED = SUPPORTED_KUBERNETES.join(", ");

/** Kubernetes images have a supported version. */
export const kubernetesImage: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    [
      "machine.kubelet.image",
      "cluster.apiServer.image",
      "cluster.controllerManager.image",
      "cluster.proxy.image",
      "cluster.scheduler.image",
    ].map((path) => [path, `If the tag is a version, it must be Kubernetes ${SUPPORTED}.`]),
  ),
  *check(config) {
    for (const { path, image } of kubernetesImagesOf(currentConfig(config).config)) {
      const version = imageVersion(image);
      const minor = version && minorVersion(version);
      if (minor === undefined || SUPPORTED_KUBERNETES.includes(minor)) continue;
      const name = path.join(".");
      const quoted = JSON.stringify(image);
      const message = `${name}: ${quoted} is Kubernetes ${minor}, but this release supports ` +
        `${SUPPORTED}; use the version that the cluster runs, or v${KUBERNETES_VERSION} for a ` +
        "new cluster";
      yield { path, message };
    }
  },
};

/** Settings of older releases are translated, with a warning. */
export const olderSettings: Rule = {
  level: "warning",
  requirements: {
    "machine.install.image": "A Talos installer is replaced with this release's installer.",
  },
  check: (config) => currentConfig(config).notes,
};
