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
import { brokenLines, observe } from "./broken.ts";
import { callFault } from "./cluster.ts";
import { judgeCheck } from "./gate_verdict.ts";
import {
  type GateDeps,
  measure,
  type Measurement,
  ONLY_TALOS_WARNING,
  type RunIntent,
} from "./measure.ts";
import {
  earlierChanges,
  type EarlierRegression,
  type Intent,
  type KeptChange,
  lastKept,
  regressionFromEarlierRun,
  type Removal,
} from "./spread.ts";
import { type Member, POLL_MS, readStates } from "./state.ts";
import { failingProbeText, symptomError, type SymptomTimes, track } from "./symptoms.ts";

const MAX_PAUSE_MS = 20_000;
/** A regression from an earlier run has to last this long to stop the next run. */
const EARLIER_REGRESSION_MS = 30_000;
/** After an interrupt, the last look at the cluster may take this long. */
const INTERRUPTED_MS = 3_000;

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
  /** The monotonic time until which to wait for a ready pod whose probe has started to fail. */
  readonly probesDeadlineMs?: number;
  /** Whether to try the pod templates although the run has not ended. */
  readonly triesPods?: boolean;
}

export class Gate {
  #measured = NOT_MEASURED;
  /** The states after the probes that have run during the last trial. */
  #earlyProbes: Promise<readonly NodeState[] | undefined> | undefined;
  #broken: readonly string[] | undefined;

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

  /** All that did not work in the last check since a node was changed. */
  get broken(): readonly string[] {
    return this.#broken ?? [];
  }

  /** Forgets what was seen of the cluster, because a node is about to change. */
  onChange(): void {
    this.#broken = undefined;
    this.discardEarlyProbes();
  }

  /** Starts the probes of the final check, unless they have been started. */
  probeEarly(): void {
    const { probedHosts } = this.#measured;
    if (probedHosts.length === 0) return;
    this.#earlyProbes ??= readStates(this.deps.members(), probedHosts).catch(() => undefined);
  }

  discardEarlyProbes(): void {
    this.#earlyProbes = undefined;
  }

  /** Updates `broken` for a run that ends without a final check. */
  async findBroken(members: readonly Member[] = this.deps.members()): Promise<void> {
    const now = await observe(members, this.baseline.workloads.length > 0);
    const symptoms = findSymptoms(this.baseline, now, { hosts: [], isDisruptive: false });
    this.#broken = brokenLines(now, symptoms);
  }

  /** Like `findBroken()`, but it is quick, and prefers the check that was interrupted. */
  async findBrokenAfterInterrupt(): Promise<void> {
    if (this.#broken) return;
    const limit = AbortSignal.timeout(INTERRUPTED_MS);
    const members = this.deps.members().map((member) => (
      { ...member, client: () => member.client().uninterrupted().withSignal(limit) }
    ));
    await this.findBroken(members).catch(() => {});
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
  async regressionFromEarlierRun(
    intent: Intent,
    removal: Removal,
  ): Promise<EarlierRegression | undefined> {
    const { members, wait, waiting } = this.deps;
    const problems = () => newProblems([], this.baseline.states).causes;
    if (problems().length === 0 && !this.#measured.hadUnavailableReplicas) return undefined;
    const changes = await this.earlierChanges(intent);
    if (changes.length === 0) return undefined;
    const endMs = performance.now() + EARLIER_REGRESSION_MS;
    // This ends, because a problem is confirmed after its grace period at the latest.
    for (;;) {
      const workloads = await this.#suspectWorkloads();
      const regression = regressionFromEarlierRun(changes, problems(), workloads, removal);
      if (!regression) return void waiting("");
      if (regression.isConfirmed && performance.now() >= endMs) return regression;
      waiting(`waiting to see whether this problem persists: ${regression.text}`);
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
    { isFinal = false, notBeforeMs = 0, probesDeadlineMs, triesPods = isFinal }: VerifyOptions = {},
  ): Promise<void> {
    const { timeoutMs, signal, say: note } = this.deps.wait;
    // Steps can run in parallel, so this one must not end the reason of another.
    let reason = "";
    const waiting = (next: string) => {
      if (next !== reason) this.deps.waiting(next);
      reason = next;
    };
    const watch = new SymptomWatch(this.deps, this.#measured, scope, isFinal, triesPods);
    if (isFinal) watch.acceptProbes(await this.#earlyProbes);
    const report = logChanges(say);
    const terms = { scope, isFinal, notBeforeMs, probesDeadlineMs };
    let nextPauseMs = POLL_MS;
    const works = async () => {
      const startMs = performance.now();
      await watch.check().finally(() => this.#broken = watch.broken);
      const verdict = judgeCheck(watch, terms, { startMs, endMs: performance.now() });
      waiting(verdict.reason ?? "");
      if (verdict.progress !== undefined) report(verdict.progress);
      nextPauseMs = verdict.pauseMs;
      return verdict.hasPassed;
    };
    await pollUntil(works, { pauseMs: () => nextPauseMs, limitMs: timeoutMs, signal });
    if (watch.symptom) throw symptomError(`after ${formatDuration(timeoutMs)},`, watch.symptom);
    if (watch.failingProbe && probesDeadlineMs !== undefined) {
      note(`warning: ${watch.failingProbe}`);
    }
  }
}

/** Compares the cluster with the baseline again and again, during one call of `verify()`. */
class SymptomWatch {
  /** The most basic symptom in the last check. */
  symptom: Symptom | undefined;
  /** All that did not work in the last check. */
  broken: readonly string[] | undefined;
  /** Describes a ready pod whose probe has started to fail, according to the last check. */
  failingProbe: string | undefined;
  /** The pause before the next check. */
  pauseMs = POLL_MS;
  #times: SymptomTimes = new Map();
  #needsProbes: boolean;
  readonly #warn = logChanges((line) => this.deps.wait.say(line));

  constructor(
    readonly deps: GateDeps,
    readonly measured: Measurement,
    readonly scope: CheckScope,
    readonly isFinal: boolean,
    readonly triesPods: boolean,
  ) {
    this.#needsProbes = isFinal;
  }

  /** One round of probes is enough, because a node repeats those that have failed by itself. */
  acceptProbes(states: readonly NodeState[] | undefined): void {
    // A node runs none while it starts.
    if (states && !states.some((state) => this.#isStarting(state))) this.#needsProbes = false;
  }

  /** @throws {Error} if a symptom has lasted too long */
  async check(): Promise<void> {
    const startMs = performance.now();
    const now = await this.#observe();
    this.pauseMs = this.#needsProbes ? POLL_MS : pauseAfter(performance.now() - startMs);
    this.acceptProbes(now.states);

    const symptoms = findSymptoms(this.measured.baseline, now, this.scope);
    this.broken = brokenLines(now, symptoms);
    const { times, overdue } = track(this.#times, symptoms, performance.now());
    if (overdue) throw symptomError("the health check found a new problem:", overdue);
    this.#times = times;
    this.symptom = symptoms[0];
    this.failingProbe = failingProbeText(this.measured.baseline.workloads, now.workloads);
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
    // The rollout has removed the last control plane that could list them.
    if (this.deps.cluster.hasOnlyTalos) {
      this.#warn(ONLY_TALOS_WARNING);
      return { workloads: [] };
    }
    try {
      const { workloads, skipped } = await this.deps.cluster.workloads({
        reasons: true,
        restarts: this.isFinal,
        probes: this.isFinal && this.measured.probeDelayMs > 0,
        admission: this.triesPods && checksAdmission,
      });
      return { workloads, skipped };
    } catch (error) {
      this.deps.wait.signal.throwIfAborted();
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
