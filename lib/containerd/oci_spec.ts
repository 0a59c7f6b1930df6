/** The process settings of an image. */
export interface ImageProcess {
  /** `NAME=value` lines. */
  readonly env: readonly string[];
  readonly cwd: string;
}

/** Filesystems that every container gets. */
const BASE_MOUNTS: readonly ContainerMount[] = [
  { destination: "/proc", type: "proc", source: "proc", options: ["nosuid", "noexec", "nodev"] },
  {
    destination: "/dev",
    type: "tmpfs",
    source: "tmpfs",
    options: ["nosuid", "strictatime", "mode=755", "size=65536k"],
  },
  {
    destination: "/dev/pts",
    type: "devpts",
    source: "devpts",
    options: ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
  },
  {
    destination: "/dev/shm",
    type: "tmpfs",
    source: "shm",
    options: ["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"],
  },
  {
    destination: "/sys",
    type: "sysfs",
    source: "sysfs",
    options: ["nosuid", "noexec", "nodev", "ro"],
  },
];

/** Paths that reveal details of the host or allow changing it. */
const MASKED = [
  "/proc/acpi",
  "/proc/asound",
  "/proc/kcore",
  "/proc/keys",
  "/proc/latency_stats",
  "/proc/timer_list",
  "/proc/timer_stats",
  "/proc/sched_debug",
  "/proc/scsi",
  "/sys/firmware",
  "/sys/devices/virtual/powercap",
];
const READ_ONLY = [
  "/proc/bus",
  "/proc/fs",
  "/proc/irq",
  "/proc/sys",
  "/proc/sysrq-trigger",
];

/** An OCI runtime specification as JSON value. */
export type OciSpec = Readonly<Record<string, unknown>>;

/**
 * Returns the OCI runtime specification of `container` for runc.
 *
 * @param root the root directory. Default: the one in which containerd mounts the image.
 */
export function ociSpec(container: ContainerSpec, image: ImageProcess, root = "rootfs"): OciSpec {
  return {
    ociVersion: "1.2.0",
    process: processOf(container, image),
    root: { path: root, readonly: true },
    mounts: mountsOf(container),
    linux: linuxOf(container),
  };
}

function processOf(container: ContainerSpec, image: ImageProcess): OciSpec {
  const { uid = 0, gid = 0 } = container.user ?? {};
  const kept = container.capabilities === "all" ? ALL_CAPABILITIES : container.capabilities ?? [];
  return {
    terminal: false,
    user: { uid, gid },
    args: container.args,
    env: environment(image.env, container.env ?? {}),
    cwd: container.cwd ?? image.cwd,
    capabilities: { bounding: kept, effective: kept, permitted: kept },
    rlimits: Object.entries(container.rlimits ?? {}).map(([name, limit]) => ({
      type: `RLIMIT_${name}`,
      soft: limit,
      hard: limit,
    })),
    noNewPrivileges: !container.privileged,
    oomScoreAdj: container.oomScoreAdj ?? 0,
  };
}

/** Merges the environment of the image with that of the container, which takes precedence. */
function environment(image: readonly string[], own: Readonly<Record<string, string>>): string[] {
  const names = new Set(Object.keys(own));
  const kept = image.filter((line) => !names.has(line.slice(0, line.indexOf("="))));
  return [...kept, ...Object.entries(own).map(([name, value]) => `${name}=${value}`)];
}

/**
 * Returns the base mounts and those of the container, which replace base mounts at the same
 * destination or directly below it.
 */
function mountsOf({ mounts = [] }: ContainerSpec): ContainerMount[] {
  const own = new Set(mounts.map(({ destination }) => destination));
  const base = BASE_MOUNTS.filter(({ destination }) =>
    !own.has(destination) && !own.has(parent(destination))
  );
  return [...base, ...mounts].map(({ destination, source, type = "bind", options }) => ({
    destination,
    source,
    type,
    options: options ?? ["rbind", "rw"],
  }));
}

function parent(path: string): string {
  return path.slice(0, path.lastIndexOf("/"));
}

function linuxOf(container: ContainerSpec): OciSpec {
  const { privileged = false, blockDevices = false, memoryLimitBytes, rootPropagation } = container;
  return {
    cgroupsPath: container.cgroup,
    namespaces: ["mount", ...(container.namespaces ?? [])].map((type) => ({ type })),
    resources: {
      devices: [
        { allow: privileged, access: "rwm" },
        ...(blockDevices ? [{ allow: true, type: "b", access: "rw" }] : []),
      ],
      ...(memoryLimitBytes === undefined ? {} : { memory: { limit: memoryLimitBytes } }),
    },
    ...(rootPropagation === undefined ? {} : { rootfsPropagation: rootPropagation }),
    ...(privileged ? {} : { maskedPaths: MASKED, readonlyPaths: READ_ONLY }),
  };
}

/** A directory, file or filesystem that is mounted into the container. */
export interface ContainerMount {
  /** Path in the container. */
  readonly destination: string;
  /** Path on the host for a bind mount, otherwise the filesystem's name, such as `tmpfs`. */
  readonly source: string;
  /** Default: `bind`. */
  readonly type?: string;
  /** Mount options. Default: `["rbind", "rw"]`. */
  readonly options?: readonly string[];
}

/** Namespaces that a container may have. It shares the others with the host. */
export type ContainerNamespace = "ipc" | "uts" | "pid" | "network" | "cgroup";

/** A container: its process and its privileges. All else is denied, and its root is read-only. */
export interface ContainerSpec {
  /** The command line. */
  readonly args: readonly string[];
  /** Variables in addition to those of the image. */
  readonly env?: Readonly<Record<string, string>>;
  /** Working directory. Default: that of the image. */
  readonly cwd?: string;
  /** User and group. Default: root. */
  readonly user?: { readonly uid: number; readonly gid: number };
  readonly mounts?: readonly ContainerMount[];
  /** Capabilities to keep, such as `CAP_NET_ADMIN`, or `all`. Default: none. */
  readonly capabilities?: readonly string[] | "all";
  /** Namespaces besides the mount namespace, which every container has. Default: none. */
  readonly namespaces?: readonly ContainerNamespace[];
  /** Allows all devices and gaining privileges, and hides nothing in /proc and /sys. */
  readonly privileged?: boolean;
  /** Allows access to disks and partitions that are mounted into the container. */
  readonly blockDevices?: boolean;
  /** Mount propagation of the root filesystem, such as `rshared`. Default: runc decides. */
  readonly rootPropagation?: "rprivate" | "rslave" | "rshared";
  /** Path of the control group, such as `/podruntime/etcd`. */
  readonly cgroup: string;
  readonly memoryLimitBytes?: number;
  /** From -1,000 (never killed when memory is low) to 1,000. Default: 0. */
  readonly oomScoreAdj?: number;
  /** Resource limits such as `NOFILE`. Sets the soft and the hard limit. */
  readonly rlimits?: Readonly<Record<string, number>>;
}

export interface ContainerImage {
  /** `registry/repository:tag` or `…@sha256:…`. */
  readonly reference: string;
  /** The only digest that may run. Default: the one that the reference names. */
  readonly digest?: string;
}

/** All capabilities of Linux 6.1 in the kernel's order. */
const ALL_CAPABILITIES: readonly string[] = [
  "CHOWN",
  "DAC_OVERRIDE",
  "DAC_READ_SEARCH",
  "FOWNER",
  "FSETID",
  "KILL",
  "SETGID",
  "SETUID",
  "SETPCAP",
  "LINUX_IMMUTABLE",
  "NET_BIND_SERVICE",
  "NET_BROADCAST",
  "NET_ADMIN",
  "NET_RAW",
  "IPC_LOCK",
  "IPC_OWNER",
  "SYS_MODULE",
  "SYS_RAWIO",
  "SYS_CHROOT",
  "SYS_PTRACE",
  "SYS_PACCT",
  "SYS_ADMIN",
  "SYS_BOOT",
  "SYS_NICE",
  "SYS_RESOURCE",
  "SYS_TIME",
  "SYS_TTY_CONFIG",
  "MKNOD",
  "LEASE",
  "AUDIT_WRITE",
  "AUDIT_CONTROL",
  "SETFCAP",
  "MAC_OVERRIDE",
  "MAC_ADMIN",
  "SYSLOG",
  "WAKE_ALARM",
  "BLOCK_SUSPEND",
  "AUDIT_READ",
  "PERFMON",
  "BPF",
  "CHECKPOINT_RESTORE",
].map((name) => `CAP_${name}`);
