/**
 * A run of a command that changes several nodes. The whole run is one trial:
 *
 * 1. `lock()` waits for other runs.
 * 2. `run()` measures the cluster, and calls `step()` for one node after the other.
 * 3. After each step and at the end, the cluster has to work as it did at the start.
 * 4. If it does not, the run puts back the configurations that it has changed, the newest first.
 */
import { pollUntil, systemClock } from "$lib/clock/mod.ts";
import { hasRisk } from "$lib/config/mod.ts";
import type { KubeClient } from "$lib/kube/mod.ts";
import type { ClusterLock } from "$lib/rollout/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { formatDuration, logChanges } from "$lib/text/mod.ts";
import { NodesError } from "../client/errors.ts";
import { refusalText } from "../nodes/machine_configs.ts";
import { type WaitOptions, waitUntil } from "../nodes/upgrade_wait.ts";
import type { WaitLimit } from "../nodes/watch.ts";
import type { Heartbeat } from "../output/heartbeat.ts";
import { isPlacement } from "./change.ts";
import { callFault, ClusterCalls } from "./cluster.ts";
import { DrainWait } from "./drain_wait.ts";
import { Ending, type EndingOptions } from "./ending.ts";
import { Evictions } from "./evictions.ts";
import type { Pace } from "./flags.ts";
import { Gate } from "./gate.ts";
import { ManifestUndo } from "./manifests.ts";
import type { RunIntent } from "./measure.ts";
import { Overlap } from "./overlap.ts";
import { PortCheck } from "./ports.ts";
import { nodeCause, resultLines, type RunResult, type StepState } from "./result.ts";
import { type Intent, removalOf } from "./spread.ts";
import { type Member, POLL_MS, readStates, RETURN_MS, turnFault } from "./state.ts";
import {
  changedFields,
  changesApiServer,
  drainsNode,
  staysOnNode,
  type Step,
  stopsEtcd,
} from "./step.ts";
import { StepStates } from "./step_states.ts";
import { REPORT_MS } from "./symptoms.ts";

type Say = WaitOptions["say"];

/** How long the lock may be unavailable although etcd has quorum, as during a leader election. */
const LOCK_MS = 60_000;

const BETWEEN_STEPS = "waiting for the cluster";

export interface RolloutOptions extends Partial<Pace>, EndingOptions {
  /** The time limit for each wait. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly skipWorkloadCheck?: boolean | undefined;
  /** Whether to continue although an earlier run may have done harm. */
  readonly force?: boolean | undefined;
  /** Whether the user keeps the change whatever it does. The run then only stops. */
  readonly neverUndoes?: boolean | undefined;
  /** Connects to Kubernetes, for the undo of manifests. */
  readonly kubernetes?: () => Promise<KubeClient>;
}

/** A failure that says nothing about the change, so that the run stops and undoes nothing. */
export class StopError extends Error {
  override readonly name = "StopError";
}

export class Rollout implements AsyncDisposable {
  readonly heartbeat: Heartbeat;
  readonly cluster: ClusterCalls;
  readonly wait: WaitOptions;
  /** The limit for the waits of a step. It does not count the wait for a disruption budget. */
  readonly limit: WaitLimit;
  readonly #drainWait = new DrainWait();
  readonly #gate: Gate;
  readonly #overlap: Overlap;
  readonly #ports: PortCheck;
  readonly #manifests: ManifestUndo;
  readonly #evictions: Evictions;
  readonly #lock: ClusterLock;
  readonly #warn: Say;
  readonly #steps = new StepStates();
  readonly #ending: Ending;

  constructor(readonly members: () => readonly Member[], readonly options: RolloutOptions) {
    const { timeoutMs, signal, skipWorkloadCheck } = options;
    this.heartbeat = options.heartbeat;
    const { note, waiting } = this.heartbeat;
    this.wait = { timeoutMs, signal, say: note };
    this.limit = { timeoutMs, clock: this.#drainWait.clock };
    this.cluster = new ClusterCalls(members);
    this.#gate = new Gate({
      members,
      cluster: this.cluster,
      wait: this.wait,
      waiting,
      checksWorkloads: !skipWorkloadCheck,
    });
    this.#overlap = new Overlap(this.#gate);
    this.#ports = new PortCheck(this.#gate.deps);
    this.#manifests = new ManifestUndo({ ...this.wait, members, kubernetes: options.kubernetes });
    this.#evictions = new Evictions({
      members,
      cluster: this.cluster,
      states: () => this.#gate.baseline.states,
    });
    this.#lock = this.cluster.lock();
    this.#warn = logChanges(note);
    this.#ending = new Ending({
      members,
      steps: this.#steps,
      gate: this.#gate,
      manifests: this.#manifests,
      wait: this.wait,
      options: this.options,
      warn: this.#warn,
      awaitQuorum: (step, say) => this.#awaitQuorum(step, say),
      verifyAll: () => this.#verifyAll(undefined),
    });
  }

  /**
   * Waits until no other rollout has the lock, and takes it. Without quorum there is no lock, and
   * the rollout continues, because it may be the repair.
   *
   * @throws {Error} if the lock cannot be taken although etcd has quorum
   */
  async lock(): Promise<void> {
    let hasWaited = false;
    const say = logChanges((line) => {
      hasWaited = true;
      this.heartbeat.waiting(line);
    });
    let rival: string | undefined;
    const isFree = async () => {
      rival = await this.#takeLock(say);
      if (rival !== undefined) say(`waiting for the cluster lock, held by ${rival}`);
      return rival === undefined;
    };
    const { timeoutMs, signal } = this.wait;
    if (!await pollUntil(isFree, { pauseMs: POLL_MS, limitMs: timeoutMs, signal })) {
      throw new Error(
        `Timed out after ${
          formatDuration(timeoutMs)
        } waiting for the cluster lock, held by ${rival}`,
      );
    }
    if (hasWaited) this.heartbeat.waiting("");
  }

  /**
   * Takes or renews the lock, if there is one. Returns its holder if that is another rollout.
   *
   * @throws {Error} if the lock stays unavailable although etcd has quorum
   */
  async #takeLock(say: Say): Promise<string | undefined> {
    const { timeoutMs, signal } = this.wait;
    const report = logChanges(say);
    let holder: string | undefined;
    const isDecided = async () => {
      holder = await this.#lock.take();
      signal.throwIfAborted();
      if (holder !== undefined || !await this.cluster.hasQuorum()) return true;
      report("waiting for the cluster lock, which no control plane node can provide");
      return false;
    };
    const limitMs = Math.min(timeoutMs, LOCK_MS);
    if (await pollUntil(isDecided, { pauseMs: POLL_MS, limitMs, signal })) {
      return holder === this.#lock.name ? undefined : holder;
    }
    throw new Error(
      `Cannot take the cluster lock, although etcd has quorum: ${callFault(this.#lock.failure)}; ` +
        'run "talosctl why" to find the cause. Commands for a single node work without the lock.',
    );
  }

  /**
   * Runs `work`, which calls `step()`, and returns how the run has ended.
   *
   * @param plan.steps the steps that are known in advance
   * @param plan.states the states of the nodes, if they have just been read
   * @param work returns the summary for a run that is done
   * @throws the reason of `signal`, after it has printed which node has what
   */
  async run(
    plan: RunIntent & { readonly steps: readonly Step[]; readonly states?: readonly NodeState[] },
    work: () => Promise<string>,
  ): Promise<RunResult> {
    const intent: Intent = new Map([...plan.edits].map(([host, { fields }]) => [host, fields]));
    for (const step of plan.steps) this.#steps.announce(step);
    try {
      const hasChanges = plan.steps.length > 0 || plan.isBroad;
      this.heartbeat.begin(
        `checking the cluster's health${hasChanges ? " before the first change" : ""}`,
      );
      await this.#gate.measure(plan, plan.states);
      const refusal = await this.#checkEarlierRun(intent, plan);
      if (refusal) return refusal;
      await this.#ports.measure(plan, this.#gate.baseline.states);
      this.heartbeat.begin(BETWEEN_STEPS);
      const summary = await work();
      if (this.#steps.started.length > 0) await this.#verifyAll(this.#overlap.inEffectMs);
      await this.#verifyNoEvictions(this.#steps.started);
      return this.#ending.result("done", summary, "");
    } catch (error) {
      const cause = error instanceof NodesError ? error.message : refusalText(error);
      // An interrupt of the undo must not hide why the run has failed.
      const interruption = this.wait.signal.aborted ? "Interrupted." : `${cause}\nInterrupted.`;
      this.heartbeat.begin("checking what the failure affected");
      try {
        const mayUndo = !(error instanceof StopError) && !this.options.neverUndoes;
        return await this.#evictions.addTo(await this.#ending.afterFailure(cause, intent, mayUndo));
      } catch (failure) {
        if (!this.wait.signal.aborted) {
          const summary = "the rollout could not be undone";
          const result = await this.#ending.stopped(summary, `${cause}\n${refusalText(failure)}`);
          return await this.#evictions.addTo(result);
        }
        const { resumeAdvice = "run the command again to continue" } = this.options;
        if (this.#steps.started.length > 0) await this.#gate.findBrokenAfterInterrupt();
        const result = this.#ending.result("stopped", resumeAdvice, interruption);
        for (const line of resultLines(result)) this.heartbeat.note(line);
        throw this.wait.signal.reason;
      }
    }
  }

  /**
   * Changes one node when it is its turn, and waits until the cluster works as before.
   *
   * @throws {Error} that names the host
   */
  step(step: Step): Promise<void> {
    return this.heartbeat.during(step.host, "waiting for the node", () => this.#step(step));
  }

  async #step(step: Step): Promise<void> {
    const { host } = step;
    const drains = drainsNode(step);
    const say = (line: string) => this.heartbeat.progress(host, line);
    this.#steps.announce(step);
    this.#gate.onChange();
    await this.#awaitTurn(step, say).catch((error) => {
      throw new StopError(nodeCause(host, refusalText(error)));
    });
    await this.#evictions.beforeStep(step);
    try {
      this.#steps.start(step);
      this.heartbeat.update(host, "waiting for the node");
      const onTrial = (watchesPods: boolean) =>
        this.#overlap.onTrial(step, watchesPods, this.#steps.isLast(step));
      const work = () => step.run(say, onTrial);
      const member = this.#member(host);
      await this.#manifests.follow(
        step,
        () =>
          drains && member
            ? this.#drainWait.during(member.client, { ...this.wait, say }, work)
            : work(),
      );
      this.#steps.set(step, "done");
      this.#overlap.onDone(step);
      if (step.kind === "membership") return;
      // Kubernetes needs a moment to notice the pods that a reboot or a taint has ended.
      const setsTaints = changedFields(step).some((field) => hasRisk(field, "eviction"));
      const endsPods = drains || setsTaints;
      const notBeforeMs = endsPods && this.hasWorkloads ? performance.now() + REPORT_MS : 0;
      const scope = { hosts: [host], isDisruptive: this.#steps.isDisruptive };
      // The first changed API server already shows whether the others would refuse pods.
      const triesPods = !!member?.isControlPlane && changesApiServer(step);
      if (triesPods) this.cluster.prefer(host);
      this.heartbeat.update(host, "checking the cluster after this step");
      await this.#gate.verify(scope, say, { notBeforeMs, triesPods });
      if (staysOnNode(step)) await this.#ports.verify(host);
      await this.#verifyNoEvictions([step]);
    } catch (error) {
      const isUnfinished = this.#steps.get(step) === "failed";
      if (isUnfinished && this.wait.signal.aborted) this.#steps.set(step, "interrupted");
      const text = refusalText(error);
      // After the step, only the gate can fail. Its lines are ours.
      const isFromGate = this.#steps.get(step) === "done";
      throw new Error(isFromGate ? `${host}: ${text}` : nodeCause(host, text), { cause: error });
    }
  }

  stateOf(step: Step): StepState | undefined {
    return this.#steps.get(step);
  }

  /** Whether the run requires any workload to work. */
  get hasWorkloads(): boolean {
    return this.#gate.baseline.workloads.length > 0;
  }

  /** Returns the name by which the user knows the node with an address in Kubernetes. */
  hostAt(address: string): string {
    const { states } = this.#gate.baseline;
    const found = states.find(({ node }) => node === address) ??
      states.find(({ listed }) => listed?.address === address);
    return found?.name ?? address;
  }

  /** Waits until a node that has joined the cluster works. */
  verifyNew(host: string): Promise<void> {
    const say = (line: string) => this.heartbeat.progress(host, line);
    const scope = { hosts: [host], isNew: true, isDisruptive: true };
    return this.heartbeat.during(
      host,
      "checking the new node",
      () => this.#gate.verify(scope, say),
    );
  }

  /** Runs the check of the end of a run now, with its probes. */
  async verifyAll(): Promise<void> {
    await this.#verifyAll(performance.now());
    this.heartbeat.begin(BETWEEN_STEPS);
  }

  async #awaitTurn(step: Step, say: Say): Promise<void> {
    const { pauseMs = 0, waitFor = [], signal } = this.options;
    if (pauseMs > 0 && this.#steps.started.length > 0) {
      say(`pausing for ${formatDuration(pauseMs)}`);
      await systemClock.sleep(pauseMs, signal);
    }
    if (drainsNode(step) && waitFor.length > 0) {
      await waitUntil("waitFor", () => this.#conditionFault(), { ...this.wait, say });
    }
    await this.#awaitQuorum(step, say);
    const rival = await this.#takeLock(say);
    if (rival) throw new Error(`Cannot continue: the cluster lock is now held by ${rival}`);
  }

  async #verifyNoEvictions(steps: readonly Step[]): Promise<void> {
    if (this.options.skipWorkloadCheck) return;
    await this.#evictions.verify([...new Set(steps.map(({ host }) => host))]);
  }

  async #conditionFault(): Promise<string | undefined> {
    for (const condition of this.options.waitFor ?? []) {
      const fault = await this.cluster.conditionFault(condition).catch(callFault);
      if (fault !== undefined) return `waiting for a waitFor condition: ${fault}`;
    }
    return undefined;
  }

  /** Waits until the change of a control plane cannot cost etcd its quorum. */
  async #awaitQuorum(step: Step, say: Say): Promise<void> {
    const { host } = step;
    if (!this.#member(host)?.isControlPlane) return;
    const controlPlanes = () => this.members().filter(({ isControlPlane }) => isControlPlane);
    await waitUntil(
      "the other control plane nodes to be healthy",
      async () => turnFault(host, stopsEtcd(step), await readStates(controlPlanes())),
      { ...this.wait, timeoutMs: Math.min(this.wait.timeoutMs, RETURN_MS), say },
    );
  }

  /**
   * The check at the end of a run or of its undo. Only now do all nodes have the same settings.
   *
   * @param changedMs when the last change took effect. Undefined for an undo, which needs no watch
   */
  async #verifyAll(changedMs: number | undefined): Promise<void> {
    const started = this.#steps.started;
    const movesPods = started.flatMap(changedFields).some(isPlacement);
    // The pods of DaemonSets follow a label within a second or two.
    const delayMs = Math.max(this.#gate.probeDelayMs, movesPods ? 1_000 : 0);
    const hosts = started.filter(({ kind }) => kind !== "membership").map(({ host }) => host);
    if (hosts.length === 0) return;
    const scope = { hosts, isDisruptive: this.#steps.isDisruptive };
    this.heartbeat.begin("checking the cluster");
    if (this.#gate.probeDelayMs > 0) this.heartbeat.note("checking the cluster");
    const isUndo = changedMs === undefined;
    // A port that a cluster setting has closed must not stay closed while the pods are watched.
    if (!isUndo && !scope.isDisruptive && !started.every(staysOnNode)) await this.#ports.verify();
    const { probesDeadlineMs } = this.#overlap;
    const times = isUndo ? {} : { notBeforeMs: changedMs + delayMs, probesDeadlineMs };
    await this.#gate.verify(scope, this.heartbeat.waiting, { isFinal: true, ...times });
    await this.#ports.verify();
  }

  /** Returns the result of a run that must not start, because an earlier one has done harm. */
  async #checkEarlierRun(
    intent: Intent,
    { isBroad, steps }: { readonly isBroad: boolean; readonly steps: readonly Step[] },
  ): Promise<RunResult | undefined> {
    const hasEdits = [...intent.values()].some((fields) => fields.length > 0);
    if (this.options.force || isBroad && !hasEdits) return undefined;
    const removal = removalOf(steps, this.#gate.baseline.states);
    const regression = await this.#gate.regressionFromEarlierRun(intent, removal);
    if (!regression) return undefined;
    const hosts = regression.suspects.map(({ host }) => host).join(", ");
    const fields = [...new Set(regression.suspects.flatMap((one) => one.fields))].slice(0, 3).join(
      ", ",
    );
    const cause = `${regression.text}\nThis started after ${fields} changed on ${hosts}. ` +
      "If that change is not the cause, add --force.";
    const summary = "a previous rollout may have broken the cluster, so nothing was changed";
    const commands = regression.suspects.flatMap((change) => this.#ending.restoreCommand(change));
    return this.#ending.result("stopped", summary, cause, commands);
  }

  #member(host: string): Member | undefined {
    return this.members().find(({ name }) => name === host);
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.heartbeat.pause();
    return this.#lock.release();
  }
}
