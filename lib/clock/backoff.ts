/** Exponential backoff with jitter. */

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
