import { aborted, type Clock, systemClock } from "$lib/clock/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type RunReport, type Service } from "./service.ts";
import type { Latest } from "./latest.ts";
import { textLines } from "./logs.ts";
import type { OutputBatches } from "./output_batches.ts";

export interface ProcessStatus {
  readonly code: number;
  /** The signal that terminated it, such as `SIGKILL`, or null. */
  readonly signal: string | null;
}

export interface LaunchedProcess {
  readonly pid: number;
  readonly stdin?: WritableStream<Uint8Array>;
  readonly stdout?: ReadableStream<Uint8Array>;
  readonly stderr?: ReadableStream<Uint8Array>;
  /** Resolves when the process has exited. */
  readonly status: Promise<ProcessStatus>;
  /** Sends a signal. Does nothing when the process has already exited. */
  kill(signal: "SIGTERM" | "SIGKILL"): void;
}

/** Starts processes. `Spec` is specific to the launcher: arguments, user, privileges. */
export interface ProcessLauncher<Spec> {
  /** The process gets `inheritedFd` as descriptor 3. Only the launcher of daemons supports it. */
  launch(spec: Spec, inheritedFd?: number): Promise<LaunchedProcess>;
}

export interface ProcessRunnerOptions<Spec> {
  readonly launcher: ProcessLauncher<Spec>;
  readonly spec: Spec;
  /** A listening socket for the process. With one, it may exit with code 0 when it is idle. */
  readonly listenFd?: number | undefined;
  /** Name of the process in events, such as `/sbin/apid`. */
  readonly name: string;
  /** Called with each line of its output. */
  readonly log: (line: string) => void;
  /** Default: each line is read at once. */
  readonly batches?: OutputBatches;
  /** Lines for its stdin: the newest one at start, then each newer one. Never logged. */
  readonly input?: Latest<string>;
  readonly clock?: Clock;
  /** Time between SIGTERM and SIGKILL in milliseconds. Default: 10,000. */
  readonly graceMs?: number;
}

/**
 * Time to wait for remaining output after the exit. A grandchild may keep the pipe open
 * indefinitely.
 */
const DRAIN_MS = 1_000;

/**
 * Returns a service's `run` for one process. It throws when the process exits without being
 * stopped.
 */
export function processRunner<Spec>(options: ProcessRunnerOptions<Spec>): Service["run"] {
  return (signal, report) => runProcess(options, signal, report);
}

async function runProcess<Spec>(
  options: ProcessRunnerOptions<Spec>,
  signal: AbortSignal,
  report: RunReport,
): Promise<void> {
  const clock = options.clock ?? systemClock;
  const child = await options.launcher.launch(options.spec, options.listenFd);
  report.running(`Started process ${options.name} (PID ${child.pid})`, child.pid);
  const ended = new AbortController();
  const drained = new AbortController();
  let last = "";
  const log = (line: string) => {
    last = lastReason(last, line);
    options.log(line);
  };
  const outputs = [child.stdout, child.stderr].filter((stream) => stream !== undefined)
    .map((stream) => options.batches?.read(stream, ended.signal) ?? stream)
    .map((stream) => drain(stream, log, drained.signal));
  const feeding = feed(child, options, ended.signal);
  const stopping = stopWhenAsked(child, { ...options, clock, signal, report, over: ended.signal })
    .catch((error: unknown) => options.log(`Cannot stop ${options.name}: ${messageOf(error)}`));
  let status: ProcessStatus;
  try {
    status = await child.status;
  } finally {
    ended.abort();
    await Promise.race([Promise.allSettled(outputs), clock.sleep(DRAIN_MS, drained.signal)]);
    drained.abort();
    await Promise.allSettled([feeding, stopping]);
  }
  if (signal.aborted) return;
  if (options.listenFd !== undefined && status.code === 0 && !status.signal) return;
  // The last output of a process that a signal killed does not explain its end.
  const reason = status.signal ? "" : lastOutput(last);
  throw new Error(`process ${options.name} ${describeEnd(status)}${reason}`);
}

/** The first line with which a Go program crashes, also as an entry of the logger zap. */
const CRASH = /^(panic|fatal error|SIG[A-Z]+): |^\S+\t(fatal|panic)\t/;

/** An empty line, or one of a stack trace of Go: a goroutine, a function or a place in a file. */
const STACK_LINE =
  /^$|^(goroutine \d+ |created by )|^[\w./%-]+\.(\w+|\(\*\w+\)\S+|\S+\(.*\))$|^\t\S+\.(go|s):\d+/;

/** Returns which of two lines explains an exit: the later one, unless it is in a stack trace. */
export function lastReason(earlier: string, later: string): string {
  return CRASH.test(earlier) || STACK_LINE.test(later.slice(0, OUTPUT_CHARACTERS))
    ? earlier
    : later;
}

/** Maximum length of the last output in an error. */
const OUTPUT_CHARACTERS = 500;

/**
 * Formats the last output line of a program, which often has the reason, as the suffix of an error
 * message.
 */
export function lastOutput(line: string): string {
  const text = messageIn(line.trim());
  return text === "" ? "" : `: ${text.slice(0, OUTPUT_CHARACTERS)}`;
}

/** Returns the message and the error of a log entry of the kubelet or etcd, or else the line. */
function messageIn(line: string): string {
  // The plain format of zap has the time, the level, the caller, the message and JSON.
  const [, plain, fields] = /^\S+\t(?:fatal|panic|error)\t\S+\t([^\t]+)(?:\t\{(.*))?/.exec(line) ??
    [];
  if (plain) return [plain, /"error": "(.*?)"[,}]/.exec(fields ?? "")?.[1] ?? []].flat().join(": ");
  if (!line.startsWith("{")) return line;
  try {
    const { msg, err, error = err } = JSON.parse(line) as Record<string, unknown>;
    if (typeof msg !== "string") return line;
    return typeof error === "string" ? `${msg}: ${error}` : msg;
  } catch {
    return line;
  }
}

/** Describes an exit status in words. */
export function describeEnd(status: ProcessStatus): string {
  if (!status.signal) return `exited with code ${status.code}`;
  const hint = status.signal === "SIGKILL" ? '; check "talosctl dmesg" for an OOM kill' : "";
  return `was terminated by ${status.signal}${hint}`;
}

async function stopWhenAsked(
  child: LaunchedProcess,
  options: {
    readonly name: string;
    readonly graceMs?: number;
    readonly clock: Clock;
    readonly signal: AbortSignal;
    readonly report: RunReport;
    readonly over: AbortSignal;
  },
): Promise<void> {
  const { name, graceMs = 10_000, clock, signal, report, over } = options;
  await aborted(AbortSignal.any([signal, over]));
  if (over.aborted) return;
  report.stopping(`Sending SIGTERM to process ${name} (PID ${child.pid})`);
  child.kill("SIGTERM");
  await clock.sleep(graceMs, over);
  if (over.aborted) return;
  report.stopping(`Sending SIGKILL to process ${name} (PID ${child.pid})`);
  child.kill("SIGKILL");
}

/** Writes input lines to stdin and closes it when the process has exited. */
async function feed(
  child: LaunchedProcess,
  options: { readonly input?: Latest<string>; readonly log: (line: string) => void },
  over: AbortSignal,
): Promise<void> {
  if (!child.stdin) return;
  const writer = child.stdin.getWriter();
  // Writing fails when the process has exited. Its exit status is the better error.
  writer.closed.catch(() => {});
  try {
    if (options.input) {
      for await (const line of options.input.watch(over)) {
        await Promise.race([writer.write(new TextEncoder().encode(`${line}\n`)), aborted(over)]);
      }
    } else await aborted(over);
  } catch (error) {
    if (!over.aborted) options.log(`Cannot write to stdin: ${messageOf(error)}`);
  } finally {
    writer.close().catch(() => {});
  }
}

async function drain(
  stream: ReadableStream<Uint8Array>,
  log: (line: string) => void,
  over: AbortSignal,
): Promise<void> {
  const through = new TransformStream<Uint8Array, Uint8Array>();
  stream.pipeTo(through.writable, { signal: over }).catch(() => {});
  try {
    for await (const line of textLines(through.readable)) log(line);
  } catch {
    // Cancelled after the process exited. Everything it wrote before is in the log.
  }
}
