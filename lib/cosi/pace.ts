import { setImmediate } from "node:timers/promises";
import { type Clock, pollPause } from "$lib/clock/mod.ts";

/** Rate limit for the passes of a controller. */
export interface PaceLimits {
  /** Passes without a delay. Default: 200. */
  readonly burst?: number;
  /** Passes per second after that. Default: 50. Infinity disables the limit. */
  readonly perSecond?: number;
}

/** Limits the rate of passes, so that a controller that wakes itself does not use all CPU time. */
export class Pace {
  readonly #burst: number;
  readonly #perMs: number;
  #tokens: number;
  #atMs: number;

  constructor(nowMs: number, { burst = 200, perSecond = 50 }: PaceLimits = {}) {
    this.#burst = burst;
    this.#perMs = perSecond / 1000;
    this.#tokens = burst;
    this.#atMs = nowMs;
  }

  /** Counts a pass at this monotonic time. Returns the delay before it in milliseconds. */
  take(nowMs: number): number {
    const earned = Math.max(0, nowMs - this.#atMs) * this.#perMs;
    this.#tokens = Math.min(this.#burst, this.#tokens + (Number.isNaN(earned) ? 0 : earned)) - 1;
    this.#atMs = nowMs;
    return this.#tokens >= 0 ? 0 : -this.#tokens / this.#perMs;
  }
}

/** A longer delay is cut to this and the pass runs early, because the wall clock may jump. */
const MAX_SLEEP_MS = 3_600_000;

/** Starts the passes of a controller. Combines simultaneous changes and limits the rate. */
export class PassTrigger {
  readonly #pace: Pace;
  #due = true;
  #resume: (() => void) | undefined;
  #throttled = false;

  constructor(
    readonly deps: { clock: Clock; pace: PaceLimits; onThrottle: () => void },
  ) {
    this.#pace = new Pace(deps.clock.monotonic(), deps.pace);
  }

  /** Whether the controller is waiting and no pass is due. */
  get idle(): boolean {
    return this.#resume !== undefined && !this.#due;
  }

  request(): void {
    this.#due = true;
    this.#resume?.();
  }

  /** Ends the wait without a change. */
  stop(): void {
    this.#resume?.();
  }

  /**
   * Resolves after a change, after `againMs`, after the poll period `pollMs` or when stopped. Waits
   * longer if the rate limit requires it.
   */
  async next(againMs: number, signal: AbortSignal, pollMs = Infinity): Promise<void> {
    if (!this.#due && !signal.aborted) await this.#sleep(againMs, pollMs);
    const { clock, onThrottle } = this.deps;
    const waitMs = this.#pace.take(clock.monotonic());
    if (waitMs > 0) {
      if (!this.#throttled) onThrottle();
      await clock.sleep(waitMs, signal);
    } else {
      // Yield to the event loop: controllers that wake each other must not block others, and
      // simultaneous changes cause one pass.
      await setImmediate();
    }
    this.#throttled = waitMs > 0;
    this.#due = false;
  }

  async #sleep(againMs: number, pollMs: number): Promise<void> {
    const woken = Promise.withResolvers<void>();
    this.#resume = woken.resolve;
    if (againMs === Infinity && pollMs === Infinity) {
      await woken.promise;
    } else {
      const over = new AbortController();
      const { clock } = this.deps;
      if (pollMs < Infinity) pollPause(clock, pollMs, over.signal).then(woken.resolve);
      if (againMs < Infinity) {
        clock.sleep(Math.min(againMs, MAX_SLEEP_MS), over.signal).then(woken.resolve);
      }
      await woken.promise;
      over.abort();
    }
    this.#resume = undefined;
  }
}
