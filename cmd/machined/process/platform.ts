/** What the platform of a node has. Decided once, when machined starts. */
import { KernelCmdline, platform as platformName } from "$lib/cmdline/mod.ts";

/**
 * - `kernel`: the kernel belongs to the node, with its modules, log, devices and global sysctls.
 * - `disks`: block devices. Without them, /var and STATE are directories of the host.
 * - `firmware`: EFI variables, a watchdog and a power button.
 * - `clock`: the node may set the clock.
 * - `limits`: control groups limit and count memory, CPU time and processes.
 */
export type Feature = "kernel" | "disks" | "firmware" | "clock" | "limits";

export interface Platform {
  /** `metal`, `container`, or a cloud of `$lib/platform`. */
  readonly name: string;
  /** The mode in which configurations are validated. */
  readonly mode: "metal" | "cloud" | "container";
  readonly has: Readonly<Record<Feature, boolean>>;
  /** The lowest `oom_score_adj` that the kernel lets this node set. */
  readonly lowestOomScore: number;
}

/** A physical or virtual machine. */
export const METAL: Platform = {
  name: "metal",
  mode: "metal",
  has: { kernel: true, disks: true, firmware: true, clock: true, limits: true },
  lowestOomScore: -1000,
};

/** What the host of a container gives it: the content of three files. */
export interface ContainerFacts {
  /** /proc/self/uid_map */
  readonly uidMap: string;
  /** /sys/fs/cgroup/cgroup.controllers */
  readonly controllers: string;
  /** /proc/self/oom_score_adj */
  readonly oomScore: string;
}

/** The controllers without which runc cannot apply the resources of a pod. */
const NEEDED_CONTROLLERS = ["cpu", "memory", "pids"];

/**
 * Returns the platform of a node that is PID 1 of a container.
 *
 * @throws {Error} if the root user of the container is that of the host. The kubelet and pods would
 * change the kernel parameters of the host then.
 */
export function containerPlatform({ uidMap, controllers, oomScore }: ContainerFacts): Platform {
  if (/^\s*\d+\s+0\s/m.test(uidMap)) {
    throw new Error(
      "Cannot run in this container: its root user is the host's root user; use a user namespace",
    );
  }
  const offered = controllers.trim().split(" ");
  const limits = NEEDED_CONTROLLERS.every((name) => offered.includes(name));
  return {
    name: "container",
    mode: "container",
    has: { kernel: false, disks: false, firmware: false, clock: false, limits },
    lowestOomScore: Number(oomScore),
  };
}

/**
 * Returns the platform for the arguments of machined. A machine has none. In a container they
 * replace the kernel command line, which is that of the host.
 */
export function findPlatform(args: readonly string[]): Platform {
  if (platformName(KernelCmdline.parse(args.join(" "))) !== "container") return METAL;
  return containerPlatform({
    uidMap: Deno.readTextFileSync("/proc/self/uid_map"),
    controllers: Deno.readTextFileSync("/sys/fs/cgroup/cgroup.controllers"),
    oomScore: Deno.readTextFileSync("/proc/self/oom_score_adj"),
  });
}

/** Returns the platform of a machine with these kernel arguments. A cloud has all features. */
export function machinePlatform(cmdline: KernelCmdline): Platform {
  const name = platformName(cmdline) ?? METAL.name;
  return name === METAL.name ? METAL : { ...METAL, name, mode: "cloud" };
}

/** The reason for a refusal, for each feature that a platform can lack. */
const LACKS: Readonly<Record<Feature, string>> = {
  kernel: "this node is a container and shares its host's kernel",
  disks: "this node is a container and has no disks",
  firmware: "this node is a container and has no firmware",
  clock: "this node is a container and uses its host's clock",
  limits: "the host does not delegate any cgroup controllers to this container",
};

/** Returns why something that needs `feature` is refused, or undefined if the platform has it. */
export function featureFault({ has }: Platform, feature: Feature): string | undefined {
  return has[feature] ? undefined : LACKS[feature];
}
