import { create } from "@bufbuild/protobuf";
import {
  type CPUInfo,
  CPUInfoSchema,
  type MemInfo,
  MemInfoSchema,
} from "$proto/machine/machine_pb.ts";

/** Time in seconds that a CPU spent in each mode since boot. */
export interface CpuTimes {
  readonly user: number;
  readonly nice: number;
  readonly system: number;
  readonly idle: number;
  readonly iowait: number;
  readonly irq: number;
  readonly softIrq: number;
  readonly steal: number;
  readonly guest: number;
  readonly guestNice: number;
}

const SOFT_IRQS = [
  "hi",
  "timer",
  "netTx",
  "netRx",
  "block",
  "blockIoPoll",
  "tasklet",
  "sched",
  "hrtimer",
  "rcu",
] as const;

/** Number of soft interrupts by type since boot. */
export type SoftIrqs = Record<(typeof SOFT_IRQS)[number], bigint>;

/** The contents of `/proc/stat`. */
export interface SystemStat {
  /** Boot time in seconds since 1970. */
  bootTime: bigint;
  cpuTotal: CpuTimes;
  cpu: CpuTimes[];
  irqTotal: bigint;
  irq: bigint[];
  contextSwitches: bigint;
  processCreated: bigint;
  processRunning: bigint;
  processBlocked: bigint;
  softIrqTotal: bigint;
  softIrq: SoftIrqs;
}

/** Parses `/proc/stat`. Missing values are 0. */
export function parseStat(text: string): SystemStat {
  const stat: SystemStat = {
    bootTime: 0n,
    cpuTotal: cpuTimes([]),
    cpu: [],
    irqTotal: 0n,
    irq: [],
    contextSwitches: 0n,
    processCreated: 0n,
    processRunning: 0n,
    processBlocked: 0n,
    softIrqTotal: 0n,
    softIrq: softIrqs([]),
  };
  for (const line of text.split("\n")) {
    const [name = "", ...values] = words(line);
    readLine(stat, name, values);
  }
  return stat;
}

function readLine(stat: SystemStat, name: string, values: string[]): void {
  if (/^cpu\d+$/.test(name)) stat.cpu.push(cpuTimes(values));
  const first = u64(values[0]);
  switch (name) {
    case "cpu":
      stat.cpuTotal = cpuTimes(values);
      break;
    case "intr":
      stat.irqTotal = first;
      stat.irq = values.slice(1).map(u64);
      break;
    case "softirq":
      stat.softIrqTotal = first;
      stat.softIrq = softIrqs(values.slice(1));
      break;
    case "ctxt":
      stat.contextSwitches = first;
      break;
    case "btime":
      stat.bootTime = first;
      break;
    case "processes":
      stat.processCreated = first;
      break;
    case "procs_running":
      stat.processRunning = first;
      break;
    case "procs_blocked":
      stat.processBlocked = first;
      break;
  }
}

function cpuTimes(values: readonly string[]): CpuTimes {
  const [user, nice, system, idle, iowait, irq, softIrq, steal, guest, guestNice] = values;
  return {
    user: ticks(user),
    nice: ticks(nice),
    system: ticks(system),
    idle: ticks(idle),
    iowait: ticks(iowait),
    irq: ticks(irq),
    softIrq: ticks(softIrq),
    steal: ticks(steal),
    guest: ticks(guest),
    guestNice: ticks(guestNice),
  };
}

function softIrqs(values: readonly string[]): SoftIrqs {
  const entries = SOFT_IRQS.map((name, at) => [name, u64(values[at])]);
  return Object.fromEntries(entries) as SoftIrqs;
}

/** Setters for the lines of `/proc/cpuinfo` on x86 and arm64. */
const LINES: Record<string, (cpu: CPUInfo, value: string) => void> = {
  "vendor_id": (cpu, v) => cpu.vendorId = v,
  "cpu family": (cpu, v) => cpu.cpuFamily = v,
  "model": (cpu, v) => cpu.model = v,
  "model name": (cpu, v) => cpu.modelName = v,
  "stepping": (cpu, v) => cpu.stepping = v,
  "microcode": (cpu, v) => cpu.microcode = v,
  "cpu MHz": (cpu, v) => cpu.cpuMhz = decimal(v),
  "cache size": (cpu, v) => cpu.cacheSize = v,
  "physical id": (cpu, v) => cpu.physicalId = v,
  "siblings": (cpu, v) => cpu.siblings = u32(v),
  "core id": (cpu, v) => cpu.coreId = v,
  "cpu cores": (cpu, v) => cpu.cpuCores = u32(v),
  "apicid": (cpu, v) => cpu.apicId = v,
  "initial apicid": (cpu, v) => cpu.initialApicId = v,
  "fpu": (cpu, v) => cpu.fpu = v,
  "fpu_exception": (cpu, v) => cpu.fpuException = v,
  "cpuid level": (cpu, v) => cpu.cpuIdLevel = u32(v),
  "wp": (cpu, v) => cpu.wp = v,
  "flags": (cpu, v) => cpu.flags = words(v),
  "bugs": (cpu, v) => cpu.bugs = words(v),
  "bogomips": (cpu, v) => cpu.bogoMips = decimal(v),
  "clflush size": (cpu, v) => cpu.clFlushSize = u32(v),
  "cache_alignment": (cpu, v) => cpu.cacheAlignment = u32(v),
  "address sizes": (cpu, v) => cpu.addressSizes = v,
  "power management": (cpu, v) => cpu.powerManagement = v,
  "BogoMIPS": (cpu, v) => cpu.bogoMips = decimal(v),
  "Features": (cpu, v) => cpu.flags = words(v),
  "CPU implementer": (cpu, v) => cpu.vendorId = v,
  "CPU architecture": (cpu, v) => cpu.cpuFamily = v,
  "CPU part": (cpu, v) => cpu.model = v,
  "CPU revision": (cpu, v) => cpu.stepping = v,
};

/** Parses `/proc/cpuinfo`. Returns an entry for each `processor` line. */
export function parseCpuinfo(text: string): CPUInfo[] {
  const cpus: CPUInfo[] = [];
  for (const line of text.split("\n")) {
    const colon = line.indexOf(":");
    if (colon < 0) continue;
    const name = line.slice(0, colon).trim();
    const value = line.slice(colon + 1).trim();
    if (name === "processor") cpus.push(create(CPUInfoSchema, { processor: u32(value) }));
    const cpu = cpus.at(-1);
    if (cpu && Object.hasOwn(LINES, name)) LINES[name]?.(cpu, value);
  }
  return cpus;
}

/** Average number of runnable and uninterruptible tasks over 1, 5 and 15 minutes. */
export interface LoadAverage {
  readonly load1: number;
  readonly load5: number;
  readonly load15: number;
}

/** Parses `/proc/loadavg`. */
export function parseLoadavg(text: string): LoadAverage {
  const [one, five, fifteen] = words(text);
  return { load1: decimal(one), load5: decimal(five), load15: decimal(fifteen) };
}

type Counter = Exclude<keyof MemInfo, "$typeName" | "$unknown">;

const MEMORY_COUNTERS: ReadonlySet<string> = new Set(MemInfoSchema.fields.map((f) => f.localName));

/**
 * Parses `/proc/meminfo`. Values are in KiB except for the HugePages_ counts. Ignores lines
 * without a field in the API.
 */
export function parseMeminfo(text: string): MemInfo {
  const info = create(MemInfoSchema);
  for (const line of text.split("\n")) {
    const [, name, value] = /^([\w()]+):\s*(\d+)/.exec(line) ?? [];
    const key = name?.replaceAll(/[^A-Za-z0-9]/g, "").toLowerCase();
    if (key !== undefined && MEMORY_COUNTERS.has(key)) info[key as Counter] = u64(value);
  }
  return info;
}

const DISK_COUNTERS = [
  "readCompleted",
  "readMerged",
  "readSectors",
  "readTimeMs",
  "writeCompleted",
  "writeMerged",
  "writeSectors",
  "writeTimeMs",
  "ioInProgress",
  "ioTimeMs",
  "ioTimeWeightedMs",
  "discardCompleted",
  "discardMerged",
  "discardSectors",
  "discardTimeMs",
] as const;

/** The counters of a block device. A sector has 512 bytes. */
export type DiskCounters =
  & { readonly name: string }
  & Readonly<Record<(typeof DISK_COUNTERS)[number], bigint>>;

/** Parses `/proc/diskstats`. The discard counters are 0 for kernels before 4.18. */
export function parseDiskstats(text: string): DiskCounters[] {
  return text.split("\n").flatMap((line) => {
    const [, , name, ...values] = words(line);
    return name === undefined || values.length < 11 ? [] : [diskCounters(name, values.map(u64))];
  });
}

/** Returns the sum over all devices, without a name. */
export function totalDiskstats(devices: readonly DiskCounters[]): DiskCounters {
  return diskCounters(
    "",
    DISK_COUNTERS.map((c) => devices.reduce((sum, device) => sum + device[c], 0n)),
  );
}

function diskCounters(name: string, values: readonly bigint[]): DiskCounters {
  const entries = DISK_COUNTERS.map((counter, at) => [counter, values[at] ?? 0n]);
  return { name, ...Object.fromEntries(entries) };
}

const NETWORK_COUNTERS = [
  "rxBytes",
  "rxPackets",
  "rxErrors",
  "rxDropped",
  "rxFifo",
  "rxFrame",
  "rxCompressed",
  "rxMulticast",
  "txBytes",
  "txPackets",
  "txErrors",
  "txDropped",
  "txFifo",
  "txCollisions",
  "txCarrier",
  "txCompressed",
] as const;

export type NetworkCounters =
  & { readonly name: string }
  & Readonly<Record<(typeof NETWORK_COUNTERS)[number], bigint>>;

/** Parses `/proc/net/dev`. */
export function parseNetDev(text: string): NetworkCounters[] {
  return text.split("\n").flatMap((line) => {
    // The name ends at the last colon, because aliases such as eth0:1 contain one.
    const colon = line.lastIndexOf(":");
    const name = line.slice(0, Math.max(colon, 0)).trim();
    const values = words(line.slice(colon + 1));
    return name === "" || values.length < 16 ? [] : [networkCounters(name, values.map(u64))];
  });
}

/** Returns the sum over all devices, without a name. */
export function totalNetDev(devices: readonly NetworkCounters[]): NetworkCounters {
  return networkCounters(
    "",
    NETWORK_COUNTERS.map((c) => devices.reduce((sum, device) => sum + device[c], 0n)),
  );
}

function networkCounters(name: string, values: readonly bigint[]): NetworkCounters {
  const entries = NETWORK_COUNTERS.map((counter, at) => [counter, values[at] ?? 0n]);
  return { name, ...Object.fromEntries(entries) };
}

export function words(line: string): string[] {
  return line.split(/\s+/).filter((word) => word !== "");
}

/** Parses a 64-bit counter. Returns 0 when it is invalid. */
export function u64(text: string | undefined): bigint {
  return text !== undefined && /^\d{1,20}$/.test(text) ? BigInt.asUintN(64, BigInt(text)) : 0n;
}

/** Parses a 32-bit counter. Returns 0 when it is invalid. */
export function u32(text: string | undefined): number {
  const value = text !== undefined && /^\d{1,10}$/.test(text) ? Number(text) : 0;
  return value <= 0xffffffff ? value : 0;
}

/** Parses a decimal number. Returns 0 when it is invalid. */
export function decimal(text: string | undefined): number {
  return text !== undefined && /^-?\d+(\.\d+)?$/.test(text) ? Number(text) : 0;
}

/** Converts kernel ticks to seconds. USER_HZ is 100 on all supported architectures. */
export function ticks(text: string | undefined): number {
  return decimal(text) / 100;
}

/** The percentage of the time that was lost, averaged over about one and five minutes. */
export interface StallAverages {
  readonly avg60: number;
  readonly avg300: number;
}

/**
 * Parses a file in `/proc/pressure`: when some tasks have waited, and when all. Missing values are
 * 0.
 */
export function parsePressure(text: string): Record<"some" | "full", StallAverages> {
  const averages = (kind: string) => {
    const line = new RegExp(`^${kind} \\S+ avg60=(\\S+) avg300=(\\S+)`, "m").exec(text);
    return { avg60: decimal(line?.[1]), avg300: decimal(line?.[2]) };
  };
  return { some: averages("some"), full: averages("full") };
}

/** The contents of `/proc/<pid>/stat`. */
export interface ProcessStat {
  readonly pid: number;
  /** Command name without parentheses. At most 15 bytes, except for kernel threads. */
  readonly command: string;
  /** State: R running, S sleeping, D waiting for a disk, Z zombie, and others. */
  readonly state: string;
  readonly ppid: number;
  readonly threads: number;
  /** CPU time in user and kernel mode in seconds. */
  readonly cpuTime: number;
  /** Seconds from the boot to its start. */
  readonly startTime: number;
  readonly virtualBytes: bigint;
  readonly residentPages: bigint;
}

/**
 * Parses `/proc/<pid>/stat`. Returns undefined when it is invalid. The command may contain
 * anything, even `) R 1`.
 */
export function parseProcessStat(text: string): ProcessStat | undefined {
  const open = text.indexOf("(");
  const close = text.lastIndexOf(")");
  const pid = Number(text.slice(0, Math.max(open, 0)).trim());
  if (open < 1 || close < open || !Number.isSafeInteger(pid)) return undefined;
  // Field 3 of proc(5) is the first one after the command, so each index is the field's number
  // minus 3.
  const fields = words(text.slice(close + 1));
  if (fields.length < 22) return undefined;
  return {
    pid,
    command: text.slice(open + 1, close),
    state: fields[0] ?? "",
    ppid: Number(u64(fields[1])),
    threads: Number(u64(fields[17])),
    cpuTime: ticks(fields[11]) + ticks(fields[12]),
    startTime: ticks(fields[19]),
    virtualBytes: u64(fields[20]),
    residentPages: u64(fields[21]),
  };
}

/** Parses `/proc/<pid>/cmdline`. Kernel threads and zombies have no arguments. */
export function parseCmdline(text: string): string[] {
  const args = text.split("\0");
  // Any process can have a million empty arguments: /\0+$/ would take hours, as its time is
  // quadratic.
  while (args.at(-1) === "") args.pop();
  return args;
}
