/**
 * Lets the last wait of a run overlap with the last trial. Both watch pods for as long as their
 * probes need to fail, so both can count from the moment at which the change is in effect.
 */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { MAX_EXTENDED_WATCH_MS } from "$lib/workloads/mod.ts";
import { staysOnNode, type Step } from "./step.ts";

/** The last probes of a run start this long before its wait ends. A node answers in 13 seconds. */
const PROBES_MS = 15_000;

/** The part of the gate that runs the last probes. */
export interface EarlyProbes {
  readonly probeDelayMs: number;
  probeEarly(): void;
  discardEarlyProbes(): void;
}

export class Overlap {
  /** The monotonic time since which the changes of all finished steps are in effect. */
  inEffectMs = 0;
  /** The longest time for which a trial has watched its pods. */
  #longestWatchMs = 0;
  /** Since when the trial of a step has only been watching pods. */
  readonly #watchingSinceMs = new Map<Step, number>();

  constructor(readonly gate: EarlyProbes, readonly clock: Pick<Clock, "monotonic"> = systemClock) {}

  /**
   * Notes an answer of a node on trial.
   *
   * @param isWatching whether all its checks pass, so that it only watches its pods
   * @param isLast whether all other steps are done
   */
  onTrial(step: Step, isWatching: boolean, isLast: boolean): void {
    if (!isWatching || !staysOnNode(step)) {
      this.#watchingSinceMs.delete(step);
      this.gate.discardEarlyProbes();
      return;
    }
    const nowMs = this.clock.monotonic();
    const sinceMs = this.#watchingSinceMs.get(step) ?? nowMs;
    this.#watchingSinceMs.set(step, sinceMs);
    const isDue = nowMs >= sinceMs + this.gate.probeDelayMs - PROBES_MS;
    if (isLast && isDue) this.gate.probeEarly();
  }

  /** A step that has not reported a trial counts from its end. */
  onDone(step: Step): void {
    const nowMs = this.clock.monotonic();
    const sinceMs = this.#watchingSinceMs.get(step) ?? nowMs;
    this.inEffectMs = Math.max(this.inEffectMs, sinceMs);
    this.#longestWatchMs = Math.max(this.#longestWatchMs, nowMs - sinceMs);
  }

  /** Until when the last check may wait for a failing probe. A trial may already have done so. */
  get probesDeadlineMs(): number {
    return this.clock.monotonic() + MAX_EXTENDED_WATCH_MS - this.#longestWatchMs;
  }
}
