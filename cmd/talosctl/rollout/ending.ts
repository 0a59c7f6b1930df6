/** Ends a run: undoes it after a failure if that is possible, and returns its result. */
import { withoutQuotation } from "$lib/text/mod.ts";
import { refusalText } from "../nodes/machine_configs.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import type { Heartbeat } from "../output/heartbeat.ts";
import type { Gate } from "./gate.ts";
import type { ManifestUndo } from "./manifests.ts";
import type { RunResult } from "./result.ts";
import type { Intent, KeptChange } from "./spread.ts";
import { type Member, readStates } from "./state.ts";
import { hasNothingToUndo, type Step, undoArguments } from "./step.ts";
import type { StepStates } from "./step_states.ts";
import { foreignProblem } from "./symptoms.ts";
import { findEdit, lossAfterUndo, putBack, unstage } from "./undo.ts";
import { restoreCommand, undoCommands } from "./undo_commands.ts";

export interface EndingOptions {
  readonly heartbeat: Heartbeat;
  /** How to continue a stopped run, if its command must not be repeated for the same nodes. */
  readonly resumeAdvice?: string;
  /** The flags that select the cluster, for the commands that the run prints. */
  readonly flags?: readonly string[];
}

export interface EndingDeps {
  readonly members: () => readonly Member[];
  readonly steps: StepStates;
  readonly gate: Gate;
  readonly manifests: ManifestUndo;
  readonly wait: WaitOptions;
  readonly options: EndingOptions;
  readonly warn: WaitOptions["say"];
  /** Waits until the change of a control plane cannot cost etcd its quorum. */
  readonly awaitQuorum: (step: Step, say: WaitOptions["say"]) => Promise<void>;
  /** Checks the whole cluster, and throws if it does not work as before the run. */
  readonly verifyAll: () => Promise<void>;
}

export class Ending {
  constructor(readonly deps: EndingDeps) {}

  /** Decides after a failure whether to undo the run, and does so. */
  async afterFailure(cause: string, intent: Intent, mayUndo: boolean): Promise<RunResult> {
    this.deps.wait.signal.throwIfAborted();
    const started = this.deps.steps.started;
    if (started.length === 0) return this.result("stopped", "nothing was changed", cause);
    if (!mayUndo) {
      const { resumeAdvice = "the change remains on the nodes that were already updated" } =
        this.deps.options;
      return await this.stopped(resumeAdvice, cause);
    }
    const states = await readStates(this.deps.members());
    const touched = started.map(({ host }) => host);
    const foreign = foreignProblem(this.deps.gate.baseline.states, states, touched);
    // A takeover changes pods on every node, and its undo needs only one control plane.
    const isTakeover = started.at(-1)?.kind === "takeover";
    if (foreign && !isTakeover) {
      const summary = `nothing was undone, because ${foreign.nodes.join(", ")} has an unrelated ` +
        `problem [${foreign.code}]; fix it and run the command again`;
      return await this.stopped(summary, cause);
    }
    this.deps.options.heartbeat.begin("undoing the rollout");
    await this.deps.manifests.beforeUndo();
    for (const step of started.toReversed()) {
      const obstacle = await this.#undo(step, cause);
      if (obstacle !== undefined) {
        return await this.stopped(`the rollout could not be undone: ${obstacle}`, cause);
      }
    }
    return await this.#finishUndo(cause, intent);
  }

  /** Removes the objects of manifests, and checks the cluster once all nodes are put back. */
  async #finishUndo(failureCause: string, intent: Intent): Promise<RunResult> {
    const left = await this.deps.manifests.undo();
    const cause = [failureCause, ...left.lines].join("\n");
    const restored = "the nodes are back on their previous configurations";
    try {
      await this.deps.verifyAll();
      const loss = await lossAfterUndo(this.deps.steps.started);
      if (loss) return this.result("stopped", `${restored}, but ${loss}`, cause, left.commands);
    } catch (failure) {
      this.deps.wait.signal.throwIfAborted();
      const earlier = await this.deps.gate.earlierChanges(intent);
      const commands = earlier.flatMap((change) => this.restoreCommand(change));
      commands.push(...left.commands);
      const summary = `${restored}, but the cluster has not recovered; see "talosctl why"`;
      return this.result("stopped", summary, `${cause}\n${refusalText(failure)}`, commands);
    }
    if (left.needsUser) {
      const summary = `${restored}, but some Kubernetes objects could not be restored`;
      return this.result("stopped", summary, cause, left.commands);
    }
    const state = this.deps.gate.broken.length === 0
      ? "and the cluster is working"
      : "but some problems remain";
    return this.result("undone", `the nodes are back in their previous state, ${state}`, cause);
  }

  /** Reverts one step. Returns why that is not possible, or undefined. */
  async #undo(step: Step, cause: string): Promise<string | undefined> {
    const { host, action } = step;
    const member = this.#member(host);
    const hasFailed = this.deps.steps.get(step) === "failed";
    if (hasNothingToUndo(step)) return undefined;
    // A node itself rolls back a release that has failed its trial.
    if (hasFailed && undoArguments(step) !== undefined) return undefined;
    if (step.kind === "takeover") {
      this.deps.gate.onChange();
      this.deps.warn(`undoing the rollout: ${withoutQuotation(cause)}`);
      await step.undo((line) => this.deps.options.heartbeat.progress(host, line));
      this.deps.options.heartbeat.progress(host, "restored the original Talos objects", true);
      this.deps.steps.set(step, "undone");
      return undefined;
    }
    if (step.kind !== "configure" || !member) {
      return `the "${action}" step cannot be undone automatically`;
    }
    const { edit, onUndo, untilUndone } = step;
    const { heartbeat } = this.deps.options;
    this.deps.gate.onChange();
    const editState = await findEdit(member, edit);
    // A node that rolls a change back keeps its irreversible part, so it has neither text.
    if (editState === "replaced" && hasFailed && edit.permanent) return edit.permanent;
    if (editState === "replaced") return `another client changed ${host} during the rollout`;
    if (editState === "staged") await unstage(member);
    // The node has rolled the change back by itself.
    if (editState === "nowhere") await untilUndone?.();
    if (editState === "running") {
      if (edit.permanent !== undefined) return edit.permanent;
      const say = (line: string) => heartbeat.progress(host, line);
      this.deps.warn(`undoing the rollout: ${withoutQuotation(cause)}`);
      await this.deps.awaitQuorum(step, say);
      say("restoring the previous configuration");
      const wait = { ...this.deps.wait, say, onSent: onUndo, untilUndone };
      await putBack(() => this.#member(host)!, this.deps.members, edit, wait).catch((error) => {
        if (wait.signal.aborted) this.deps.steps.set(step, "interrupted");
        throw error;
      });
      heartbeat.progress(host, "previous configuration restored", true);
    }
    if (editState === "running" || !hasFailed) this.deps.steps.set(step, "undone");
    return undefined;
  }

  /** Returns the result of a run that leaves changes, with the commands that undo them. */
  async stopped(summary: string, cause: string): Promise<RunResult> {
    const done = this.deps.steps.started.filter((step) => this.deps.steps.get(step) === "done")
      .toReversed();
    const commands = await undoCommands(done, this.deps.members(), this.deps.options.flags);
    await this.deps.gate.findBroken();
    const left = await this.deps.manifests.list();
    commands.push(...left.commands);
    return this.result("stopped", summary, [cause, ...left.lines].join("\n"), commands);
  }

  restoreCommand(change: KeptChange): string[] {
    return restoreCommand(change, this.deps.members(), this.deps.options.flags);
  }

  result(
    end: RunResult["end"],
    summary: string,
    cause: string,
    commands: readonly string[] = [],
  ): RunResult {
    const { steps, gate } = this.deps;
    return { end, summary, cause, steps: steps.results, commands, broken: gate.broken };
  }

  #member(host: string): Member | undefined {
    return this.deps.members().find(({ name }) => name === host);
  }
}
