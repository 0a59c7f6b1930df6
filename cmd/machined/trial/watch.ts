/**
 * Waits for the end of the current trial: the judge's verdict, or the deadline for a confirmation.
 */
import { type Clock, sleepRunning } from "$lib/clock/mod.ts";
import type { PlannedChange } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { PowerDeps } from "../init/power.ts";
import {
  type HealthyParts,
  needsConfirmation,
  type PendingConfigs,
  runningChange,
  type Trial,
} from "../config/state.ts";
import type { TrialWait, Verdict } from "./verdict.ts";

export interface BaselineOptions {
  /** The address of the host that has sent the change. */
  readonly client?: string | undefined;
  /** The baseline of a trial that is already running. Everything in it is still required. */
  readonly earlier?: HealthyParts | undefined;
  /** Whether to skip checking that the user's pods stay ready. */
  readonly skipWorkloadCheck?: boolean | undefined;
}

/** Finds out whether the node works as well as before a change. */
export interface Judge {
  /** Returns a baseline with what works now and is at risk from `plan`. */
  baseline(plan: readonly PlannedChange[], options: BaselineOptions): Promise<HealthyParts>;
  verdict(trial: Trial, onWait: (wait: TrialWait) => void, signal: AbortSignal): Promise<Verdict>;
  /** Resolves when a client can confirm a configuration after a boot. */
  untilApiIsUp(): Promise<void>;
}

export interface TrialWatchDeps extends PowerDeps {
  /** Without a judge, changes are kept without a check. */
  readonly judge?: Judge;
  readonly clock: Clock;
}

export interface TrialListener {
  onWait(wait: TrialWait): void;
  /** Called when the trial ends. `outdated` is aborted when another trial replaces this one. */
  onEnd(verdict: Verdict, outdated: AbortSignal): void;
}

/** How often to check whether an upgrade or a reset, which delays a rollback, has ended. */
const WORK_CHECK_MS = 5_000;

/** Follows one trial at a time. */
export class TrialWatch {
  #key: string | undefined;
  #over = new AbortController();

  constructor(readonly deps: TrialWatchDeps, readonly listener: TrialListener) {}

  /** Starts to judge a new trial, and stops judging one that is over. */
  follow({ trial, changes, isStopping, isRebooting }: PendingConfigs): void {
    const open = isStopping || isRebooting ? undefined : trial;
    const key = open && `${runningChange(changes)?.number} ${open.confirmMs}`;
    if (key === this.#key) return;
    this.#key = key;
    this.#over.abort();
    if (!open) return;
    const { signal } = this.#over = new AbortController();
    void this.#verdict(open, signal)
      .catch((error) => ({
        cause: error instanceof Error && error.name === "TimeoutError"
          ? "the health checks timed out"
          : `the health checks could not be run: ${messageOf(error)}`,
      }))
      .then((verdict) => this.listener.onEnd(verdict, signal));
  }

  async #verdict(trial: Trial, signal: AbortSignal): Promise<Verdict> {
    const { judge, clock, power } = this.deps;
    const onWait = (wait: TrialWait) => signal.aborted || this.listener.onWait(wait);
    let verdict: Verdict = { cause: "it was not confirmed in time" };
    if (needsConfirmation(trial)) {
      if (trial.afterBoot) await judge?.untilApiIsUp();
      await sleepRunning(clock, trial.confirmMs, signal);
    } else verdict = await judge?.verdict(trial, onWait, signal) ?? { cause: undefined };
    // Delay the rollback during an upgrade or a reset. Those stop services on purpose, and usually
    // end with a reboot.
    while (verdict.cause !== undefined && power.work !== undefined && !signal.aborted) {
      await clock.sleep(WORK_CHECK_MS, signal);
    }
    return verdict;
  }
}
