/** Takes over flannel, kube-proxy and CoreDNS from Talos, as one step of a rollout. */
import { pollUntil, retry } from "$lib/clock/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { newProblems } from "$lib/rollout/state.ts";
import { problemText } from "$lib/rollout/symptoms.ts";
import { formatDuration, logChanges, printable } from "$lib/text/mod.ts";
import {
  type TakeOver,
  TakeOverRequest_Phase as Phase,
  type TalosAddons,
} from "$proto/cluster/cluster_pb.ts";
import { failureOf } from "../client/errors.ts";
import { refusalText } from "../nodes/machine_configs.ts";
import { type WaitOptions, waitUntil } from "../nodes/upgrade_wait.ts";
import type { ClusterCalls } from "./cluster.ts";
import type { RunResult } from "./result.ts";
import type { Rollout } from "./rollout.ts";
import { POLL_MS, readStates } from "./state.ts";
import type { Step } from "./step.ts";

/** What the output calls the step, where other steps have a host name. */
export const TAKEOVER_HOST = "add-ons";
export const TAKEOVER_ACTION = "take-over";
const TAKEOVER_EFFECTS: readonly string[] = [
  "restarts the add-ons' pods one node at a time, and keeps any edits made with kubectl",
  "saves the original Talos objects first, and restores them if the cluster stops working",
];

/** How long a rolling update may make no progress, with and without a failing pod. */
const STALL_MS = { failing: 90_000, starting: 10 * 60_000 } as const;
/** How long the problems that an interrupted takeover may have caused get to clear. */
const RECOVERY_MS = 90_000;
/** The pause between two looks at the pods. Each one is an entry in the audit log. */
const ADVANCE_MS = 5_000;
const ATTEMPTS = 5;

export type PendingTakeover = Pick<TalosAddons, "names" | "interrupted" | "changes">;

/** Returns the lines that a plan or a dry run shows for the takeover. */
export function takeoverEffects({ changes }: PendingTakeover): string[] {
  return [...changes.map((line) => printable(line)), ...TAKEOVER_EFFECTS];
}

export function takeoverSummary({ names, interrupted }: PendingTakeover): string {
  const addons = printable(names.join(", "));
  return interrupted
    ? `finish the interrupted takeover of ${addons} from Talos`
    : `take over ${addons} from Talos`;
}

/**
 * Returns undefined if there is nothing to take over, or if a Talos control plane remains.
 *
 * @throws {Error} if no control plane can tell
 */
export async function possibleTakeover(
  cluster: ClusterCalls,
): Promise<PendingTakeover | undefined> {
  const status = await cluster.talosAddons().catch((error) => {
    // Talos doesn't have the method.
    if (failureOf("", error).status !== "Unimplemented") throw error;
  });
  return status && status.names.length > 0 && status.obstacle === "" ? status : undefined;
}

/** @throws {Error} if the nodes would refuse a new kube-proxy halfway through an upgrade */
export async function refuseBeforeTakeover(cluster: ClusterCalls): Promise<void> {
  // A downgrade may be the repair for an API server that is down.
  const takeover = await possibleTakeover(cluster).catch(() => undefined);
  if (!takeover?.names.includes("kube-proxy")) return;
  throw new Error(
    "Cannot change the Kubernetes version: kube-proxy is still managed by Talos; " +
      'run "talosctl takeover" first',
  );
}

/** When each state of the rolling updates was first seen, and first seen with a failing pod. */
export class StallWatch {
  readonly #seenMs = new Map<string, number>();

  /** Returns why the takeover has failed, or undefined while it may still succeed. */
  fault(
    { waiting, failure }: Pick<TakeOver, "waiting" | "failure">,
    nowMs: number,
  ): string | undefined {
    const key = JSON.stringify([waiting, failure !== ""]);
    const sinceMs = this.#seenMs.get(key) ?? nowMs;
    this.#seenMs.set(key, sinceMs);
    if (failure !== "") return nowMs - sinceMs >= STALL_MS.failing ? failure : undefined;
    if (nowMs - sinceMs < STALL_MS.starting) return undefined;
    return `no progress for ${formatDuration(STALL_MS.starting)}: ${waiting}`;
  }
}

/** Returns why the add-ons' pods were not all replaced, or undefined once they are. */
async function awaitPods(rollout: Rollout, say: WaitOptions["say"]): Promise<string | undefined> {
  const { timeoutMs, signal } = rollout.wait;
  const watch = new StallWatch();
  const report = logChanges(say);
  let fault: string | undefined;
  let waiting = "";
  const hasEnded = async () => {
    const progress = await rollout.cluster.takeOver(Phase.ADVANCE)
      .catch((error) => ({ waiting: `cannot read the pods: ${refusalText(error)}`, failure: "" }));
    signal.throwIfAborted();
    ({ waiting } = progress);
    if (waiting === "") return true;
    report(`waiting: ${printable(progress.failure || waiting)}`);
    fault = watch.fault(progress, performance.now());
    return fault !== undefined;
  };
  const isInTime = await pollUntil(hasEnded, { pauseMs: ADVANCE_MS, limitMs: timeoutMs, signal });
  return isInTime ? fault : `did not finish within ${formatDuration(timeoutMs)}: ${waiting}`;
}

/** This run's baseline already includes any harm from the interrupted one, so it can't show it. */
async function requireWorkingPods(rollout: Rollout, say: WaitOptions["say"]): Promise<void> {
  const members = rollout.members();
  const probed = members.filter(({ isControlPlane }) => isControlPlane).map(({ name }) => name);
  await waitUntil("the add-ons to be healthy", async () => {
    const { causes } = newProblems([], await readStates(members, probed));
    const problem = causes.find(({ code }) => {
      const { area, isMinor } = problemType(code);
      return (area === "pods" || area === "addon") && !isMinor;
    });
    return problem && problemText(problem);
  }, { ...rollout.wait, timeoutMs: Math.min(rollout.wait.timeoutMs, RECOVERY_MS), say });
}

/** Repeats a phase, because the control planes may be busy with the restarts. */
function persist(rollout: Rollout, phase: Phase): Promise<TakeOver> {
  const { signal } = rollout.wait;
  return retry(() => rollout.cluster.takeOver(phase), {
    times: ATTEMPTS,
    pauseMs: POLL_MS,
    signal,
  });
}

/** Returns the step. The caller must pass the result of its run to `finishTakeover()`. */
export function takeoverStep(rollout: Rollout, pending: PendingTakeover): Step {
  return {
    kind: "takeover",
    host: TAKEOVER_HOST,
    action: TAKEOVER_ACTION,
    async run(say) {
      say(takeoverSummary(pending));
      const { kept } = await rollout.cluster.takeOver(Phase.APPLY);
      for (const line of kept) rollout.heartbeat.note(`${TAKEOVER_HOST}: ${printable(line)}`);
      const fault = await awaitPods(rollout, say);
      if (fault !== undefined) throw new Error(printable(fault));
      // A later step, such as an upgrade, could make it too late to undo this one.
      rollout.heartbeat.update(TAKEOVER_HOST, "checking the cluster");
      await rollout.verifyAll();
      if (pending.interrupted) await requireWorkingPods(rollout, say);
    },
    async undo(say) {
      await persist(rollout, Phase.RESTORE);
      // The check at the end of the undo decides whether the cluster works as before.
      const fault = await awaitPods(rollout, say);
      if (fault !== undefined) rollout.heartbeat.note(`warning: ${printable(fault)}`);
      await persist(rollout, Phase.FINISH);
    },
  };
}

/** Discards the saved objects if a run has kept its takeover. */
export async function finishTakeover(rollout: Rollout, { steps }: RunResult): Promise<void> {
  if (!steps.some(({ action, state }) => action === TAKEOVER_ACTION && state === "done")) return;
  await persist(rollout, Phase.FINISH).catch((error) => {
    rollout.wait.signal.throwIfAborted();
    const reason = refusalText(error);
    rollout.heartbeat.note(`warning: run the command again to finish the takeover: ${reason}`);
  });
}
