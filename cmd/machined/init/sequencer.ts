/** Runs sequences: phases in order, and the tasks of a phase in parallel. */
import { messageOf } from "$lib/text/mod.ts";
import { type Feature, METAL, type Platform } from "../process/platform.ts";

/**
 * One step of a phase. If `run` throws, the sequence fails. It must stop when its signal is
 * aborted.
 */
export interface Task {
  readonly name: string;
  /** Set if the task starts another sequence, which aborts this one. That is not a failure. */
  readonly handsOver?: true;
  run(signal: AbortSignal): void | Promise<void>;
}

/**
 * Returns `task` with a handler for its errors. The sequence continues unless the handler throws.
 * An aborted task has not failed, so its error does not reach the handler.
 */
export function handleFailure(
  { name, run }: Task,
  handle: (error: unknown, signal: AbortSignal) => void | Promise<void>,
): Task {
  return {
    name,
    async run(signal) {
      try {
        await run(signal);
      } catch (error) {
        signal.throwIfAborted();
        await handle(error, signal);
      }
    },
  };
}

/** Tasks that run in parallel. The first error ends the phase. */
export interface Phase {
  readonly name: string;
  readonly tasks: readonly Task[];
  /** The phase is left out on a platform without this feature. */
  readonly needs?: Feature;
  /** The phase runs only on a platform without this feature. */
  readonly without?: Feature;
}

/** A named list of phases, run in order. */
export interface Sequence {
  readonly name: string;
  readonly phases: readonly Phase[];
}

export type SequenceReport =
  | { readonly kind: "sequence"; readonly name: string; readonly action: Action; error?: Error }
  | { readonly kind: "phase"; readonly name: string; readonly action: Action }
  | { readonly kind: "task"; readonly name: string; readonly action: Action };
/** `NOOP` is a sequence that did not start, because another one is running. */
export type Action = "NOOP" | "START" | "STOP";

/** How a sequence starts while another one runs. */
export interface RunOptions {
  /** Abort the running sequence (reboot, shutdown, SIGTERM, power button). */
  readonly takeover?: boolean;
  /** Run in parallel to another sequence (bootstrap, reset). */
  readonly unlocked?: boolean;
}

/** A sequence did not start because another one is running. */
export class LockedError extends Error {
  override name = "LockedError";
}

/** How long a sequence waits for the one that it aborts. */
const TAKEOVER_GRACE_MS = 5_000;

/** Runs sequences, and logs their progress in `talosctl logs machined`. */
export class Sequencer {
  readonly #log: (line: string) => void;
  readonly #report: (report: SequenceReport) => void;
  readonly #now: () => number;
  readonly #has: Platform["has"];
  #running:
    | { readonly name: string; readonly abort: AbortController; readonly done: Promise<void> }
    | undefined;

  constructor(deps: {
    log: (line: string) => void;
    report: (report: SequenceReport) => void;
    now?: () => number;
    /** Default: a machine. */
    platform?: Platform;
  }) {
    this.#has = (deps.platform ?? METAL).has;
    this.#log = deps.log;
    this.#report = deps.report;
    this.#now = deps.now ?? (() => performance.now());
  }

  get running(): string | undefined {
    return this.#running?.name;
  }

  /**
   * Runs a sequence until it ends.
   *
   * @throws {LockedError} if another sequence is running and neither `takeover` nor `unlocked` is
   * set
   * @throws {Error} the first error of a task, with the name of the task
   */
  async run(sequence: Sequence, options: RunOptions = {}): Promise<void> {
    if (options.unlocked) return await this.#execute(sequence, new AbortController());
    if (this.#running && !options.takeover) {
      const error = new LockedError("sequence not started: another sequence is running");
      this.#report({ kind: "sequence", name: sequence.name, action: "NOOP", error });
      throw error;
    }
    const previous = this.#running;
    const abort = new AbortController();
    const { promise: done, resolve } = Promise.withResolvers<void>();
    const current = { name: sequence.name, abort, done };
    this.#running = current;
    try {
      if (previous) await interrupt(previous);
      await this.#execute(sequence, abort);
    } finally {
      if (this.#running === current) this.#running = undefined;
      resolve();
    }
  }

  async #execute(sequence: Sequence, abort: AbortController): Promise<void> {
    const { name } = sequence;
    const phases = sequence.phases.filter(({ needs, without }) =>
      (!needs || this.#has[needs]) && (!without || !this.#has[without])
    );
    const start = this.#now();
    this.#log(`${name} sequence: starting, phases: ${phases.length}`);
    this.#report({ kind: "sequence", name, action: "START" });
    try {
      for (const [i, phase] of phases.entries()) {
        await this.#phase(phase, `${i + 1}/${phases.length}`, abort);
      }
    } catch (error) {
      const failure = error instanceof Error ? error : new Error(String(error));
      this.#report({ kind: "sequence", name, action: "STOP", error: failure });
      this.#log(`${name} sequence: failed: ${failure.message}`);
      throw failure;
    }
    this.#log(`${name} sequence: done: ${duration(this.#now() - start)}`);
    this.#report({ kind: "sequence", name, action: "STOP" });
  }

  async #phase(phase: Phase, position: string, abort: AbortController): Promise<void> {
    abort.signal.throwIfAborted();
    const { name, tasks } = phase;
    const start = this.#now();
    this.#log(`phase ${name} (${position}): starting, tasks: ${tasks.length}`);
    this.#report({ kind: "phase", name, action: "START" });
    try {
      // A failing task aborts the other tasks of the phase.
      const siblings = new AbortController();
      const signal = AbortSignal.any([abort.signal, siblings.signal]);
      const runs = tasks.map((task, i) =>
        this.#task(task, `${i + 1}/${tasks.length}`, signal).catch((error) => {
          siblings.abort(error);
          throw error;
        })
      );
      await untilAborted(Promise.all(runs), abort.signal).catch((error) => {
        const isHandover = abort.signal.aborted && tasks.every(({ handsOver }) => handsOver);
        if (!isHandover) throw error;
      });
    } finally {
      this.#report({ kind: "phase", name, action: "STOP" });
    }
    this.#log(`phase ${name} (${position}): done, ${duration(this.#now() - start)}`);
  }

  async #task(task: Task, position: string, signal: AbortSignal): Promise<void> {
    const { name } = task;
    const start = this.#now();
    this.#log(`task ${name} (${position}): starting`);
    this.#report({ kind: "task", name, action: "START" });
    try {
      await task.run(signal);
    } catch (error) {
      const message = messageOf(error);
      this.#log(`task ${name} (${position}): failed: ${message}`);
      throw new Error(`task "${name}" failed: ${message}`, { cause: error });
    } finally {
      this.#report({ kind: "task", name, action: "STOP" });
    }
    this.#log(`task ${name} (${position}): done, ${duration(this.#now() - start)}`);
  }
}

/** Aborts a running sequence. Does not wait longer than `TAKEOVER_GRACE_MS` for its end. */
async function interrupt(
  running: { readonly abort: AbortController; readonly done: Promise<void> },
): Promise<void> {
  running.abort.abort(new Error("interrupted by a higher-priority sequence"));
  let timer: ReturnType<typeof setTimeout> | undefined;
  const grace = new Promise<void>((resolve) => timer = setTimeout(resolve, TAKEOVER_GRACE_MS));
  await Promise.race([running.done, grace]);
  clearTimeout(timer);
}

/**
 * Settles with `work`, or rejects when the signal is aborted, so that a hanging task blocks
 * nothing.
 */
async function untilAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
  const { promise, reject } = Promise.withResolvers<never>();
  const onAbort = () => reject(signal.reason);
  signal.addEventListener("abort", onAbort, { once: true });
  try {
    return await Promise.race([work, promise]);
  } finally {
    signal.removeEventListener("abort", onAbort);
  }
}

/** Formats a duration for log lines: `850.2ms`, `3.21s`, `2m5.3s`. */
export function duration(ms: number): string {
  if (ms < 1000) return `${rounded(ms)}ms`;
  const seconds = ms / 1000;
  if (seconds < 60) return `${rounded(seconds)}s`;
  return `${Math.floor(seconds / 60)}m${rounded(seconds % 60)}s`;
}

/** Formats a number with up to three decimals. */
function rounded(value: number): string {
  return String(Number(value.toFixed(3)));
}

/** Returns a task that runs only once. `prepareHost` runs such tasks before the first sequence. */
export function once({ name, run }: Task): Task {
  let work: Promise<void> | undefined;
  return { name, run: (signal) => work ??= Promise.resolve(run(signal)) };
}
