import { type Timestamp, timestampMs } from "@bufbuild/protobuf/wkt";
import { tabulate } from "$lib/cli/mod.ts";
import type { Process, ProcessInfo } from "$proto/machine/machine_pb.ts";
import type { Answer } from "../client/client.ts";

const UNITS = ["B", "kB", "MB", "GB", "TB", "PB", "EB"] as const;

/** Formats a size in decimal units: `82 B`, `1.5 kB`, `83 MB`. */
export function humanBytes(bytes: number | bigint): string {
  const size = Number(bytes);
  if (size < 10) return `${size} B`;
  const power = Math.min(Math.floor(Math.log10(size) / 3 + 1e-12), UNITS.length - 1);
  const value = Math.floor(size / 1_000 ** power * 10 + 0.5) / 10;
  return `${value < 10 ? value.toFixed(1) : value.toFixed(0)} ${UNITS[power]}`;
}

const MINUTE = 60;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
const WEEK = 7 * DAY;
const MONTH = 30 * DAY;
const YEAR = 12 * MONTH;

/** Limit in seconds, unit, seconds per unit. */
const STEPS: readonly (readonly [below: number, unit: string, seconds: number])[] = [
  [MINUTE, "second", 1],
  [HOUR, "minute", MINUTE],
  [DAY, "hour", HOUR],
  [WEEK, "day", DAY],
  [MONTH, "week", WEEK],
  [YEAR, "month", MONTH],
  [Infinity, "year", YEAR],
];

/** Formats a time relative to now in its largest unit: `3 weeks ago`. */
export function humanTime(thenMs: number, nowMs: number): string {
  const seconds = Math.floor(Math.abs(nowMs - thenMs) / 1_000);
  if (seconds === 0) return "now";
  const [, unit, size] = STEPS.find(([below]) => seconds < below) as typeof STEPS[number];
  const count = Math.floor(seconds / size);
  const plural = count === 1 ? unit : `${unit}s`;
  return `${count} ${plural} ${thenMs <= nowMs ? "ago" : "from now"}`;
}

/** Returns the age in milliseconds, rounded to seconds; 0 if there is no time. */
export function agoMs(then: Timestamp | undefined, now: number): number {
  if (!then) return 0;
  return Math.round((now - timestampMs(then)) / 1_000) * 1_000;
}

/** Formats a time like Go: `2026-01-02 03:04:05.6 +0000 UTC`. */
export function goTime(at: Timestamp): string {
  const seconds = new Date(Number(at.seconds) * 1_000).toISOString();
  const fraction = at.nanos === 0 ? "" : `.${String(at.nanos).padStart(9, "0").replace(/0+$/, "")}`;
  return `${seconds.slice(0, 10)} ${seconds.slice(11, 19)}${fraction} +0000 UTC`;
}

/** Returns table rows that start with the node. `cells` returns the rows of one response. */
export function nodeRows<M>(
  answers: readonly Answer<M>[],
  cells: (message: M) => readonly (readonly string[])[],
): string[][] {
  return answers.flatMap(({ node, message }) => cells(message).map((row) => [node, ...row]));
}

/** Spaces between columns. */
export const PROCESS_PADDING = 2;

/** Sort order, largest value first. */
export type ProcessSort = "rss" | "cpu";

const HEADER = [
  "NODE",
  "PID",
  "STATE",
  "THREADS",
  "CPU-TIME",
  "VIRTMEM",
  "RESMEM",
  "COMMAND",
] as const;

export function processTable(answers: readonly Answer<Process>[], sort: ProcessSort): string {
  return tabulate(processRows(answers, sort), PROCESS_PADDING);
}

/** Returns the table of processes, including the header. */
export function processRows(
  answers: readonly Answer<Process>[],
  sort: ProcessSort,
): (readonly string[])[] {
  const rows = answers.flatMap(({ node, message }) =>
    message.processes.toSorted(ORDER[sort]).map((process) => [node, ...processRow(process)])
  );
  return [HEADER, ...rows];
}

const ORDER: Record<ProcessSort, (a: ProcessInfo, b: ProcessInfo) => number> = {
  rss: (a, b) => Number(b.residentMemory - a.residentMemory),
  cpu: (a, b) => b.cpuTime - a.cpuTime,
};

function processRow(process: ProcessInfo): string[] {
  return [
    String(process.pid),
    process.state,
    String(process.threads),
    process.cpuTime.toFixed(2),
    humanBytes(process.virtualMemory),
    humanBytes(process.residentMemory),
    commandLine(process),
  ];
}

/**
 * Returns the command line with the full path of the executable. Kernel threads only have a name.
 */
export function commandLine({ executable, command, args }: ProcessInfo): string {
  if (executable === "") return command;
  const [first = ""] = args.split(/\s+/, 1);
  const base = executable.slice(executable.lastIndexOf("/") + 1);
  return first !== "" && first === base ? args.replace(first, () => executable) : args;
}
