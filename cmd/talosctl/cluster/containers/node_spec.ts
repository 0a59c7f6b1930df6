/** Describes the container of a node for runc. */
import { join } from "node:path";
import { type Layout, roleCommand } from "$lib/role/mod.ts";
import { type ClusterNetwork, maskOf } from "../network.ts";
import type { NodeState } from "../state.ts";
import { SCRATCH } from "./network_process.ts";
import { NODE_IDS, UNPACKED } from "./root_filesystem.ts";

/** Directories of a node on the host, by their place in the node. */
export const VOLUMES = { "/var": "var", "/system/state": "state" } as const;

/** They apply only to the namespaces of the node. runc ignores those that the kernel lacks. */
const CAPABILITIES = `
  CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE
  NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO
  SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG
  MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM
  BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE
`.trim().split(/\s+/).map((name) => `CAP_${name}`);

const NAMESPACES = ["user", "pid", "network", "ipc", "uts", "mount", "cgroup"];

/** Returns the name of the node's port on the bridge. The other end is this name with a `p`. */
export function linkOf({ ip }: Pick<NodeState, "ip">): string {
  return `node${ip.split(".")[3]}`;
}

function mount(type: string, destination: string, ...options: string[]) {
  return { type, source: type, destination, options: ["nosuid", ...options] };
}

/** A container's config.json, as defined by the OCI runtime specification. */
export interface NodeSpec {
  readonly process: object;
  readonly mounts: readonly { readonly destination: string }[];
  readonly linux: object;
  readonly [field: string]: unknown;
}

/** Returns config.json for a node of the cluster in `directory`. */
export function nodeSpec(
  directory: string,
  node: NodeState,
  network: ClusterNetwork,
  layout: Layout,
): NodeSpec {
  const { gateway, prefix, resolver } = network;
  const { path, args, env } = roleCommand("machined", [
    "talos.platform=container",
    `talos.uuid=${node.uuid}`,
    `ip=${node.ip}::${gateway}:${maskOf(prefix)}:${node.name}::off:${resolver}`,
  ], layout);
  const bind = (source: string, destination: string, access: string) => (
    { type: "bind", source, destination, options: ["bind", access] }
  );
  const ids = [{ containerID: 0, hostID: NODE_IDS.first, size: NODE_IDS.count }];
  return {
    ociVersion: "1.2.0",
    root: { path: `${SCRATCH}/${UNPACKED.root}` },
    // As a kernel that has just started. Otherwise the node would have the name of the host.
    hostname: "(none)",
    process: {
      user: { uid: 0, gid: 0, umask: 0o022 },
      args: [path, ...args],
      env: Object.entries(env).map(([name, value]) => `${name}=${value}`),
      cwd: "/",
      capabilities: { bounding: CAPABILITIES, effective: CAPABILITIES, permitted: CAPABILITIES },
    },
    mounts: [
      mount("proc", "/proc", "nodev", "noexec"),
      mount("sysfs", "/sys", "nodev", "noexec"),
      mount("cgroup2", "/sys/fs/cgroup", "nodev", "noexec"),
      mount("tmpfs", "/dev", "mode=0755"),
      mount("devpts", "/dev/pts", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"),
      mount("tmpfs", "/dev/shm", "nodev", "noexec"),
      mount("mqueue", "/dev/mqueue", "nodev", "noexec"),
      mount("tmpfs", "/run", "nodev", "mode=0755"),
      mount("tmpfs", "/tmp", "nodev", "mode=1777", "size=64M"),
      mount("tmpfs", "/system", "nodev", "mode=0711"),
      bind(join(directory, UNPACKED.image), "/run/image", "ro"),
      // V8 maps its builtins from the executable a second time. It can't on overlayfs, where each
      // daemon would get a private copy instead.
      bind(join(directory, UNPACKED.root, path), path, "ro"),
      ...Object.entries(VOLUMES).map(([to, name]) =>
        bind(join(directory, node.name, name), to, "rw")
      ),
    ],
    linux: {
      namespaces: NAMESPACES.map((type) => ({ type })),
      uidMappings: ids,
      gidMappings: ids,
      cgroupsPath: `/${node.name}`,
      netDevices: { [`${linkOf(node)}p`]: { name: "eth0" } },
    },
  };
}
