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

/** Options for a backoff. */
export interface BackoffOptions {
  /** Delay after the first failure in milliseconds. Default: 500. */
  readonly initialMs?: number;
  /** Maximum delay in milliseconds. Default: 60,000. */
  readonly maximumMs?: number;
  /** Returns a number from 0 to 1, to vary the delays by up to 20 %. */
  readonly random?: () => number;
}

/** Delays after consecutive failures. They double up to a limit. */
export class Backoff {
  readonly #initialMs: number;
  readonly #maximumMs: number;
  readonly #random: () => number;
  #failures = 0;

  constructor(options: BackoffOptions = {}) {
    this.#initialMs = options.initialMs ?? 500;
    this.#maximumMs = options.maximumMs ?? 60_000;
    this.#random = options.random ?? Math.random;
  }

  /** Number of failures since the last success. */
  get failures(): number {
    return this.#failures;
  }

  /** Counts a failure. Returns the delay in milliseconds. */
  next(): number {
    const plainMs = Math.min(this.#initialMs * 2 ** this.#failures, this.#maximumMs);
    this.#failures++;
    return Math.min(plainMs * (0.8 + 0.4 * this.#random()), this.#maximumMs);
  }

  /** Resets the number of failures after a success. */
  reset(): void {
    this.#failures = 0;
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

  /** Requests a pass. */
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
