/**
 * Keeps a run from spreading a bad change of an earlier run, which was killed before its undo. A
 * run has no memory, so this reads the history of the nodes. It has no side effects.
 */
import { type Explanation, isSerious } from "$lib/diagnosis/mod.ts";
import { canCause, problemType } from "$lib/problems/mod.ts";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";
import { lossText } from "$lib/rollout/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { hasUnavailableReplicas } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { isPlacement, probesOfFields } from "./change.ts";
import type { Step } from "./step.ts";

/** The last change that a node has kept. */
export interface KeptChange {
  readonly host: string;
  readonly fields: readonly string[];
  readonly ageSeconds: number;
  /** The number of the configuration before it in the history, if the node still has that. */
  readonly previous: number | undefined;
}

/** The fields that a run is going to change, by host. */
export type Intent = ReadonlyMap<string, readonly string[]>;

/** @param history the oldest change first */
export function lastKept(
  host: string,
  history: readonly ConfigChangeSpec[],
  nowMs: number,
): KeptChange | undefined {
  const [last, previous] = history.filter(({ state }) => state === "kept").toReversed();
  if (last?.time === undefined) return undefined;
  const ageSeconds = (nowMs - Date.parse(last.time)) / 1_000;
  return { host, fields: last.fields, ageSeconds, previous: previous?.number };
}

/** A run without steps still checks the changes of the last 15 minutes. */
export const RECENT_SECONDS = 15 * 60;

/**
 * Returns the changes that an earlier run of the same command may have made: those that this run is
 * going to give to other nodes. A node that gets other values for these fields is being repaired.
 * If the run has nothing left to do, all recent changes count.
 */
export function earlierChanges(kept: readonly KeptChange[], intent: Intent): KeptChange[] {
  const planned = new Set([...intent.values()].flat());
  if (planned.size === 0) return kept.filter(({ ageSeconds }) => ageSeconds < RECENT_SECONDS);
  return kept.filter(({ host, fields }) =>
    fields.some((field) => planned.has(field)) &&
    !fields.some((field) => intent.get(host)?.includes(field))
  );
}

/** Clocks differ, and the age of a problem has whole seconds. */
const SLACK_SECONDS = 10;

/** Returns the changes that can have caused a problem, which must have begun after them. */
export function suspectsOf(problem: Explanation, changes: readonly KeptChange[]): KeptChange[] {
  const { code, ageSeconds = Infinity } = problem;
  const { isProbed, isSeenIntermittently, probes } = problemType(code);
  if (isSeenIntermittently) return [];
  const suspects = changes.filter(({ host, fields }) => {
    if (isProbed) return probesOfFields(fields).some((name) => probes.includes(name));
    return problem.nodes.includes(host) && fields.some((field) => canCause(field, code));
  });
  const isLater = suspects.some((one) => ageSeconds <= one.ageSeconds + SLACK_SECONDS);
  return isLater ? suspects : [];
}

/** The nodes that a rollout removes. What fails on them says nothing about an earlier change. */
export interface Removal {
  readonly hosts: readonly string[];
  /** Their names in Kubernetes. */
  readonly nodes: readonly string[];
  /** Whether one of them is down, so that its pods may be waiting for another node. */
  readonly hasFailedNode: boolean;
}

export function removalOf(
  steps: readonly Pick<Step, "host" | "action">[],
  states: readonly NodeState[],
): Removal {
  const removals = steps.filter(({ action }) => action === "remove" || action === "evict");
  const hosts = removals.map(({ host }) => host);
  const nodes = hosts.map((host) => states.find(({ name }) => name === host)?.listed?.name ?? host);
  return { hosts, nodes, hasFailedNode: removals.some(({ action }) => action === "evict") };
}

function withoutRemovedPods(workload: Workload, { nodes, hasFailedNode }: Removal): Workload {
  const failing = workload.failing.filter(({ name, node }) => {
    const isUnscheduled = name !== "" && node === "";
    return isUnscheduled ? !hasFailedNode : !nodes.includes(node);
  });
  return { ...workload, failing };
}

/** Returns the changes after which a workload has lost pods, unless it fails by itself. */
function suspectsOfLoss(workload: Workload, changes: readonly KeptChange[]): KeptChange[] {
  if (!hasUnavailableReplicas(workload) || workload.updating) return [];
  const suspects = changes.filter(({ fields }) =>
    fields.some(isPlacement) || probesOfFields(fields).length > 0
  );
  const firstSeconds = Math.max(0, ...suspects.map(({ ageSeconds }) => ageSeconds));
  // A pod that keeps exiting always seems to have failed only just now. It counts only if another
  // pod shows that the workload can work.
  const isLater = workload.ageSeconds > firstSeconds &&
    workload.failing.some(({ ageSeconds, restarts, starting }) =>
      !starting && ageSeconds <= firstSeconds && (restarts === 0 || workload.ready > 0)
    );
  return isLater ? suspects : [];
}

export interface EarlierRegression {
  readonly text: string;
  /** False while the problem may end by itself. */
  readonly isConfirmed: boolean;
  readonly suspects: readonly KeptChange[];
}

/** Returns the first problem or failing workload that `changes` can have caused. */
export function regressionFromEarlierRun(
  changes: readonly KeptChange[],
  problems: readonly Explanation[],
  workloads: readonly Workload[],
  removal: Removal,
): EarlierRegression | undefined {
  const isOnlyOnRemoved = ({ nodes }: Explanation) =>
    nodes.length > 0 && nodes.every((host) => removal.hosts.includes(host));
  const found = [
    ...problems.filter((problem) => !isOnlyOnRemoved(problem)).map((problem) => ({
      text: `${problem.nodes.join(", ")}: ${problem.summary} [${problem.code}]`,
      isConfirmed: isSerious(problem),
      suspects: suspectsOf(problem, changes),
    })),
    ...workloads.map((workload) => withoutRemovedPods(workload, removal)).map((workload) => ({
      text: lossText({ workload, needed: workload.wanted }),
      isConfirmed: true,
      suspects: suspectsOfLoss(workload, changes),
    })),
  ];
  return found.find(({ suspects }) => suspects.length > 0);
}
