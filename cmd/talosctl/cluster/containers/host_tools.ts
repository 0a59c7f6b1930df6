/** What a host needs to run nodes as containers, and how its programs are run. */
import { parseMounts } from "$lib/procfs/mod.ts";
import { runWithLimit } from "../process.ts";

/** The programs, each with its Debian package. */
const PROGRAMS = {
  unshare: "util-linux",
  nsenter: "util-linux",
  mount: "mount",
  ip: "iproute2",
  unsquashfs: "squashfs-tools",
} as const;

/** The first release with `cgroup.kill`. Overlays in user namespaces need 5.11. */
const OLDEST_LINUX = [5, 14] as const;
const CAP_SYS_ADMIN = 1n << 21n;
const RUN_MS = 300_000;

export interface HostFacts {
  /** Such as `linux`. */
  readonly system: string;
  readonly release: string;
  readonly uid: number | null;
  readonly hasProgram: (name: string) => boolean;
  /** Returns the text of a file of the kernel, or undefined if there is none. */
  readonly read: (path: string) => string | undefined;
}

function thisHost(): HostFacts {
  const read = (path: string) => {
    try {
      return Deno.readTextFileSync(path);
    } catch {
      return undefined;
    }
  };
  const exists = (path: string) => {
    try {
      return Deno.statSync(path).isFile;
    } catch {
      return false;
    }
  };
  return {
    system: Deno.build.os,
    release: Deno.osRelease(),
    uid: Deno.uid(),
    hasProgram: (name) =>
      (Deno.env.get("PATH") ?? "").split(":").some((folder) => exists(`${folder}/${name}`)),
    read,
  };
}

/**
 * Returns what the host lacks to run containers and how to get it, or undefined. `directory` is the
 * absolute path for the files of the cluster.
 */
export function hostFault(
  { kubernetes, directory }: { readonly kubernetes: boolean; readonly directory?: string },
  { system, release, uid, hasProgram, read }: HostFacts = thisHost(),
): string | undefined {
  if (system !== "linux") return "containers need a Linux host";
  const [major = 0, minor = 0] = release.split(".").map((part) => parseInt(part));
  if ((major - OLDEST_LINUX[0] || minor - OLDEST_LINUX[1]) < 0) {
    return `containers need Linux ${OLDEST_LINUX.join(".")} or later; update the kernel`;
  }
  if (uid !== 0) return "containers require root privileges; run the command with sudo";
  const capabilities = /^CapEff:\s*(\w+)/m.exec(read("/proc/self/status") ?? "")?.[1] ?? "0";
  const hasAllUsers = /^\s*0\s+0\s+4294967295\s*$/.test(read("/proc/self/uid_map") ?? "");
  if (!hasAllUsers || !(BigInt(`0x${capabilities}`) & CAP_SYS_ADMIN)) {
    return "the nodes cannot run inside an unprivileged container; run the command on the host";
  }
  for (const [name, source] of Object.entries(PROGRAMS)) {
    if (!hasProgram(name)) return `${name} is missing; install it (apt-get install ${source})`;
  }
  const mounts = read("/proc/self/mounts") ?? "";
  if (!/ cgroup2 rw/.test(mounts)) {
    return "cgroup v2 is not mounted read-write; boot with systemd.unified_cgroup_hierarchy=1";
  }
  if (!Number(read("/proc/sys/user/max_user_namespaces"))) {
    return 'user namespaces are disabled; run "sysctl user.max_user_namespaces=1000"';
  }
  if (kubernetes && read("/proc/sys/net/bridge/bridge-nf-call-iptables") === undefined) {
    return 'the pod network needs a kernel module; run "modprobe br_netfilter"';
  }
  const holder = parseMounts(mounts)
    .findLast(({ target }) => `${directory}/`.startsWith(target.replace(/\/?$/, "/")));
  if (kubernetes && holder?.type === "overlay") {
    return `${directory} is on an overlay filesystem, where pods cannot run; ` +
      "choose another directory with --state";
  }
  return undefined;
}

/** Limits of the host that all nodes share, with an estimate for a node with a few pods. */
const SHARED_LIMITS = {
  "fs.inotify.max_user_instances": 32,
  // Only the containers of services have a keyring, not those of pods.
  "kernel.keys.maxkeys": 4,
} as const;

/** Returns a warning for each limit of the host that so many nodes with Kubernetes may reach. */
export function limitWarnings(nodes: number, { read }: HostFacts = thisHost()): string[] {
  return Object.entries(SHARED_LIMITS).flatMap(([name, perNode]) => {
    const limit = Number(read(`/proc/sys/${name.replaceAll(".", "/")}`) ?? Infinity);
    const needed = nodes * perNode;
    if (limit >= needed) return [];
    return `warning: all nodes share the host's ${name} limit of ${limit}, ` +
      `so pods may fail to start; run "sysctl ${name}=${4 * needed}"`;
  });
}

/** Runs a program and returns its output. @throws {Error} with its error output if it fails */
export async function run(program: string, ...args: readonly string[]): Promise<string> {
  const { success, stdout, stderr } = await runWithLimit(program, args, RUN_MS);
  if (success) return stdout;
  throw new Error(
    `Cannot run "${[program, ...args].join(" ")}": ${stderr.trim() || "no error message"}`,
  );
}
