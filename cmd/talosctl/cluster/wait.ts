/** Waits for the machines of a local cluster, and stops when they make no progress. */
import { formatDuration } from "$lib/cli/mod.ts";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { isRunning } from "$lib/process/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { type ClientOptions, maintenanceClient, makeClient } from "../client/client.ts";
import { reasonOf, RpcError } from "../client/errors.ts";
import type { Target } from "../client/target.ts";
import { readReleaseSnapshot } from "../nodes/upgrade_wait.ts";
import { outOfMemoryKills, type ProcessRef } from "./process.ts";

/** Interval of reading the consoles. */
const CHECK_MS = 5_000;
/**
 * Emulated machines on a busy host may print nothing for several minutes. Users who set a long
 * limit expect a slow host, so this becomes a third of the limit if that is longer.
 */
const STALL_MS = 600_000;

export interface ProgressOptions {
  /** Aborted when the user interrupts the command. */
  readonly signal: AbortSignal;
  /** The user's limit for the total time. Default: none. */
  readonly limitMs?: number | undefined;
  /** Part of the limit that earlier stages have used. Default: 0. */
  readonly spentMs?: number;
  /**
   * Maximum time without progress. Default: ten minutes, or a third of the limit if that is longer.
   */
  readonly stallMs?: number;
  readonly checkMs?: number;
  readonly clock?: Clock;
  /**
   * Returns the talosctl command for this cluster. Default: the command for the default cluster.
   */
  readonly command?: ClusterCommand;
  /** Returns how many processes of this host were killed because of a lack of memory. */
  readonly memoryKills?: () => number;
}

/** Returns a command for one cluster, such as `talosctl cluster start --name a`. */
export type ClusterCommand = (verb: "start" | "health" | "destroy") => string;

/** The cluster did not become ready in time. */
export class WaitError extends Error {
  override name = "WaitError";
}

/** QEMU has paused a machine. Waiting does not help. */
export class PausedError extends Error {
  override name = "PausedError";
}

/** A machine that is watched for progress. */
interface Watched {
  readonly read: () => Promise<string>;
  readonly paused: () => Promise<string | undefined>;
  /** Number of characters of the console that were already read. */
  readonly length: number;
}

/**
 * Stops waiting when there was no progress for a while.
 *
 * Progress is a new line on a console, or a new reason why something is not ready. Lines that
 * differ only in numbers count once, so a service that restarts again and again makes no progress.
 */
export class StartProgress implements Disposable {
  readonly #options: ProgressOptions;
  readonly #clock: Clock;
  readonly #stop = new AbortController();
  readonly #seen = new Set<string>();
  readonly #consoles = new Map<string, Watched>();
  readonly #memoryKills: () => number;
  readonly #earlierKills: number;
  readonly #started: number;
  readonly #timer: ReturnType<typeof setInterval>;
  #changed: number;
  #last = "";
  /**
   * Aborted by the user, with a `WaitError` after too long without progress, or with a
   * `PausedError`.
   */
  readonly signal: AbortSignal;

  constructor(options: ProgressOptions) {
    this.#options = options;
    this.#clock = options.clock ?? systemClock;
    this.#memoryKills = options.memoryKills ?? outOfMemoryKills;
    this.#earlierKills = this.#memoryKills();
    this.#started = this.#changed = this.#clock.monotonic();
    this.signal = AbortSignal.any([options.signal, this.#stop.signal]);
    this.#timer = setInterval(() => void this.check(), options.checkMs ?? CHECK_MS);
  }

  /** Returns the talosctl command that starts, checks or destroys this cluster, for messages. */
  command(verb: "start" | "health" | "destroy"): string {
    const fallback = verb === "health" ? "talosctl health" : `talosctl cluster ${verb}`;
    return this.#options.command?.(verb) ?? fallback;
  }

  get interrupted(): boolean {
    return this.#options.signal.aborted;
  }

  /**
   * Counts new lines on a machine's console as progress. While there are none, calls `paused`,
   * which returns why QEMU has paused the machine, or undefined.
   */
  addConsole(
    machine: string,
    read: () => Promise<string>,
    paused: () => Promise<string | undefined> = () => Promise.resolve(undefined),
  ): void {
    this.#consoles.set(machine, { read, paused, length: 0 });
  }

  /** Returns the error for a machine whose process has exited. */
  stoppedError(): Error {
    const hint = this.#memoryKills() === this.#earlierKills
      ? ""
      : " because this host ran out of memory: lower --memory or close other programs";
    return new Error(`the machine has stopped${hint}`);
  }

  /** Records what the command is waiting for and why. */
  note(line: string): void {
    this.#last = line;
    this.#add(line);
  }

  /** Reads the consoles and stops the wait if there was no progress for too long. */
  async check(): Promise<void> {
    for (const [machine, console] of this.#consoles) {
      const text = await console.read().catch(() => "");
      // A restarted machine has a new console.
      const from = text.length < console.length ? 0 : console.length;
      const end = text.lastIndexOf("\n") + 1;
      for (const line of text.slice(from, end).split("\n")) this.#add(`${machine} ${line}`);
      this.#consoles.set(machine, { ...console, length: end });
      const reason = end === from ? await console.paused() : undefined;
      if (reason !== undefined) {
        this.#stop.abort(
          new PausedError(`Cannot continue because ${machine} is paused: ${reason}`),
        );
      }
    }
    const now = this.#clock.monotonic();
    const { limitMs, spentMs = 0, stallMs = Math.max(STALL_MS, (limitMs ?? 0) / 3) } =
      this.#options;
    const last = this.#last === "" ? "" : `; last status: ${this.#last}`;
    if (limitMs !== undefined && spentMs + now - this.#started >= limitMs) {
      this.#stop.abort(new WaitError(`not ready within ${formatDuration(limitMs)}${last}`));
    } else if (now - this.#changed >= stallMs) {
      this.#stop.abort(new WaitError(`no progress for ${formatDuration(stallMs)}${last}`));
    }
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }

  #add(line: string): void {
    const kind = line.replace(/[0-9a-f]{8,}|\d+/g, "#").trim();
    if (this.#seen.has(kind)) return;
    this.#seen.add(kind);
    this.#changed = this.#clock.monotonic();
  }
}

/**
 * Calls `start` for each stage. If a stage is not ready in time, the next one starts anyway,
 * because the earlier one may still become ready.
 *
 * @param next returns the next stage, or undefined after the last one
 * @throws {WaitError} if the last stage is not ready in time
 */
export async function inStages<S, T>(
  next: () => S | undefined,
  say: (line: string) => void,
  start: (stage: S) => Promise<T>,
): Promise<T[]> {
  const results: T[] = [];
  let stage = next();
  while (stage !== undefined) {
    let failure: unknown;
    try {
      results.push(await start(stage));
    } catch (error) {
      failure = error;
    }
    stage = next();
    if (failure === undefined) continue;
    if (stage === undefined || !(failure instanceof WaitError)) throw failure;
    say(`${failure.message}\nStarting the other nodes anyway.`);
  }
  return results;
}

/** Interval of calls to the node, their timeout, and the interval of progress messages. */
const POLL_MS = 500;
const ANSWER_MS = 3_000;
const REPORT_MS = 5_000;
/** Time for a node to validate a configuration. */
const APPLY_MS = 60_000;

/** Number of console lines in an error message. */
const CONSOLE_LINES = 20;

export interface WaitOptions {
  readonly qemu: ProcessRef;
  readonly progress: StartProgress;
  readonly console: () => Promise<string>;
  /** How long the console may stay empty. */
  readonly emptyConsoleMs: number;
  readonly say: (line: string) => void;
}

/** Firmware and boot loader need this many times longer than a kernel that QEMU loads. */
const FIRMWARE_FACTOR = 6;

/**
 * Returns whether a kernel has printed a line on this console. Firmware prints lines without a
 * time.
 */
function hasKernelOutput(console: string): boolean {
  return /^\[ *\d+\.\d{6}\]/m.test(console);
}

/** No kernel has printed a line on a machine's console in time. */
export class EmptyConsole extends Error {
  override name = "EmptyConsole";
}

/**
 * Waits until the node responds to a Version call. Returns its release.
 *
 * @throws {Error} with the end of the console
 */
export async function waitForApi(target: Target, options: WaitOptions): Promise<string> {
  return await poll("the API", options, async () => {
    using client = makeClient({ ...target, nodes: [] }, clientOptions(options));
    const [answer] = await client.unary(MachineService.method.version, {}, {
      timeoutMs: ANSWER_MS,
    });
    return answer?.message.version?.tag ?? "";
  });
}

/** Waits like `waitForApi`, but until the node runs from its own disk. */
export async function waitForInstallation(target: Target, options: WaitOptions): Promise<string> {
  return await poll("the installation", options, async () => {
    using client = makeClient({ ...target, nodes: [] }, clientOptions(options));
    return (await readReleaseSnapshot(client)).version;
  });
}

/** Waits until a node that booted without a configuration accepts one. */
export async function waitForMaintenance(address: string, options: WaitOptions): Promise<void> {
  await poll("maintenance mode", options, async () => {
    using client = maintenanceClient([address], [], clientOptions(options));
    await client.unary(StorageService.method.disks, {}, { timeoutMs: ANSWER_MS });
  });
}

/**
 * Sends the configuration to a node that booted without one, and waits until it is accepted.
 *
 * @throws {Error} with the end of the console, or with the reason for the rejection
 */
export async function sendConfiguration(
  { address, config }: { readonly address: string; readonly config: string },
  options: WaitOptions,
): Promise<void> {
  const request = { data: new TextEncoder().encode(config) };
  await poll("maintenance mode", options, async () => {
    using client = maintenanceClient([address], [], clientOptions(options));
    await client.unary(MachineService.method.applyConfiguration, request, { timeoutMs: APPLY_MS });
  });
}

function clientOptions({ progress }: WaitOptions): ClientOptions {
  return { dialMs: ANSWER_MS, signal: progress.signal };
}

/** Calls `attempt` until it succeeds, as long as there is progress. */
async function poll<T>(
  what: string,
  options: WaitOptions,
  attempt: () => Promise<T>,
): Promise<T> {
  const { progress, say } = options;
  const { signal } = progress;
  // Unlike the wall clock, this one stops while a laptop sleeps.
  const started = systemClock.monotonic();
  let reportedMs = started;
  for (;;) {
    if (progress.interrupted) {
      const start = progress.command("start");
      const destroy = progress.command("destroy");
      say(`interrupted: run "${start}" to resume, or "${destroy}" to remove the cluster`);
      signal.throwIfAborted();
    }
    if (signal.aborted) {
      if (signal.reason instanceof PausedError) throw signal.reason;
      throw new WaitError((await failure(signal.reason.message, options)).message);
    }
    if (!await isRunning(options.qemu)) {
      throw await failure(progress.stoppedError().message, options);
    }
    try {
      return await attempt();
    } catch (error) {
      if (isRejection(error)) throw error;
      if (!signal.aborted) progress.note(`waiting for ${what}: ${reasonOf(error)}`);
    }
    if (systemClock.monotonic() - reportedMs >= REPORT_MS) {
      reportedMs = systemClock.monotonic();
      const console = await options.console();
      const [line] = lastLines(console, 1);
      const limitMs = options.emptyConsoleMs * (line ? FIRMWARE_FACTOR : 1);
      if (!hasKernelOutput(console) && reportedMs - started >= limitMs) {
        const state = line ? "still no kernel output" : "the console is still empty";
        throw new EmptyConsole(`${state} after ${formatDuration(limitMs)}`);
      }
      const duration = formatDuration(roundSeconds(reportedMs - started));
      const last = line ? `last console line: ${line}` : "the console is empty";
      say(`waiting for ${what}: ${duration} elapsed; ${last}`);
    }
    await systemClock.sleep(POLL_MS, signal);
  }
}

/** Whether the node rejected the call itself, so that another attempt would fail as well. */
function isRejection(error: unknown): boolean {
  return error instanceof RpcError &&
    (error.status === "InvalidArgument" || error.status === "FailedPrecondition");
}

async function failure(what: string, { console, progress }: WaitOptions): Promise<Error> {
  const lines = lastLines(await console(), CONSOLE_LINES);
  return new Error(
    `Cannot reach the new node's API: ${what}\n` +
      (lines.length === 0
        ? "The console is empty.\n"
        : `Last lines of console output:\n${lines.map((line) => `  ${line}`).join("\n")}\n`) +
      `Check the full console log, then run "${progress.command("destroy")}" and create the ` +
      "cluster again.",
  );
}

/** Returns the last lines of a console without control characters. */
export function lastLines(text: string, count: number): string[] {
  // deno-lint-ignore no-control-regex
  const plain = text.replace(/\x1b\[[0-9;?]*[A-Za-z]|[\x00-\x08\x0b-\x1f\x7f]/g, "");
  return plain.split("\n").filter((line) => line.trim() !== "").slice(-count);
}

function roundSeconds(ms: number): number {
  return Math.round(ms / 1_000) * 1_000;
}
