/**
 * Wall clock, monotonic clock and timers.
 *
 * @module
 */
import { alignedPauseMs, Polls } from "./polls.ts";

export { Backoff, type BackoffOptions } from "./backoff.ts";
export { Polls, REST_TIMES } from "./polls.ts";
export { SerialQueue } from "./serial_queue.ts";

/** A clock. Tests use their own implementation. */
export interface Clock {
  /** Wall time in milliseconds since 1970. */
  now(): number;
  /** Monotonic time in milliseconds from an arbitrary start. */
  monotonic(): number;
  /** Resolves after `ms`, or immediately when `signal` is aborted. Never rejects. */
  sleep(ms: number, signal?: AbortSignal): Promise<void>;
}

export const systemClock: Clock = {
  now: () => Date.now(),
  monotonic: () => performance.now(),
  sleep(ms, signal) {
    if (signal?.aborted) return Promise.resolve();
    return new Promise((resolve) => {
      const done = () => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", done);
        resolve();
      };
      const timer = setTimeout(done, ms);
      signal?.addEventListener("abort", done, { once: true });
    });
  },
};

/** The polls of this process. */
export const systemPolls: Polls = new Polls();

/**
 * Sleeps between two polls. With the system's clock, frequent polls run together, and all sleep
 * longer while the process rests.
 */
export function pollPause(
  clock: Pick<Clock, "sleep">,
  periodMs: number,
  signal?: AbortSignal,
): Promise<void> {
  if (clock !== systemClock) return clock.sleep(periodMs, signal);
  if (systemPolls.isAtRest) return systemPolls.pause(periodMs, signal);
  return clock.sleep(alignedPauseMs(performance.now(), periodMs), signal);
}

/** `sleepRunning` divides the time into at least `least` parts, none longer than `longestMs`. */
const PARTS = { least: 5, longestMs: 10_000 } as const;

/**
 * Sleeps like `clock.sleep`, but mostly excludes the time in which this process does not run: a
 * suspended laptop, a paused virtual machine, a busy host. Use it for time limits. After a pause, a
 * single long timer would fire before the process can read results that are ready. With several
 * short sleeps, a pause ends only one of them.
 */
export async function sleepRunning(
  clock: Pick<Clock, "sleep">,
  ms: number,
  signal?: AbortSignal,
): Promise<void> {
  const parts = partsOf(ms);
  for (let part = 0; part < parts && !signal?.aborted; part++) {
    await clock.sleep(ms / parts, signal);
  }
}

/**
 * Calls `action` after `ms`, counted as by `sleepRunning`. Returns a function that cancels the
 * call. It needs no signal, which costs more than a short operation does.
 */
export function afterRunning(ms: number, action: () => void): () => void {
  let left = partsOf(ms);
  const partMs = ms / left;
  const next = () => {
    if (--left === 0) action();
    else timer = setTimeout(next, partMs);
  };
  let timer = setTimeout(next, partMs);
  return () => clearTimeout(timer);
}

function partsOf(ms: number): number {
  return Math.max(PARTS.least, Math.ceil(ms / PARTS.longestMs));
}

/**
 * Like `AbortSignal.timeout()`, but counts time as `sleepRunning` does, and disposing of the result
 * cancels the timer. Use it for frequent calls: otherwise each one wakes up the process again at
 * its timeout, long after it has finished.
 */
export function cancellableTimeout(ms: number): Disposable & { readonly signal: AbortSignal } {
  const late = new AbortController();
  const cancel = afterRunning(ms, () => {
    late.abort(new DOMException("the operation timed out", "TimeoutError"));
  });
  return { signal: late.signal, [Symbol.dispose]: cancel };
}

/** Resolves once `signal` is aborted. */
export function aborted(signal: AbortSignal): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  return new Promise((resolve) =>
    signal.addEventListener("abort", () => resolve(), { once: true })
  );
}

/** Waits for `promise` until `signal` is aborted. @throws the reason of the abort */
export async function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  // No code waits for the promise after an abort, and an unhandled error would end the program.
  promise.catch(() => {});
  signal.throwIfAborted();
  const failure = Promise.withResolvers<never>();
  const abort = (): void => failure.reject(signal.reason);
  signal.addEventListener("abort", abort);
  try {
    return await Promise.race([promise, failure.promise]);
  } finally {
    signal.removeEventListener("abort", abort);
  }
}

/**
 * Settles with `work`, or rejects if that takes longer than `limitMs`. The message is `fault` with
 * the limit, such as `not finished after 60 s`.
 */
export function withTimeLimit<T>(
  work: T | Promise<T>,
  limitMs: number,
  fault: string,
): Promise<T> {
  const { promise, reject } = Promise.withResolvers<never>();
  const cancel = afterRunning(limitMs, () => reject(new Error(`${fault} ${limitMs / 1_000} s`)));
  return Promise.race([work, promise]).finally(cancel);
}

/** When to repeat an attempt, and when to give up. */
export interface Attempts {
  /** Pause between two attempts. A function gets the number of failures, and the last error. */
  readonly pauseMs: number | ((failures: number, error?: unknown) => number);
  /** No attempt follows one that ends later than this after the start. Default: no limit. */
  readonly limitMs?: number;
  /** Number of attempts. Unlike `limitMs`, it does not run out while the machine is paused. */
  readonly times?: number;
  readonly signal?: AbortSignal | undefined;
  readonly clock?: Pick<Clock, "sleep"> & Partial<Pick<Clock, "monotonic">>;
}

/** Returns a function that pauses after a failed attempt, or returns undefined after the last. */
function pauses(attempts: Attempts): (error?: unknown) => Promise<void> | undefined {
  const { pauseMs, limitMs = Infinity, times = Infinity, signal, clock = systemClock } = attempts;
  const now = () => clock.monotonic?.() ?? performance.now();
  const deadline = now() + limitMs;
  let failures = 0;
  return (error) => {
    if (++failures >= times || now() >= deadline) return undefined;
    return clock.sleep(typeof pauseMs === "number" ? pauseMs : pauseMs(failures, error), signal);
  };
}

/**
 * Calls `work` until it succeeds.
 *
 * @throws the last error of `work`, or the reason of the abort
 */
export async function retry<T>(
  work: () => T | Promise<T>,
  options: Attempts & {
    /** Default: every error is. */
    readonly isRetriable?: (error: unknown) => boolean;
    readonly onRetry?: (error: unknown) => void;
  },
): Promise<T> {
  const { isRetriable = () => true, onRetry, signal } = options;
  const nextPause = pauses(options);
  for (;;) {
    try {
      return await work();
    } catch (error) {
      signal?.throwIfAborted();
      const pause = isRetriable(error) ? nextPause(error) : undefined;
      if (!pause) throw error;
      onRetry?.(error);
      await pause;
      signal?.throwIfAborted();
    }
  }
}

/**
 * Calls `test` until it returns true. Returns false if it never did within the limits.
 *
 * @throws an error of `test`, or the reason of the abort
 */
export async function pollUntil(
  test: () => boolean | Promise<boolean>,
  options: Attempts,
): Promise<boolean> {
  const nextPause = pauses(options);
  while (!await test()) {
    const pause = nextPause();
    if (!pause) return false;
    await pause;
    options.signal?.throwIfAborted();
  }
  return true;
}
