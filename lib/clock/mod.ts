/**
 * Wall clock, monotonic clock and timers.
 *
 * @module
 */
import { Polls } from "./polls.ts";

export { Backoff, type BackoffOptions } from "./backoff.ts";
export { REST_TIMES } from "./polls.ts";

/** A clock. Tests use their own implementation. */
export interface Clock {
  /** Wall time in milliseconds since 1970. */
  now(): number;
  /** Monotonic time in milliseconds from an arbitrary start. */
  monotonic(): number;
  /** Resolves after `ms`, or immediately when `signal` is aborted. Never rejects. */
  sleep(ms: number, signal?: AbortSignal): Promise<void>;
}

/** The system's clock. */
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

/** Sleeps between two polls. With the system's clock, it sleeps longer while nothing happens. */
export function pollPause(
  clock: Pick<Clock, "sleep">,
  periodMs: number,
  signal?: AbortSignal,
): Promise<void> {
  const isSlowed = clock === systemClock && systemPolls.isAtRest;
  return isSlowed ? systemPolls.pause(periodMs, signal) : clock.sleep(periodMs, signal);
}

/** `sleepRunning` divides the time into at least `least` parts, none longer than `longestMs`. */
const PARTS = { least: 5, longestMs: 10_000 } as const;

/**
 * Sleeps like `clock.sleep`, but mostly excludes the time in which this process does not run: a suspended
 * laptop, a paused virtual machine, a busy host. Use it for time limits. After a pause, a single long timer would
 * fire before the process can read results that are ready. With several short sleeps, a pause ends only one of them.
 */
export async function sleepRunning(
  clock: Pick<Clock, "sleep">,
  ms: number,
  signal?: AbortSignal,
): Promise<void> {
  const parts = Math.max(PARTS.least, Math.ceil(ms / PARTS.longestMs));
  for (let part = 0; part < parts && !signal?.aborted; part++) {
    await clock.sleep(ms / parts, signal);
  }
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
 * Settles with `work`, or rejects if that takes longer than `limitMs`. The message is `fault` with the limit, such as
 * `not finished after 60 s`.
 */
export function withTimeLimit<T>(
  work: T | Promise<T>,
  limitMs: number,
  fault: string,
): Promise<T> {
  const { promise, reject } = Promise.withResolvers<never>();
  const over = new AbortController();
  sleepRunning(systemClock, limitMs, over.signal).then(() => {
    if (!over.signal.aborted) reject(new Error(`${fault} ${limitMs / 1_000} s`));
  });
  return Promise.race([work, promise]).finally(() => over.abort());
}
