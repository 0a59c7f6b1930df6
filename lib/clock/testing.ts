/** Waiting in tests. */
import { retry, systemClock } from "./mod.ts";

/**
 * Divides the duration of each `systemClock.sleep` by `factor`, for all tests of the calling file.
 * Timeouts stay as long as they are. The file needs the mark `@isolated`, because unit files share
 * this clock.
 */
export function shortenSleeps(factor: number): void {
  const { sleep } = systemClock;
  systemClock.sleep = (ms, signal) => sleep(ms / factor, signal);
}

/** Sleeps in real time, also after `shortenSleeps`. */
const REAL_TIME = { sleep: systemClock.sleep };

/**
 * Repeats `attempt` until it neither throws nor returns false, and returns its result.
 *
 * @throws the last error after `limitMs`
 */
export function eventually<T>(
  attempt: () => T | false | Promise<T | false>,
  { limitMs = 60_000, pauseMs = 10 } = {},
): Promise<T> {
  return retry(async () => {
    const result = await attempt();
    if (result === false) throw new Error(`Timed out after ${limitMs} ms waiting for ${attempt}`);
    return result;
  }, { limitMs, pauseMs, clock: REAL_TIME });
}

/** Blocks the event loop for `ms` milliseconds, as if the process were paused. */
export function pauseProcess(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}
