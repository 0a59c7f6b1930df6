/** The checks of a run: before it starts, after each step, and at its end. */
import { pollUntil, systemClock } from "$lib/clock/mod.ts";
import { newProblems, type NodeState } from "$lib/rollout/state.ts";
import {
  type Baseline,
  type CheckScope,
  findSymptoms,
  type Observation,
  type Symptom,
} from "$lib/rollout/symptoms.ts";
import { formatDuration, logChanges } from "$lib/text/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import { callFault } from "./cluster.ts";
import { type GateDeps, measure, type Measurement, type RunIntent } from "./measure.ts";
import {
  earlierChanges,
  type EarlierRegression,
  type Intent,
  type KeptChange,
  lastKept,
  regressionFromEarlierRun,
} from "./spread.ts";
import { POLL_MS, readStates } from "./state.ts";
import { symptomError, type SymptomTimes, track } from "./symptoms.ts";

const MAX_PAUSE_MS = 20_000;
/** A regression from an earlier run has to last this long to stop the next run. */
const EARLIER_REGRESSION_MS = 30_000;

const NOT_MEASURED: Measurement = {
  baseline: { states: [], workloads: [] },
  probedHosts: [],
  checksAdmission: false,
  probeDelayMs: 0,
  hadUnavailableReplicas: false,
};

interface VerifyOptions {
  /** Whether to run the probes, and to look for pods that keep restarting. */
  readonly isFinal?: boolean;
  /** The monotonic time until which a symptom can still appear. No check passes before it. */
  readonly notBeforeMs?: number;
}

export class Gate {
  #measured = NOT_MEASURED;

  constructor(readonly deps: GateDeps) {}

  get baseline(): Baseline {
    return this.#measured.baseline;
  }

  /** How long after the last change the probes of the user's pods can still begin to fail. */
  get probeDelayMs(): number {
    return this.#measured.probeDelayMs;
  }

  /**
   * Takes the baseline.
   *
   * @param known the states of the nodes, if they have just been read
   * @throws {Error} if the workloads cannot be measured
   */
  async measure(intent: RunIntent, known?: readonly NodeState[]): Promise<void> {
    const states = known ?? await readStates(this.deps.members());
    this.#measured = await measure(this.deps, intent, states);
  }

  /** Returns the changes that an earlier run of the same command may have left on other nodes. */
  async earlierChanges(intent: Intent): Promise<KeptChange[]> {
    const kept = await Promise.all(
      this.deps.members().map(async ({ name, client }) => {
        const history = await readChanges(client()).catch(() => []);
        return lastKept(name, history, Date.now()) ?? [];
      }),
    );
    return earlierChanges(kept.flat(), intent);
  }

  /**
   * Returns a lasting regression that the changes of an earlier run can have caused. While it
   * waits to see whether one lasts, it keeps the states in the baseline up to date.
   */
  async regressionFromEarlierRun(intent: Intent): Promise<EarlierRegression | undefined> {
    const { members, wait } = this.deps;
    const problems = () => newProblems([], this.baseline.states).causes;
    if (problems().length === 0 && !this.#measured.hadUnavailableReplicas) return undefined;
    const changes = await this.earlierChanges(intent);
    if (changes.length === 0) return undefined;
    const report = logChanges(wait.say);
    const endMs = performance.now() + EARLIER_REGRESSION_MS;
    // This ends, because a problem is confirmed after its grace period at the latest.
    for (;;) {
      const workloads = await this.#suspectWorkloads();
      const regression = regressionFromEarlierRun(changes, problems(), workloads);
      if (!regression) return undefined;
      if (regression.isConfirmed && performance.now() >= endMs) return regression;
      report(`waiting to see whether this lasts: ${regression.text}`);
      await systemClock.sleep(POLL_MS, wait.signal);
      const baseline = { ...this.baseline, states: await readStates(members()) };
      this.#measured = { ...this.#measured, baseline };
    }
  }

  /** Returns the workloads with the reasons of their pods, if one had unavailable replicas. */
  async #suspectWorkloads(): Promise<Workload[]> {
    if (!this.#measured.hadUnavailableReplicas) return [];
    const list = await this.deps.cluster.workloads({ reasons: true }).catch(() => undefined);
    return list?.workloads ?? [];
  }

  /**
   * Waits until the cluster works as it did before the run.
   *
   * @throws {Error} with the symptom that has lasted too long
   */
  async verify(
    scope: CheckScope,
    say: WaitOptions["say"],
    { isFinal = false, notBeforeMs = 0 }: VerifyOptions = {},
  ): Promise<void> {
    const { timeoutMs, signal } = this.deps.wait;
    const watch = new SymptomWatch(this.deps, this.#measured, scope, isFinal);
    const report = logChanges(say);
    // The progress line of a step already begins with its host.
    const prefix = isFinal ? "" : `${scope.hosts.join()}: `;
    const works = async () => {
      const isLateEnough = performance.now() >= notBeforeMs;
      await watch.check();
      if (watch.symptom) report(`waiting: ${withoutPrefix(watch.symptom.text, prefix)}`);
      return !watch.symptom && isLateEnough;
    };
    await pollUntil(works, { pauseMs: () => watch.pauseMs, limitMs: timeoutMs, signal });
    if (watch.symptom) throw symptomError(`after ${formatDuration(timeoutMs)}`, watch.symptom);
  }
}

/** Compares the cluster with the baseline again and again, during one call of `verify()`. */
class SymptomWatch {
  /** The most basic symptom in the last check. */
  symptom: Symptom | undefined;
  /** The pause before the next check. */
  pauseMs = POLL_MS;
  #times: SymptomTimes = new Map();
  #needsProbes: boolean;

  constructor(
    readonly deps: GateDeps,
    readonly measured: Measurement,
    readonly scope: CheckScope,
    readonly isFinal: boolean,
  ) {
    this.#needsProbes = isFinal;
  }

  /** @throws {Error} if a symptom has lasted too long */
  async check(): Promise<void> {
    const startMs = performance.now();
    const now = await this.#observe();
    this.pauseMs = this.#needsProbes ? POLL_MS : pauseAfter(performance.now() - startMs);
    // One round of probes is enough, because a node repeats those that have failed by itself. But
    // it runs none while it starts.
    if (!now.states.some((state) => this.#isStarting(state))) this.#needsProbes = false;

    const symptoms = findSymptoms(this.measured.baseline, now, this.scope);
    const { times, overdue } = track(this.#times, symptoms, performance.now());
    if (overdue) throw symptomError("since this change", overdue);
    this.#times = times;
    this.symptom = symptoms[0];
  }

  async #observe(): Promise<Observation> {
    const { members } = this.deps;
    if (this.#needsProbes) {
      // The probes come first, because the workloads would be out of date after them.
      const states = await readStates(members(), this.measured.probedHosts);
      return { states, ...await this.#readWorkloads() };
    }
    const [states, workloads] = await Promise.all([readStates(members()), this.#readWorkloads()]);
    return { states, ...workloads };
  }

  async #readWorkloads(): Promise<Omit<Observation, "states">> {
    const { baseline, checksAdmission } = this.measured;
    if (baseline.workloads.length === 0) return { workloads: [] };
    try {
      const { workloads } = await this.deps.cluster.workloads({
        reasons: true,
        restarts: this.isFinal,
        admission: this.isFinal && checksAdmission,
      });
      return { workloads };
    } catch (error) {
      return { workloads: [], workloadsFault: callFault(error) };
    }
  }

  /** Whether a node that runs probes was ready before the run, and is not ready again yet. */
  #isStarting(state: NodeState): boolean {
    const { baseline, probedHosts } = this.measured;
    const before = baseline.states.find(({ name }) => name === state.name);
    return probedHosts.includes(state.name) && isReady(before) && !isReady(state);
  }
}

function isReady(state: NodeState | undefined): boolean {
  return Boolean(state?.listed?.ready && state.machine?.status?.ready);
}

/**
 * Returns the pause after a check that took `checkMs`. Each request makes a node repeat its own
 * checks, so slow nodes are asked less often.
 */
function pauseAfter(checkMs: number): number {
  return Math.min(Math.max(POLL_MS, 2 * checkMs), MAX_PAUSE_MS);
}

function withoutPrefix(text: string, prefix: string): string {
  return text.startsWith(prefix) ? text.slice(prefix.length) : text;
}
