/**
 * A run of a command that changes several nodes. The whole run is one trial:
 *
 * 1. `lock()` waits for other runs.
 * 2. `run()` measures the cluster, and calls `step()` for one node after the other.
 * 3. After each step and at the end, the cluster has to work as it did at the start.
 * 4. If it does not, the run puts back the configurations that it has changed, the newest first.
 */
import { retry, systemClock } from "$lib/clock/mod.ts";
import { hasQuorum } from "$lib/diagnosis/mod.ts";
import type { KubeClient } from "$lib/kube/mod.ts";
import type { ClusterLock } from "$lib/rollout/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { formatDuration, logChanges, withoutQuotation } from "$lib/text/mod.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import { isDrainRefusal } from "../client/node_texts.ts";
import { refusalText } from "../nodes/machine_configs.ts";
import { type WaitOptions, waitUntil } from "../nodes/upgrade_wait.ts";
import type { WaitLimit } from "../nodes/watch.ts";
import { isPlacement } from "./change.ts";
import { callFault, ClusterCalls } from "./cluster.ts";
import { DrainWait } from "./drain_wait.ts";
import type { Pace } from "./flags.ts";
import { Gate } from "./gate.ts";
import { Heartbeat, type RunOutput } from "./heartbeat.ts";
import { ManifestUndo } from "./manifests.ts";
import type { RunIntent } from "./measure.ts";
import { Overlap } from "./overlap.ts";
import { PortCheck } from "./ports.ts";
import { nodeCause, resultLines, type RunResult, type StepState } from "./result.ts";
import { type Intent, type KeptChange } from "./spread.ts";
import { type Member, readStates, RETURN_MS, turnFault } from "./state.ts";
import {
  changedFields,
  changesApiServer,
  disruptsPods,
  drainsNode,
  hasNothingToUndo,
  type Step,
  stopsEtcd,
  undoArguments,
} from "./step.ts";
import { foreignProblem, REPORT_MS } from "./symptoms.ts";
import { findEdit, lossAfterUndo, putBack, unstage } from "./undo.ts";
import { restoreCommand, undoCommands } from "./undo_commands.ts";

type Say = WaitOptions["say"];

export interface RolloutOptions extends Partial<Pace>, RunOutput {
  /** The time limit for each wait. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly skipWorkloadCheck?: boolean | undefined;
  /** Whether to continue although an earlier run may have done harm. */
  readonly force?: boolean | undefined;
  /** Whether the user keeps the change whatever it does. The run then only stops. */
  readonly neverUndoes?: boolean | undefined;
  /** How to continue a stopped run, if its command must not be repeated for the same nodes. */
  readonly resumeAdvice?: string;
  /** The flags that select the cluster, for the commands that the run prints. */
  readonly flags?: readonly string[];
  /** Connects to Kubernetes, for the undo of manifests. */
  readonly kubernetes?: () => Promise<KubeClient>;
}

/** A failure that says nothing about the change, so that the run stops and undoes nothing. */
export class StopError extends Error {
  override readonly name = "StopError";
}

/** The pause before a drain that a disruption budget has refused is tried again. */
const DRAIN_RETRY_MS = 15_000;

export class Rollout implements AsyncDisposable {
  readonly options: RolloutOptions;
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
  readonly #lock: ClusterLock;
  readonly #warn: Say;
  /** The steps in their order. Those that were announced but not started come last. */
  readonly #steps = new Map<Step, StepState>();

  constructor(readonly members: () => readonly Member[], options: RolloutOptions) {
    const { timeoutMs, signal, skipWorkloadCheck } = options;
    this.heartbeat = new Heartbeat(options);
    const { note, progress } = this.heartbeat;
    this.options = { ...options, note, progress };
    this.wait = { timeoutMs, signal, say: note };
    this.limit = { timeoutMs, clock: this.#drainWait.clock };
    this.cluster = new ClusterCalls(members);
    this.#gate = new Gate({
      members,
      cluster: this.cluster,
      wait: this.wait,
      checksWorkloads: !skipWorkloadCheck,
    });
    this.#overlap = new Overlap(this.#gate);
    this.#ports = new PortCheck(this.#gate.deps);
    this.#manifests = new ManifestUndo({ ...this.wait, members, kubernetes: options.kubernetes });
    this.#lock = this.cluster.lock();
    this.#warn = logChanges(note);
  }

  /**
   * Waits until no other run has the lock, and takes it. Without etcd there is no lock, and the run
   * continues, because it may be the repair.
   */
  async lock(): Promise<void> {
    this.heartbeat.begin("waiting for the lock of the cluster");
    await waitUntil("the end of the other run", async () => {
      const holder = await this.#lock.take() ?? this.#lock.name;
      const isOwn = holder === this.#lock.name;
      return isOwn ? undefined : `waiting for the lock of the cluster: ${holder} has it`;
    }, this.wait);
    this.heartbeat.begin("reading the state of the nodes");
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
    for (const step of plan.steps) this.#steps.set(step, "notStarted");
    try {
      this.heartbeat.begin("checking what works before the first change");
      await this.#gate.measure(plan, plan.states);
      const refusal = await this.#checkEarlierRun(intent, plan.isBroad);
      if (refusal) return refusal;
      await this.#ports.measure(plan, this.#gate.baseline.states);
      this.heartbeat.begin("waiting for the cluster");
      const summary = await work();
      if (this.#started().length > 0) await this.#verifyAll(this.#overlap.inEffectMs);
      return this.#result("done", summary, "");
    } catch (error) {
      const cause = error instanceof NodesError ? error.message : refusalText(error);
      // An interrupt of the undo must not hide why the run has failed.
      const interruption = this.wait.signal.aborted ? "Interrupted." : `${cause}\nInterrupted.`;
      try {
        return await this.#recover(error, cause, intent);
      } catch (failure) {
        if (!this.wait.signal.aborted) {
          return await this.#stopped("the undo has failed", `${cause}\n${refusalText(failure)}`);
        }
        const { resumeAdvice = "run the command again to continue" } = this.options;
        if (this.#started().length > 0) await this.#gate.findBrokenAfterInterrupt();
        const result = this.#result("stopped", resumeAdvice, interruption);
        for (const line of resultLines(result)) this.options.note(line);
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
    return this.heartbeat.during(step.host, () => this.#step(step));
  }

  async #step(step: Step): Promise<void> {
    const { host } = step;
    const drains = drainsNode(step);
    const say = (line: string) => this.options.progress(host, line);
    if (!this.#steps.has(step)) this.#steps.set(step, "notStarted");
    this.#gate.onChange();
    await this.#awaitTurn(step, say).catch((error) => {
      throw new StopError(nodeCause(host, refusalText(error)));
    });
    try {
      this.#markStarted(step);
      const work = () => this.#manifests.follow(step, () => this.#runUntilDrained(step, say));
      const member = this.#member(host);
      if (drains && member) {
        await this.#drainWait.during(member.client, { ...this.wait, say }, work);
      } else await work();
      this.#steps.set(step, "done");
      this.#overlap.onDone(step);
      if (step.kind === "membership") return;
      // Kubernetes needs a moment to notice the pods that a reboot or a taint has ended.
      const setsTaints = changedFields(step).some((field) =>
        field.startsWith("machine.nodeTaints")
      );
      const endsPods = drains || setsTaints;
      const notBeforeMs = endsPods && this.hasWorkloads ? performance.now() + REPORT_MS : 0;
      const scope = { hosts: [host], isDisruptive: this.#isDisruptive() };
      // The first changed API server already shows whether the others would refuse pods.
      const triesPods = !!member?.isControlPlane && changesApiServer(step);
      if (triesPods) this.cluster.prefer(host);
      await this.#gate.verify(scope, say, { notBeforeMs, triesPods });
    } catch (error) {
      const text = refusalText(error);
      // After the step, only the gate can fail. Its lines are ours.
      const isFromGate = this.#steps.get(step) === "done";
      throw new Error(isFromGate ? `${host}: ${text}` : nodeCause(host, text), { cause: error });
    }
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
    const say = (line: string) => this.options.progress(host, line);
    const scope = { hosts: [host], isNew: true, isDisruptive: true };
    return this.heartbeat.during(host, () => this.#gate.verify(scope, say));
  }

  async #awaitTurn(step: Step, say: Say): Promise<void> {
    const { pauseMs = 0, waitFor = [], signal } = this.options;
    if (pauseMs > 0 && this.#started().length > 0) {
      say(`pausing for ${formatDuration(pauseMs)}`);
      await systemClock.sleep(pauseMs, signal);
    }
    if (drainsNode(step) && waitFor.length > 0) {
      await waitUntil("waitFor", () => this.#conditionFault(), { ...this.wait, say });
    }
    await this.#awaitQuorum(step, say);
    const holder = await this.#lock.take();
    signal.throwIfAborted();
    if (holder === this.#lock.name) return;
    if (holder) throw new Error(`Cannot continue: ${holder} has taken the lock of the cluster`);
    if (this.#gate.baseline.states.some(hasQuorum)) {
      this.#warn("warning: no control plane grants the lock of the cluster; start no second run");
    }
  }

  async #conditionFault(): Promise<string | undefined> {
    for (const condition of this.options.waitFor ?? []) {
      const fault = await this.cluster.conditionFault(condition).catch(callFault);
      if (fault !== undefined) return `waiting for waitFor: ${fault}`;
    }
    return undefined;
  }

  /** Waits until the change of a control plane cannot cost etcd its quorum. */
  async #awaitQuorum(step: Step, say: Say): Promise<void> {
    const { host } = step;
    if (!this.#member(host)?.isControlPlane) return;
    const controlPlanes = () => this.members().filter(({ isControlPlane }) => isControlPlane);
    await waitUntil(
      "that the other control planes work",
      async () => turnFault(host, stopsEtcd(step), await readStates(controlPlanes())),
      { ...this.wait, timeoutMs: Math.min(this.wait.timeoutMs, RETURN_MS), say },
    );
  }

  /**
   * Runs a step, and repeats it while a disruption budget refuses. A node has to answer a reboot
   * within 40 seconds, and one of v0.4.0 cancels an upgrade after five minutes.
   */
  async #runUntilDrained(step: Step, say: Say): Promise<void> {
    const { timeoutMs, signal } = this.wait;
    const isLast = () => [...this.#steps].every(([one, state]) => one === step || state === "done");
    const onTrial = (watchesPods: boolean) => this.#overlap.onTrial(step, watchesPods, isLast());
    let isRefused = false;
    await retry(async () => {
      try {
        await step.run(say, onTrial);
      } catch (error) {
        isRefused = await this.#isDrainRefused(step, error);
        throw error;
      }
    }, {
      isRetriable: () => isRefused,
      onRetry: (error) => say(`trying again: ${refusalText(error)}`),
      pauseMs: DRAIN_RETRY_MS,
      limitMs: timeoutMs,
      signal,
    });
  }

  async #isDrainRefused(step: Step, error: unknown): Promise<boolean> {
    if (step.kind === "drain" && step.isDrainRefused) return step.isDrainRefused(error);
    const { reason, status } = failureOf(step.host, error);
    if (step.kind !== "configure") return isDrainRefusal(reason);
    const { host, edit } = step;
    const member = this.#member(host);
    if (!member || !edit.reboots || status !== "FailedPrecondition") return false;
    // The node has saved the configuration, and has then refused the reboot for it.
    return await findEdit(member, edit).catch(() => undefined) === "staged";
  }

  /** The check at the end of a run or of its undo. Only now do all nodes have the same settings. */
  async #verifyAll(changedMs: number): Promise<void> {
    const started = this.#started();
    const movesPods = started.flatMap(changedFields).some(isPlacement);
    // The pods of DaemonSets follow a label within a second or two.
    const delayMs = Math.max(this.#gate.probeDelayMs, movesPods ? 1_000 : 0);
    const hosts = started.filter(({ kind }) => kind !== "membership").map(({ host }) => host);
    if (hosts.length === 0) return;
    const scope = { hosts, isDisruptive: this.#isDisruptive() };
    this.heartbeat.begin("checking the cluster");
    if (this.#gate.probeDelayMs > 0) this.options.note("checking the cluster");
    await this.#gate.verify(scope, this.options.note, {
      isFinal: true,
      notBeforeMs: changedMs + delayMs,
    });
    await this.#ports.verify(scope.isDisruptive);
  }

  /** Returns the result of a run that must not start, because an earlier one has done harm. */
  async #checkEarlierRun(intent: Intent, isBroad: boolean): Promise<RunResult | undefined> {
    const hasEdits = [...intent.values()].some((fields) => fields.length > 0);
    if (this.options.force || isBroad && !hasEdits) return undefined;
    const regression = await this.#gate.regressionFromEarlierRun(intent);
    if (!regression) return undefined;
    const hosts = regression.suspects.map(({ host }) => host).join(", ");
    const fields = [...new Set(regression.suspects.flatMap((one) => one.fields))].slice(0, 3).join(
      ", ",
    );
    const cause =
      `${regression.text}\nThis has begun after ${hosts} got a change of ${fields}. If ` +
      "that change is not the cause, add --force.";
    const summary = "an earlier run may have broken the cluster, so nothing was changed";
    const commands = regression.suspects.flatMap((change) => this.#restoreCommand(change));
    return this.#result("stopped", summary, cause, commands);
  }

  /** Decides after a failure whether to undo the run, and does so. */
  async #recover(error: unknown, cause: string, intent: Intent): Promise<RunResult> {
    this.wait.signal.throwIfAborted();
    const started = this.#started();
    if (started.length === 0) return this.#result("stopped", "nothing was changed", cause);
    if (error instanceof StopError || this.options.neverUndoes) {
      const { resumeAdvice = "the nodes that are done keep the change" } = this.options;
      return await this.#stopped(resumeAdvice, cause);
    }
    const states = await readStates(this.members());
    const touched = started.map(({ host }) => host);
    const foreign = foreignProblem(this.#gate.baseline.states, states, touched);
    if (foreign) {
      const summary = `nothing was undone, because ${foreign.nodes.join(", ")} has a problem of ` +
        `its own [${foreign.code}]; repair that, and run the command again`;
      return await this.#stopped(summary, cause);
    }
    await this.#manifests.beforeUndo();
    for (const step of started.toReversed()) {
      const obstacle = await this.#undo(step, cause);
      if (obstacle !== undefined) return await this.#stopped(`not undone: ${obstacle}`, cause);
    }
    return await this.#finishUndo(cause, intent);
  }

  /** Removes the objects of manifests, and checks the cluster once all nodes are put back. */
  async #finishUndo(failureCause: string, intent: Intent): Promise<RunResult> {
    const left = await this.#manifests.undo();
    const cause = [failureCause, ...left.lines].join("\n");
    const restored = "the nodes have their configurations from before the run";
    try {
      await this.#verifyAll(0);
      const loss = await lossAfterUndo(this.#started());
      if (loss) return this.#result("stopped", `${restored}, but ${loss}`, cause, left.commands);
    } catch (failure) {
      this.wait.signal.throwIfAborted();
      const earlier = await this.#gate.earlierChanges(intent);
      const commands = earlier.flatMap((change) => this.#restoreCommand(change));
      commands.push(...left.commands);
      const summary = `${restored}, but the cluster does not work as before; see "talosctl why"`;
      return this.#result("stopped", summary, `${cause}\n${refusalText(failure)}`, commands);
    }
    if (left.needsUser) {
      const summary = `${restored}, but objects of the new manifests are left`;
      return this.#result("stopped", summary, cause, left.commands);
    }
    return this.#result("undone", "the nodes are as before the run, and the cluster works", cause);
  }

  /** Reverts one step. Returns why that is not possible, or undefined. */
  async #undo(step: Step, cause: string): Promise<string | undefined> {
    const { host, action } = step;
    const member = this.#member(host);
    const hasFailed = this.#steps.get(step) === "failed";
    if (hasNothingToUndo(step)) return undefined;
    // A node itself rolls back a release that has failed its trial.
    if (hasFailed && undoArguments(step) !== undefined) return undefined;
    if (step.kind !== "configure" || !member) return `a run does not undo "${action}"`;
    const { edit, onUndo, untilUndone } = step;
    this.#gate.onChange();
    const editState = await findEdit(member, edit);
    if (editState === "replaced") return `another client has changed ${host} meanwhile`;
    if (editState === "staged") await unstage(member);
    // The node has rolled the change back by itself.
    if (editState === "nowhere") await untilUndone?.();
    if (editState === "running") {
      if (edit.permanent !== undefined) return edit.permanent;
      const say = (line: string) => this.options.progress(host, line);
      this.#warn(`undoing the run: ${withoutQuotation(cause)}`);
      await this.#awaitQuorum(step, say);
      say("putting back the previous configuration");
      const wait = { ...this.wait, say, onSent: onUndo, untilUndone };
      await putBack(() => this.#member(host)!, this.members, edit, wait);
      this.options.progress(host, "has its previous configuration", true);
    }
    if (editState === "running" || !hasFailed) this.#steps.set(step, "undone");
    return undefined;
  }

  /** Returns the result of a run that leaves changes, with the commands that undo them. */
  async #stopped(summary: string, cause: string): Promise<RunResult> {
    const done = this.#started().filter((step) => this.#steps.get(step) === "done").toReversed();
    const commands = await undoCommands(done, this.members(), this.options.flags);
    await this.#gate.findBroken();
    const left = await this.#manifests.list();
    commands.push(...left.commands);
    return this.#result("stopped", summary, [cause, ...left.lines].join("\n"), commands);
  }

  #restoreCommand(change: KeptChange): string[] {
    return restoreCommand(change, this.members(), this.options.flags);
  }

  #result(
    end: RunResult["end"],
    summary: string,
    cause: string,
    commands: readonly string[] = [],
  ): RunResult {
    const steps = [...this.#steps].map(([{ host, action }, state]) => ({ host, action, state }));
    return { end, summary, cause, steps, commands, broken: this.#gate.broken };
  }

  #member(host: string): Member | undefined {
    return this.members().find(({ name }) => name === host);
  }

  /** A step that was not announced can start before others, and the undo needs the real order. */
  #markStarted(step: Step): void {
    const waiting = [...this.#steps.keys()]
      .filter((other) => other !== step && this.#steps.get(other) === "notStarted");
    for (const moved of [step, ...waiting]) this.#steps.delete(moved);
    this.#steps.set(step, "failed");
    for (const other of waiting) this.#steps.set(other, "notStarted");
  }

  #started(): Step[] {
    return [...this.#steps].filter(([, state]) => state !== "notStarted").map(([step]) => step);
  }

  #isDisruptive(): boolean {
    return this.#started().some(disruptsPods);
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.heartbeat.pause();
    return this.#lock.release();
  }
}
