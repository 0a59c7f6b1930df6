import {
  create,
  type DescMessage,
  type DescMethod,
  type DescMethodUnary,
} from "@bufbuild/protobuf";
import { EmptySchema } from "@bufbuild/protobuf/wkt";
import {
  type CPUInfo,
  type CPUStat,
  type LoadAvg,
  MachineService,
  type MemInfo,
  type ProcessInfo,
  type SystemStat,
} from "$proto/machine/machine_pb.ts";
import type { Client, ElementOf } from "../client/client.ts";
import { type NodeFailure, NodesError, reasonOf } from "../client/errors.ts";

/** Data of a node at one time. Parts that failed are missing. */
export interface Sample {
  /** Monotonic time in milliseconds. */
  readonly atMs: number;
  readonly tag?: string;
  readonly hostname?: string;
  readonly cpus?: readonly CPUInfo[];
  readonly system?: SystemStat;
  readonly load?: LoadAvg;
  readonly memory?: MemInfo;
  readonly network?: Traffic;
  readonly disk?: Traffic;
  readonly processes?: readonly ProcessInfo[];
}

/** Bytes since boot. */
export interface Traffic {
  readonly inBytes: number;
  readonly outBytes: number;
}

/** Usage between two samples. */
export interface Rates {
  /** Share of all CPUs, from 0 to 1. */
  readonly cpu: number;
  /** Share of memory in use, from 0 to 1. */
  readonly memory: number;
  /** Bytes per second. */
  readonly received: number;
  readonly sent: number;
  readonly read: number;
  readonly written: number;
}

/** Returns the usage between two samples, or zero where data is missing. */
export function ratesOf(before: Sample, after: Sample): Rates {
  const seconds = Math.max(0.001, (after.atMs - before.atMs) / 1_000);
  const rate = (part: "network" | "disk", side: keyof Traffic): number => {
    const from = before[part]?.[side];
    const to = after[part]?.[side];
    return from === undefined || to === undefined ? 0 : Math.max(0, (to - from) / seconds);
  };
  return {
    cpu: cpuShare(before.system?.cpuTotal, after.system?.cpuTotal),
    memory: memoryShare(after.memory),
    received: rate("network", "inBytes"),
    sent: rate("network", "outBytes"),
    read: rate("disk", "inBytes"),
    written: rate("disk", "outBytes"),
  };
}

function cpuShare(before: CPUStat | undefined, after: CPUStat | undefined): number {
  if (!before || !after) return 0;
  const idle = (stat: CPUStat): number => stat.idle + stat.iowait;
  const total = (stat: CPUStat): number =>
    idle(stat) + stat.user + stat.nice + stat.system + stat.irq + stat.softIrq + stat.steal;
  const all = total(after) - total(before);
  return all <= 0 ? 0 : clamp(1 - (idle(after) - idle(before)) / all);
}

function memoryShare(memory: MemInfo | undefined): number {
  if (!memory || memory.memtotal === 0n) return 0;
  return clamp(1 - Number(memory.memavailable) / Number(memory.memtotal));
}

function clamp(share: number): number {
  return Math.min(1, Math.max(0, share));
}

/** A process and its CPU usage. 1 is one full CPU. */
export interface BusyProcess {
  readonly process: ProcessInfo;
  readonly cpu: number;
}

/** Returns the processes of `after`, sorted by CPU usage and then by memory. */
export function busyProcesses(before: Sample | undefined, after: Sample): BusyProcess[] {
  const seconds = before ? (after.atMs - before.atMs) / 1_000 : 0;
  const known = new Map(before?.processes?.map(({ pid, cpuTime }) => [pid, cpuTime]));
  const busy = (after.processes ?? []).map((process) => {
    const cpuTime = known.get(process.pid);
    const spent = cpuTime === undefined || seconds <= 0 ? 0 : process.cpuTime - cpuTime;
    return { process, cpu: spent <= 0 ? 0 : spent / seconds };
  });
  return busy.sort((a, b) =>
    b.cpu - a.cpu || Number(b.process.residentMemory - a.process.residentMemory)
  );
}

/** Number of values to keep for graphs. */
const POINTS = 240;

/** The last sample of a node and its usage over time. */
export interface NodeHistory {
  readonly last: Sample | undefined;
  /** Why the last request failed. */
  readonly fault: string | undefined;
  /** The usage over time, oldest first. */
  readonly rates: readonly Rates[];
  readonly processes: readonly BusyProcess[];
}

export const NO_HISTORY: NodeHistory = {
  last: undefined,
  fault: undefined,
  rates: [],
  processes: [],
};

/** Adds a sample, or the reason why there is none. */
export function withSample(history: NodeHistory, sample: Sample | string): NodeHistory {
  if (typeof sample === "string") return { ...history, fault: sample };
  const { last } = history;
  const rates = last ? [...history.rates, ratesOf(last, sample)].slice(-POINTS) : history.rates;
  return { last: sample, fault: undefined, rates, processes: busyProcesses(last, sample) };
}

/** The kernel always counts in sectors of 512 bytes. */
const SECTOR_BYTES = 512;

/** Returns a sample of each node, or the error if it does not respond. */
export async function collect(
  client: Client,
  timeoutMs: number,
): Promise<Map<string, Sample | string>> {
  const { method } = MachineService;
  const nodes = client.nodes.length > 0 ? client.nodes : [client.balancer.first];
  const samples = new Map<string, Sample>();
  const faults = new Map<string, string>();
  // Only a failure of Version means that the node does not respond. Other calls may be unsupported.
  const recordFailures = (rpc: DescMethod, failures: readonly NodeFailure[]): void => {
    if (rpc !== method.version) return;
    for (const { node, reason } of failures) faults.set(node, reason);
  };
  const ask = async <O extends DescMessage>(
    rpc: DescMethodUnary<typeof EmptySchema, O>,
    part: (message: ElementOf<O>) => Partial<Sample>,
  ): Promise<void> => {
    // Collect failures separately, so that a failed update does not fail the whole command.
    const sampler = client.withSignal(client.signal);
    try {
      for (
        const { node, message } of await sampler.unary(rpc, create(EmptySchema), { timeoutMs })
      ) {
        const sample = samples.get(node) ?? { atMs: performance.now() };
        samples.set(node, { ...sample, ...part(message) });
      }
      recordFailures(rpc, sampler.failures);
    } catch (error) {
      const reason = reasonOf(error);
      const all = nodes.map((node) => ({ node, reason }));
      recordFailures(rpc, error instanceof NodesError ? error.failures : all);
    }
  };
  await Promise.all([
    ask(method.systemStat, (system) => ({ atMs: performance.now(), system })),
    ask(method.hostname, ({ hostname }) => ({ hostname })),
    ask(method.version, ({ version }) => ({ tag: version?.tag ?? "" })),
    ask(method.cPUInfo, ({ cpuInfo }) => ({ cpus: cpuInfo })),
    ask(method.loadAvg, (load) => ({ load })),
    ask(method.memory, ({ meminfo }) => meminfo ? { memory: meminfo } : {}),
    ask(method.processes, ({ processes }) => ({ processes })),
    ask(method.networkDeviceStats, ({ total }) => ({
      network: { inBytes: Number(total?.rxBytes ?? 0n), outBytes: Number(total?.txBytes ?? 0n) },
    })),
    ask(method.diskStats, ({ total }) => ({
      disk: {
        inBytes: Number(total?.readSectors ?? 0n) * SECTOR_BYTES,
        outBytes: Number(total?.writeSectors ?? 0n) * SECTOR_BYTES,
      },
    })),
  ]);
  return new Map<string, Sample | string>([...faults, ...samples]);
}
