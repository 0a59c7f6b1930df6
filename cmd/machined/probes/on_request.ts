/** Runs the probes when a client asks, and repeats those that fail. Otherwise it starts no pod. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { type Controller, shared } from "$lib/cosi/mod.ts";
import { hasReason } from "$lib/kube/mod.ts";
import type { SkipReason } from "$lib/problems/mod.ts";
import { ProblemResource, putProblems } from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { StateFile } from "../config/state_volume.ts";
import type { ProbedMachine } from "./context.ts";
import { ProbePod } from "./pod.ts";
import {
  ALL_PROBES,
  type AnyProbeName,
  type Outcome,
  PROBES_OF_WHY,
  READ_NODE,
  runProbes,
} from "./table.ts";

/** The rate limit for clients: a burst of `rounds` rounds, and then one round in each period. */
const ALLOWANCE = { rounds: 6, periodMs: 20_000 } as const;
/** A pod that has neither started nor failed in this time counts as not checked. */
const START_MS = 60_000;
/** The time until a failed probe is repeated doubles between these limits. */
const REPEAT_MS = { first: 10_000, longest: 120_000 } as const;
/** While a client looks, a failed probe is repeated after this time. */
const MIN_REPEAT_MS = 3_000;

/**
 * A rate limiter for rounds of probes, so that read-only clients cannot flood the node with pods.
 */
export class Allowance {
  /** The monotonic time at which a full burst is allowed again. */
  #fullMs = -Infinity;

  constructor(readonly clock: Pick<Clock, "monotonic">) {}

  /** Returns whether a round may start now, and counts it. */
  take(): boolean {
    const nowMs = this.clock.monotonic();
    const fullMs = Math.max(this.#fullMs, nowMs) + ALLOWANCE.periodMs;
    if (fullMs - nowMs > ALLOWANCE.rounds * ALLOWANCE.periodMs) return false;
    this.#fullMs = fullMs;
    return true;
  }
}

/** Returns the probes that have ever passed on this node, or none if STATE cannot be read. */
export async function readPassedProbes(file: Pick<StateFile, "read">): Promise<AnyProbeName[]> {
  const lines = (await file.read().catch(() => ""))?.split("\n") ?? [];
  return PROBES_OF_WHY.filter((name) => lines.includes(name));
}

/** Runs the probes for `talosctl why` and `health`, and publishes their failures as problems. */
export class RequestedProbes {
  readonly #allowance = new Allowance(systemClock);
  readonly #passed = new Set<AnyProbeName>();
  readonly #skipped = new Map<AnyProbeName, SkipReason>();
  readonly #outcomes = new Map<AnyProbeName, Outcome<AnyProbeName>>();
  #errors = new Map<string, string>();
  #round: PromiseWithResolvers<void> | undefined;
  /** The probes that the client of this round has asked for. */
  #requested: readonly AnyProbeName[] = [];
  #wake: (() => void) | undefined;
  /** The monotonic time at which the last probes have ended. Infinity while some run. */
  #endedMs = -Infinity;

  /** @param passedFile lists the probes that have ever passed on this node, one in each line */
  constructor(
    readonly machine: ProbedMachine,
    readonly passedFile: Pick<StateFile, "read" | "write">,
  ) {}

  /** The probes whose failure does not count, with the reason. */
  get skipped(): Record<string, SkipReason> {
    return Object.fromEntries([...this.#skipped].filter(([name]) => !this.#outcomes.has(name)));
  }

  /** The probes that an error or a limit has prevented, with the reason. */
  get errors(): Record<string, string> {
    return Object.fromEntries(this.#errors);
  }

  get hasFailed(): boolean {
    return [...this.#outcomes.values()].some(({ problems }) => problems.length > 0);
  }

  /** The probes that have a result. */
  get checked(): AnyProbeName[] {
    return PROBES_OF_WHY.filter((name) => this.#outcomes.has(name));
  }

  /**
   * Requests a round of probes and resolves when it has ended. Above the rate limit it resolves at
   * once, and the results of the last round remain.
   *
   * @param isTrusted whether the rate limit does not apply. A rollout needs current results.
   * @param isForWhy whether to include the probes that only `talosctl why` asks for
   */
  request(isTrusted = false, isForWhy = false): Promise<void> {
    if (!this.#round && this.#wake && (isTrusted || this.#allowance.take())) {
      this.#round = Promise.withResolvers();
      this.#requested = isForWhy ? PROBES_OF_WHY : ALL_PROBES;
      this.#wake();
    }
    return this.#round?.promise ?? Promise.resolve();
  }

  /**
   * Repeats the probes that have failed, unless they have just run, so that a repaired failure is
   * no longer reported. It has the same rate limit as `request()`.
   */
  repeatFailed(isTrusted: boolean): void {
    const isDue = systemClock.monotonic() - this.#endedMs >= MIN_REPEAT_MS;
    if (!this.hasFailed || !isDue) return;
    if (isTrusted || this.#allowance.take()) this.#wake?.();
  }

  controller(): Controller {
    return {
      name: "k8s.ProbeController",
      inputs: [],
      outputs: [shared(ProblemResource)],
      run: async (rt) => {
        this.#wake = () => rt.wake();
        const logFault = logChanges((line) => rt.log(line));
        const problems = () => [...this.#outcomes.values()].flatMap((one) => one.problems);
        let repeatMs: number = REPEAT_MS.first;
        for await (const pass of rt.passes()) {
          if (!this.#round && problems().length === 0) continue;
          const round = this.#round;
          const requested = round ? this.#requested : [];
          const names = PROBES_OF_WHY.filter((name) =>
            requested.includes(name) || this.#outcomes.get(name)?.problems[0]
          );
          this.#endedMs = Infinity;
          try {
            // Publish each problem at once, so that a client that does not wait for the slowest
            // probe still gets the results of the others.
            let published = Promise.resolve();
            const publish = () => published = published.then(() => putProblems(pass, problems()));
            await this.#run(names, () => void publish().catch(() => {}), logFault, rt.signal);
            await publish();
          } finally {
            this.#endedMs = systemClock.monotonic();
            if (round) this.#round = undefined;
            // Resolve only after this pass has ended, because that is when the controller engine
            // removes the problems that were not published again.
            if (round) setTimeout(round.resolve, 0);
          }
          if (problems().length > 0) pass.requeueAfter(repeatMs);
          repeatMs = problems().length > 0
            ? Math.min(repeatMs * 2, REPEAT_MS.longest)
            : REPEAT_MS.first;
        }
      },
    };
  }

  async #run(
    names: readonly AnyProbeName[],
    onChange: () => void,
    logFault: (line: string) => void,
    signal: AbortSignal,
  ) {
    const saved = await readPassedProbes(this.passedFile);
    for (const name of saved) this.#passed.add(name);
    for (const name of names) this.#skipped.delete(name);
    const errors = new Map<string, string>();
    await using pod = new ProbePod(this.machine);
    const outcomes = await runProbes(this.machine, {
      names,
      isTrial: false,
      pod,
      startMs: START_MS,
      passed: this.#passed,
      onOutcome: (outcome) => {
        this.#outcomes.set(outcome.name, outcome);
        if (outcome.problems.length === 0) this.#passed.add(outcome.name);
        else onChange();
      },
      onSkip: (name, reason) => this.#skipped.set(name, reason),
      onError: (name, error) => {
        logFault(`Cannot probe ${name}: ${messageOf(error)}`);
        // Other checks report an unreadable Node. A probe doesn't apply if the cluster's RBAC rules
        // don't let this node run it, as with a Talos control plane.
        const applies = name !== READ_NODE && !hasReason(error, "Forbidden");
        if (applies) errors.set(name, messageOf(error));
      },
    }, signal);
    // A round that only repeats the failed probes says nothing about the others.
    const isFullRound = ALL_PROBES.every((name) => names.includes(name));
    this.#errors = new Map([...isFullRound ? [] : this.#errors, ...errors]);
    for (const name of names) this.#outcomes.delete(name);
    for (const outcome of outcomes) this.#outcomes.set(outcome.name, outcome);
    if (this.#passed.isSubsetOf(new Set(saved))) return;
    // With a full or missing volume, the list is only in memory.
    await this.passedFile.write([...this.#passed].join("\n")).catch(() => {});
  }
}
