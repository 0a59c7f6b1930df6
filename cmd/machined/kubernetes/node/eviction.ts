/** Measures the resource of which the kubelet finds the node short, and names its threshold. */
import { type FilesystemSpace, filesystemSpace } from "$ffi/mount.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { thresholdAmount } from "../kubelet/allocatable.ts";
import type { Supply } from "../kubelet/thresholds.ts";

export interface Supplies {
  readonly space: () => Pick<FilesystemSpace, "availableBytes" | "sizeBytes">;
  readonly meminfo: () => Promise<string | undefined>;
}

const HOST_SUPPLIES: Supplies = {
  space: () => filesystemSpace("/var"),
  meminfo: () => readIfPresent("/proc/meminfo"),
};

interface Resource {
  readonly name: string;
  /** The kubelet's eviction signals for it, with their default thresholds. */
  readonly defaults: Readonly<Record<string, string>>;
  measure(supplies: Supplies): Promise<Supply>;
}

/** The resources, by the condition that the Node gets when it is short of them. */
const RESOURCES: Readonly<Record<string, Resource>> = {
  DiskPressure: {
    name: "/var",
    defaults: { "nodefs.available": "10%", "imagefs.available": "15%" },
    async measure({ space }) {
      const { availableBytes, sizeBytes } = space();
      return { free: availableBytes, total: sizeBytes };
    },
  },
  MemoryPressure: {
    name: "memory",
    defaults: { "memory.available": "100Mi" },
    async measure({ meminfo }) {
      const text = await meminfo() ?? "";
      const bytes = (field: string) =>
        1_024 * Number(new RegExp(`^${field}: +(\\d+)`, "m").exec(text)?.[1]);
      return { free: bytes("MemAvailable"), total: bytes("MemTotal") };
    },
  },
};

interface Threshold {
  readonly signal: string;
  readonly value: string;
}

/**
 * Adds the free amount and the threshold to a problem `node.pressure`. It blames the configuration
 * if the node would have enough with the kubelet's defaults.
 */
export async function withMeasurement(
  problem: Problem,
  config: MachineConfig,
  supplies: Supplies = HOST_SUPPLIES,
): Promise<Problem> {
  const resource = RESOURCES[problem.subject];
  const supply = await resource?.measure(supplies).catch(() => undefined);
  if (!resource || !supply?.total) return problem;
  const isReached = ({ value }: Threshold) => supply.free < thresholdAmount(value, supply.total);
  const configured = configuredThresholds(config)
    .filter(({ signal }) => Object.hasOwn(resource.defaults, signal)).find(isReached);
  const byDefault = Object.entries(resource.defaults)
    .map(([signal, value]) => ({ signal, value })).find(isReached);
  const measured = `${problem.detail}: ${resource.name} has ${describeSupply(supply)}`;
  const reached = configured ?? byDefault;
  // The condition lasts five minutes longer than the shortage, and inodes can cause it, too.
  if (!reached) return { ...problem, detail: measured };
  const origin = configured
    ? "machine.kubelet sets the eviction threshold to"
    : "the kubelet's default eviction threshold is";
  const detail = `${measured}, and ${origin} ${reached.signal}<${reached.value}`;
  if (byDefault) return { ...problem, detail };
  return { ...problem, detail, remedy: advice("kubelet.lowerThreshold") };
}

function describeSupply({ free, total }: Supply): string {
  const mebibytes = (bytes: number) => Math.floor(bytes / 2 ** 20);
  const percent = Math.floor(100 * free / total);
  return `${mebibytes(free)} of ${mebibytes(total)} MiB free (${percent}%)`;
}

/** Returns the hard and the soft thresholds. A flag replaces the field with the same meaning. */
function configuredThresholds({ machine: { kubelet } }: MachineConfig): Threshold[] {
  const settings = { "eviction-hard": "evictionHard", "eviction-soft": "evictionSoft" };
  return Object.entries(settings).flatMap(([flag, field]) => {
    const ofFlag = kubelet?.extraArgs?.[flag]?.split(",").map((entry) => entry.trim().split("<"));
    const entries = ofFlag ?? Object.entries(kubelet?.extraConfig?.[field] ?? {});
    return entries.map(([signal = "", value]) => ({ signal, value: String(value) }));
  });
}
