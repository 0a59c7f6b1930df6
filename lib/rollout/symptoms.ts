/** Finds what has gotten worse since a rollout started, and how long to tolerate it. */
import type { Diagnosis, Explanation } from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { printable } from "$lib/text/mod.ts";
import { exemptableNamespace, skippedText, workloadId } from "$lib/workloads/mod.ts";
import type { SkippedObject, Workload } from "$proto/cluster/cluster_pb.ts";
import { lossText, lostWorkloads, type RequiredWorkload, type WorkloadLoss } from "./gate.ts";
import { hasLastingError, isLastingRefusal } from "./lasting_errors.ts";
import { hostOfNode, newProblems, type NodeState, unmet } from "./state.ts";

/** The cluster before the first step. */
export interface Baseline {
  readonly states: readonly NodeState[];
  /** Empty if the rollout doesn't check workloads. */
  readonly workloads: readonly RequiredWorkload[];
}

/** A snapshot of the cluster during a rollout. */
export interface Observation {
  readonly states: readonly NodeState[];
  readonly workloads: readonly Workload[];
  /** The objects that are missing from `workloads`. */
  readonly skipped?: readonly SkippedObject[];
  /** Why the workloads could not be read. */
  readonly workloadsFault?: string | undefined;
}

export interface CheckScope {
  /** The hosts that must again meet every condition that they met before the rollout. */
  readonly hosts: readonly string[];
  /** Whether these hosts are new. If so, they must meet all conditions, which can take a while. */
  readonly isNew?: boolean;
  /** Whether pods were moved or restarted, so some may fail until their dependencies are back. */
  readonly isDisruptive: boolean;
}

interface SymptomBase {
  /** Identifies the symptom across checks. */
  readonly key: string;
  readonly text: string;
  /** How long it is tolerated. With Infinity, only the step's timeout applies. */
  readonly toleranceMs: number;
}

/** Something that worked before the rollout and doesn't now. */
export type Symptom = SymptomBase & SymptomSource;

/** The details needed to explain a symptom, and to tell the user how to skip its check. */
type SymptomSource =
  | { readonly kind: "condition" }
  | { readonly kind: "problem"; readonly diagnosis: Diagnosis }
  | {
    readonly kind: "workload";
    readonly id: string;
    readonly namespace: string;
    /** Why the API server would reject a new pod, or an empty string. */
    readonly refusal: string;
  }
  | {
    readonly kind: "workloadsUnknown";
    readonly fault: string;
    /** Set if only this namespace could not be read. */
    readonly namespace?: string | undefined;
  };

const TOLERANCE_MS = {
  /** Some problems are transient: pods on other nodes exit once when etcd elects a new leader. */
  problem: 90_000,
  failingPod: 60_000,
  /** A pod may need to pull its image, reattach a volume from another node, or replay a log. */
  startingPod: 10 * 60_000,
  /**
   * Only applies while nothing is starting, because another pod may still create a missing file.
   */
  lastingError: 60_000,
  /** The API server takes a moment to pick up a new manifest's labels and policies. */
  lastingRefusal: 10_000,
} as const;

/** Returns the symptoms in order: node conditions, then problems, then workloads. */
export function findSymptoms(before: Baseline, now: Observation, scope: CheckScope): Symptom[] {
  const diagnosis = newProblems(before.states, now.states.map(withoutIntermittent));
  const problems = diagnosis.causes.map((cause): Symptom => ({
    kind: "problem",
    key: `${cause.code} ${cause.subject} ${cause.confirmed}`,
    text: problemText(cause),
    diagnosis: { ...diagnosis, causes: [cause] },
    toleranceMs: cause.confirmed && !scope.isNew ? TOLERANCE_MS.problem : Infinity,
  }));
  const conditions = conditionSymptoms(before, now, scope);
  return [...conditions, ...problems, ...podSymptoms(before, now, scope, conditions.length > 0)];
}

/** Drops the problems that the baseline may have missed. Their effects then count by themselves. */
function withoutIntermittent(state: NodeState): NodeState {
  const { answer } = state;
  if (!answer) return state;
  const problems = answer.problems.filter(({ code }) => !problemType(code).isSeenIntermittently);
  return { ...state, answer: { ...answer, problems } };
}

export function problemText({ nodes, summary, code, confirmed, causeKnown }: Explanation): string {
  const hosts = nodes.join(", ");
  // Such problems are normal for a while whenever a node starts.
  return confirmed || causeKnown ? `${hosts}: ${summary} [${code}]` : `${hosts} is starting`;
}

function conditionSymptoms(before: Baseline, now: Observation, scope: CheckScope): Symptom[] {
  return now.states.filter(({ name }) => scope.hosts.includes(name)).flatMap((state) => {
    const was = scope.isNew ? undefined : before.states.find(({ name }) => name === state.name);
    // A node that this rollout added earlier was already checked in its own step.
    const awaited = was || scope.isNew ? unmet(state, was) : undefined;
    if (awaited === undefined) return [];
    const text = `${state.name}: ${printable(awaited)}`;
    return [{ kind: "condition", key: text, text, toleranceMs: Infinity }];
  });
}

function podSymptoms(
  before: Baseline,
  now: Observation,
  { isDisruptive }: CheckScope,
  isNodeStarting: boolean,
): Symptom[] {
  if (before.workloads.length === 0) return [];
  const toleranceMs = isDisruptive ? TOLERANCE_MS.startingPod : TOLERANCE_MS.problem;
  if (now.workloadsFault !== undefined) {
    const text = "cannot list the workloads in Kubernetes";
    return [{
      kind: "workloadsUnknown",
      key: "workloads",
      text,
      fault: now.workloadsFault,
      toleranceMs,
    }];
  }
  const losses = lostWorkloads(before.workloads, now.workloads);
  const isAnyStarting = isNodeStarting || losses.some(isStarting);
  const lost = losses.flatMap((loss) => {
    const id = workloadId(loss.workload);
    const mayBeSlow = isStarting(loss) || isDisruptive;
    const symptom: Symptom = {
      kind: "workload",
      key: `${id} ${isStarting(loss)}`,
      text: lossText(loss, (node) => hostOfNode(node, now.states)),
      id,
      namespace: loss.workload.namespace,
      refusal: loss.workload.refusal,
      toleranceMs: mayBeSlow ? TOLERANCE_MS.startingPod : TOLERANCE_MS.failingPod,
    };
    // The shorter tolerance gets its own key, so that a changing message doesn't reset the longer
    // one.
    const shorterMs = lastingToleranceMs(loss, isAnyStarting);
    if (shorterMs === undefined) return [symptom];
    return [symptom, { ...symptom, key: `${id} ${shorterMs}`, toleranceMs: shorterMs }];
  });
  return [...lost, ...unreadSymptoms(before, now, toleranceMs)];
}

/**
 * A required workload that is missing from the list counts as deleted, so an incomplete list must
 * not pass. A namespace without required workloads doesn't matter.
 */
function unreadSymptoms(before: Baseline, now: Observation, toleranceMs: number): Symptom[] {
  const unread = now.skipped?.find(({ incomplete, namespace }) =>
    incomplete &&
    (namespace === "" || before.workloads.some(({ id }) => id.includes(` ${namespace}/`)))
  );
  if (!unread) return [];
  return [{
    kind: "workloadsUnknown",
    key: "workloads",
    text: "some workloads cannot be checked",
    fault: skippedText(unread),
    namespace: exemptableNamespace(unread),
    toleranceMs,
  }];
}

function isStarting({ workload, needed }: WorkloadLoss): boolean {
  return workload.ready < needed && workload.failing.every(({ starting }) => starting);
}

/** Returns the tolerance for a loss that won't resolve on its own, or undefined if it might. */
function lastingToleranceMs(loss: WorkloadLoss, isAnyStarting: boolean): number | undefined {
  const { ready, failing, refusal } = loss.workload;
  if (loss.isRefused && isLastingRefusal(refusal)) return TOLERANCE_MS.lastingRefusal;
  const isStuck = ready < loss.needed && failing.every(hasLastingError);
  return isStuck && !isAnyStarting ? TOLERANCE_MS.lastingError : undefined;
}
