/** The kernel log and the page that the console shows. */
import { Fd, O } from "$ffi/fd.ts";
import { KernelLogWriter } from "$ffi/kmsg.ts";
import { pollPause, systemClock } from "$lib/clock/mod.ts";
import { type Problem, PROBLEM_TYPES, problemRemedy } from "$lib/problems/mod.ts";
// Not from mod.ts, whose protobuf types would be loaded before the first daemons start.
import { LogStore } from "$lib/service/logs.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import type { SequenceReport } from "./sequencer.ts";

const encoder = new TextEncoder();

/** Returns a function that writes records of priority info to the kernel log. */
export function kernelLog(): (text: string) => void {
  const writer = new KernelLogWriter();
  return (text) => writer.write(text);
}

/** Writes a record to standard output, with its time. Replaces the kernel log in a container. */
export function outputLog(text: string): void {
  const seconds = (performance.now() / 1000).toFixed(6).padStart(12);
  Deno.stdout.writeSync(encoder.encode(`[${seconds}] ${text}\n`));
}

/** Writes to the console directly, not through the kernel log. Ignores errors of the console. */
export function writeConsole(text: string): void {
  try {
    using device = Fd.open("/dev/console", O.WRONLY | O.NOCTTY | O.NONBLOCK);
    device.write(encoder.encode(text));
  } catch {
    // EAGAIN: no peer on the serial line. EIO: no console.
  }
}

/** The log id for `talosctl logs`. */
const MACHINED_LOG = "machined";
/**
 * Shown on the console, too: its lines say why clients cannot reach the machine, and so cannot read
 * this log.
 */
const NETWORKD_LOG = "networkd";
/** Maximum size of a record. The kernel truncates records at about 1 KB. */
const MAX_RECORD = 900;

/**
 * Limit for networkd's lines. Each write waits for the serial console, and other hosts can trigger
 * log lines.
 */
const MAX_LINES_PER_MINUTE = 100;
const MINUTE_MS = 60_000;

/**
 * Returns the logs of the machine. Copies networkd's lines to the kernel log, and so to the
 * console. While `isDebug` returns true, copies the lines of all services, without a rate limit.
 */
export function machineLogs(
  record: (text: string) => void,
  isDebug: () => boolean,
  nowMs = () => performance.now(),
): LogStore {
  let lines = 0;
  let sinceMs = -Infinity;
  return new LogStore({
    mirror(id, line) {
      if (id === MACHINED_LOG || (id !== NETWORKD_LOG && !isDebug())) return;
      if (nowMs() - sinceMs >= MINUTE_MS) {
        lines = 0;
        sinceMs = nowMs();
      }
      const excess = isDebug() ? 0 : ++lines - MAX_LINES_PER_MINUTE;
      if (excess > 1) return;
      const text = excess === 1 ? 'too many lines; see "talosctl logs networkd"' : line;
      try {
        record(`[${id}] ${text.slice(0, MAX_RECORD)}`);
      } catch {
        // The kernel log can reject records. The log of the service has the line.
      }
    },
  });
}

/**
 * Writes lines to the log buffer and the kernel log. `record` writes to the kernel log and may
 * throw.
 */
export function machineLog(
  logs: LogStore,
  record: (text: string) => void,
): (line: string) => void {
  const append = logs.writer(MACHINED_LOG);
  return (message) => {
    const line = hideSecrets(message);
    append(`${new Date().toISOString()} ${line}`);
    try {
      record(`[talos] ${line.slice(0, MAX_RECORD)}`);
    } catch {
      // The kernel log can fail (rate limit, no /dev yet), but the buffer has the line.
    }
  };
}

/** Tracks the progress of the sequencer for the console. */
export class Stage {
  /** The current activity of the machine. */
  name = "starting";
  /** The error of the last sequence, if it failed. */
  lastError: string | undefined;
  #failedSequence: string | undefined;

  /** Processes one report. */
  follow(report: SequenceReport): void {
    if (report.action === "START") this.name = `${report.kind} ${report.name}`;
    if (report.kind !== "sequence") return;
    if (report.action === "START" && report.name === this.#failedSequence) {
      this.lastError = undefined;
    }
    if (report.action !== "STOP") return;
    // After a drain that a disruption budget has refused, the node runs on as before.
    if (report.error && report.name === "drain") this.name = "running";
    else if (report.error) {
      this.#failedSequence = report.name;
      this.name = `${report.name} failed`;
      this.lastError = hideSecrets(report.error.message);
    } else this.name = report.name === "boot" ? "running" : `${report.name} done`;
  }
}

/** Content of the console page. */
export interface NodeSummary {
  readonly hostname: string;
  readonly addresses: readonly string[];
  /** The current activity of the node, e.g. `task startAllServices` or `running`. */
  readonly stage: string;
  readonly version: string;
  /** SHA-256 of the public key of the API certificate. Undefined before there is a certificate. */
  readonly fingerprint: string | undefined;
  /** How the previous start ended, if it failed. */
  readonly lastError: string | undefined;
  /** Descriptions of the disks that hold Talos. Default: none. */
  readonly talosDisks?: readonly string[];
  /** The root causes of the problems of the node, the most important first. */
  readonly problems: readonly Problem[];
  /** Whether the node waits for its configuration. */
  readonly maintenance: boolean;
}

const WIDTH = 78;
/** Each value has at most this many lines, so that the page fits on the screen. */
const MAX_VALUE_LINES = 8;

/** Returns the page as lines of at most 78 columns. */
export function consolePage(summary: NodeSummary): string[] {
  const rows: [string, string][] = [
    ["hostname", summary.hostname],
    ["addresses", summary.addresses.join(", ") || "none yet"],
    ["stage", summary.stage],
    ["version", summary.version],
    ["fingerprint", summary.fingerprint ?? "no API certificate yet"],
  ];
  if (summary.talosDisks?.length) rows.push(["disks", summary.talosDisks.join("; ")]);
  if (summary.lastError !== undefined) rows.push(["last error", summary.lastError]);
  const [first, ...others] = summary.problems;
  if (first) {
    rows.push(["problem", titleOf(first)], ["", first.detail], ["to do", problemRemedy(first)]);
  }
  if (others.length > 0) rows.push(["also", others.map(titleOf).join("; ")]);
  const hint = summary.maintenance ? maintenanceHint(summary.addresses, summary.fingerprint) : [];
  const rule = "-".repeat(WIDTH);
  return [
    rule,
    ...rows.flatMap(([name, value]) =>
      wrapped(printable(value)).map((line, i) => `  ${(i === 0 ? name : "").padEnd(12)} ${line}`)
    ),
    rule,
    ...hint.map((line) => line === "" ? line : `  ${printable(line)}`),
    ...hint.length > 0 ? [rule] : [],
  ];
}

function titleOf({ code, subject }: Problem): string {
  return `${PROBLEM_TYPES[code].summary}${subject && ` (${subject})`}`;
}

/** Splits a value between words, or within a word that is longer than a line. */
function wrapped(value: string): string[] {
  // A line has 63 columns for the value.
  return (value.match(/\S.{0,62}(?=\s|$)|\S{63}/g) ?? [""]).slice(0, MAX_VALUE_LINES);
}

/** Replaces control characters, so that a hostname or an error cannot send terminal escapes. */
function printable(text: string): string {
  // deno-lint-ignore no-control-regex
  return text.replace(/[\x00-\x1f\x7f-\x9f]/g, " ");
}

/** Writes the page to the console when it has changed. */
export class ConsolePage {
  readonly #summary: () => NodeSummary;
  readonly #write: (text: string) => void;
  #shown = "";

  constructor(deps: { summary: () => NodeSummary; write: (text: string) => void }) {
    this.#summary = deps.summary;
    this.#write = deps.write;
  }

  /** Writes the page now if it has changed since the last time. */
  refresh(): void {
    const text = consolePage(this.#summary()).join("\r\n");
    if (text === this.#shown) return;
    this.#shown = text;
    this.#write(`\r\n${text}\r\n`);
  }

  /** Refreshes the page every `periodMs` until the signal is aborted. */
  keep(periodMs: number, signal: AbortSignal): void {
    void pollPause(systemClock, periodMs, signal).then(() => {
      if (signal.aborted) return;
      this.keep(periodMs, signal);
      this.refresh();
    });
  }
}

/**
 * Returns the command that applies a configuration to `address`, with `\` at the end of wrapped
 * lines.
 */
export function maintenanceHint(
  addresses: readonly string[],
  fingerprint: string | undefined,
): string[] {
  const address = addresses.find((one) => !one.startsWith("fe80:"));
  if (address === undefined || fingerprint === undefined) {
    return ["This machine is waiting for an IP address, and then for its configuration."];
  }
  return [
    "This machine is waiting for its configuration:",
    "",
    `talosctl apply-config --insecure --nodes ${address} \\`,
    `  --cert-fingerprint '${fingerprint}' \\`,
    "  --file controlplane.yaml",
    "",
    "Or use --interactive instead of --file to be prompted for each field.",
  ];
}

/** The id of the controllers' log for `talosctl logs`. */
export const CONTROLLER_LOG = "controller-runtime";
