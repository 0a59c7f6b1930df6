/**
 * Slows down the polls of a process while nothing happens. Polls find what no event reports, such
 * as a program that hangs. That is rare, and hardly ever happens without a change before it.
 */

/** When a process is at rest, and how often it polls then. */
export interface RestTimes {
  /** Time without activity after which the process is at rest. */
  readonly quietMs: number;
  /** At rest, polls run together at multiples of this time, so that the process wakes up once. */
  readonly tickMs: number;
}

export const REST_TIMES: RestTimes = { quietMs: 60_000, tickMs: 30_000 };

/** At rest, a poll is this many times slower, but waits no longer than `MAX_TICKS`. */
const SLOWER = 4;
const MAX_TICKS = 4;

/** Returns when a poll with this period runs next at rest. */
export function nextTickMs(nowMs: number, periodMs: number, tickMs: number): number {
  const ticks = Math.min(Math.ceil(periodMs * SLOWER / tickMs), MAX_TICKS);
  return Math.max(nowMs + periodMs, (Math.round(nowMs / tickMs) + ticks) * tickMs);
}

/** The pauses between the polls of a process. One that never notes activity is never at rest. */
export class Polls {
  /** For each slowed pause, the function that gives it its usual length. */
  readonly #slowed = new Set<() => void>();
  #restFromMs = Infinity;

  constructor(readonly times: RestTimes = REST_TIMES) {}

  get isAtRest(): boolean {
    return performance.now() >= this.#restFromMs;
  }

  /** Ends the rest. Polls that are overdue by their usual period run at once. */
  noteActivity(): void {
    this.#restFromMs = performance.now() + this.times.quietMs;
    for (const hurry of this.#slowed) hurry();
    this.#slowed.clear();
  }

  /** Waits `periodMs`, or longer at rest. Resolves at once when `signal` is aborted. */
  pause(periodMs: number, signal?: AbortSignal): Promise<void> {
    if (signal?.aborted) return Promise.resolve();
    const startMs = performance.now();
    return new Promise((resolve) => {
      let timer: ReturnType<typeof setTimeout> | undefined;
      const endAt = (endMs: number) => {
        clearTimeout(timer);
        timer = setTimeout(done, Math.max(0, endMs - performance.now()));
      };
      const hurry = () => endAt(startMs + periodMs);
      const done = () => {
        clearTimeout(timer);
        this.#slowed.delete(hurry);
        signal?.removeEventListener("abort", done);
        resolve();
      };
      signal?.addEventListener("abort", done, { once: true });
      if (!this.isAtRest) return hurry();
      this.#slowed.add(hurry);
      endAt(nextTickMs(startMs, periodMs, this.times.tickMs));
    });
  }
}
