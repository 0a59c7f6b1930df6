/** Reads the kubelet's eviction thresholds, and measures their signals the way the kubelet does. */
import { type FilesystemSpace, filesystemSpace } from "$ffi/mount.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import type { Platform } from "../../process/platform.ts";
import { parsePairs, reservationsOf, reservedForDaemons } from "./allocatable.ts";
import { kubeletConfiguration } from "./plan.ts";

export interface Threshold {
  readonly signal: string;
  /** A percentage or a quantity. */
  readonly value: string;
  readonly isSoft: boolean;
}

/** The kubelet's settings that decide when it evicts pods. */
export interface EvictionSettings {
  readonly thresholds: readonly Threshold[];
  /** The memory, in bytes, that is reserved for other processes than pods. */
  readonly reservedMemory: number;
}

/** The available amount of a resource, in the unit of its thresholds. */
export interface Supply {
  readonly free: number;
  readonly total: number;
}

export interface SignalSources {
  readonly readFile: (path: string) => Promise<string | undefined>;
  readonly space: (
    path: string,
  ) => Pick<FilesystemSpace, "availableBytes" | "sizeBytes" | "freeFiles" | "files">;
}

export const HOST_SOURCES: SignalSources = { readFile: readIfPresent, space: filesystemSpace };

/** The memory that is left within the limit for all pods together. */
export const POD_MEMORY = "allocatableMemory.available";

const DEFAULT_HARD = {
  "memory.available": "100Mi",
  "nodefs.available": "10%",
  "nodefs.inodesFree": "5%",
  "imagefs.available": "15%",
  "imagefs.inodesFree": "5%",
};

const DIRECTORIES: Readonly<Record<string, string>> = {
  nodefs: "/var/lib/kubelet",
  imagefs: "/var/lib/containerd",
  containerfs: "/var/lib/containerd",
};

const CGROUPS = "/sys/fs/cgroup";

/** Returns the settings that the kubelet would use. A flag replaces its whole field. */
export function evictionSettingsOf(config: MachineConfig, platform: Platform): EvictionSettings {
  const file: {
    readonly evictionHard?: object;
    readonly evictionSoft?: object;
    readonly mergeDefaultEvictionSettings?: boolean;
    readonly enforceNodeAllocatable?: readonly string[];
  } = kubeletConfiguration(config, platform);
  const flags = config.machine.kubelet?.extraArgs ?? {};
  const hasDefaults = !file.evictionHard || file.mergeDefaultEvictionSettings;
  const hard: Record<string, unknown> = parsePairs(flags["eviction-hard"]) ??
    { ...hasDefaults ? DEFAULT_HARD : {}, ...file.evictionHard };
  const soft = parsePairs(flags["eviction-soft"]) ?? file.evictionSoft ?? {};
  const enforced = flags["enforce-node-allocatable"] ?? file.enforceNodeAllocatable ?? ["pods"];
  // The kubelet also applies the hard memory threshold to the limit for all pods. Without a
  // threshold, the kernel still kills pods that exceed the limit.
  const ofPods = enforced.includes("pods") ? { [POD_MEMORY]: hard["memory.available"] ?? 0 } : {};
  const list = (values: object, isSoft: boolean) =>
    Object.entries(values).map(([signal, value]) => ({ signal, value: `${value}`, isSoft }));
  return {
    thresholds: [...list(hard, false), ...list(ofPods, false), ...list(soft, true)],
    reservedMemory: reservedForDaemons(reservationsOf(config, platform), "memory"),
  };
}

/**
 * Measures an eviction signal. The numbers are NaN if this node doesn't count the resource.
 *
 * @throws {Error} if a filesystem or a kernel file cannot be read
 */
export async function measureSignal(
  signal: string,
  { reservedMemory }: Pick<EvictionSettings, "reservedMemory">,
  sources: SignalSources,
): Promise<Supply> {
  if (signal === "pid.available") return await measurePids(sources);
  if (signal === "memory.available") return await measureMemory(CGROUPS, 0, sources);
  if (signal === POD_MEMORY) {
    return await measureMemory(`${CGROUPS}/kubepods`, reservedMemory, sources);
  }
  const [filesystem = "", unit] = signal.split(".");
  if (!Object.hasOwn(DIRECTORIES, filesystem)) return { free: NaN, total: NaN };
  const { availableBytes, sizeBytes, freeFiles, files } = sources.space(DIRECTORIES[filesystem]!);
  return unit === "inodesFree"
    ? { free: freeFiles, total: files }
    : { free: availableBytes, total: sizeBytes };
}

/** Unlike `MemAvailable`, the kubelet counts the active page cache as used. */
async function measureMemory(
  cgroup: string,
  reserved: number,
  { readFile }: SignalSources,
): Promise<Supply> {
  const [meminfo, stat, current] = await Promise.all(
    ["/proc/meminfo", `${cgroup}/memory.stat`, `${cgroup}/memory.current`].map(readFile),
  );
  const total = 1_024 * numberOf(meminfo, "MemTotal:") - reserved;
  // A machine's root cgroup has no memory.current, but a container's has.
  const usage = current ? Number(current) : numberOf(stat, "anon") + numberOf(stat, "file");
  const workingSet = Math.max(0, usage - numberOf(stat, "inactive_file"));
  // Without the memory controller, the usage is unknown, but a threshold can exceed the total.
  const isUncounted = cgroup === CGROUPS && Number.isNaN(workingSet);
  return { free: isUncounted ? total : total - workingSet, total };
}

/** Every thread takes a process ID. */
async function measurePids({ readFile }: SignalSources): Promise<Supply> {
  const [pidMax, threadsMax, loadavg = ""] = await Promise.all(
    ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max", "/proc/loadavg"].map(readFile),
  );
  const total = Math.min(Number(pidMax), Number(threadsMax ?? Infinity));
  return { free: total - Number(/\/(\d+)/.exec(loadavg)?.[1]), total };
}

function numberOf(text: string | undefined, key: string): number {
  return Number(new RegExp(`^${key} +(\\d+)`, "m").exec(text ?? "")?.[1]);
}
