/**
 * A clock for tests, and waiting for conditions.
 *
 * @module
 */
import type { Clock } from "$lib/clock/mod.ts";

/** A clock that only moves when a test calls `advance`. */
export class FakeClock implements Clock {
  readonly #sleepers = new Set<{ atMs: number; wake: () => void }>();
  #ms: number;
  #stepsMs = 0;

  constructor(startMs = 1_600_000_000_000) {
    this.#ms = startMs;
  }

  now(): number {
    return this.#ms + this.#stepsMs;
  }

  /**
   * Changes the wall clock by `ms`, as time synchronisation does. Sleeping callers are
   * unaffected.
   */
  step(ms: number): void {
    this.#stepsMs += ms;
  }

  monotonic(): number {
    return this.#ms;
  }

  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    if (signal?.aborted) return Promise.resolve();
    return new Promise((resolve) => {
      const sleeper = { atMs: this.#ms + ms, wake: resolve };
      this.#sleepers.add(sleeper);
      signal?.addEventListener("abort", () => {
        this.#sleepers.delete(sleeper);
        resolve();
      }, { once: true });
    });
  }

  /** Advances time by `ms` while nothing runs. Then wakes all sleepers that are due at once. */
  pause(ms: number): void {
    this.#ms += ms;
    const due = [...this.#sleepers].filter(({ atMs }) => atMs <= this.#ms);
    for (const sleeper of due) {
      this.#sleepers.delete(sleeper);
      sleeper.wake();
    }
  }

  /** Advances time by `ms`. Wakes sleepers in order and runs what they started. */
  async advance(ms: number): Promise<void> {
    const end = this.#ms + ms;
    await settle();
    for (;;) {
      const due = [...this.#sleepers].filter((s) => s.atMs <= end);
      const next = due.sort((a, b) => a.atMs - b.atMs)[0];
      if (!next) break;
      this.#ms = Math.max(this.#ms, next.atMs);
      this.#sleepers.delete(next);
      next.wake();
      await settle();
    }
    this.#ms = end;
  }
}

/** Runs everything that is ready to run. */
export async function settle(): Promise<void> {
  for (let turn = 0; turn < 3; turn++) await new Promise((resolve) => setTimeout(resolve, 0));
}
