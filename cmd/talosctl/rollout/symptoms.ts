/**
 * The decisions of a rollout after a step: what has become worse since the start of the run, how
 * long that may last, and whether the run is to blame. It has no side effects.
 */
import type { Explanation } from "$lib/diagnosis/diagnose.ts";
import { problemType } from "$lib/problems/mod.ts";
import { lossText, lostWorkloads, type RequiredWorkload } from "$lib/rollout/mod.ts";
import { exemptHint, workloadId } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { diagnosisLines } from "../output/diagnosis.ts";
import { hostOfNode, newProblems, type NodeState, unmet } from "./state.ts";

/** The cluster before the first step. */
export interface Baseline {
  readonly states: readonly NodeState[];
  /** Empty if the run does not check workloads. */
  readonly workloads: readonly RequiredWorkload[];
}

/** The cluster at one moment of a run. */
export interface Observation {
  readonly states: readonly NodeState[];
  readonly workloads: readonly Workload[];
  /** Why the workloads could not be read. */
  readonly workloadsFault?: string | undefined;
}

export interface CheckScope {
  /** The hosts that have to meet all conditions that they met before the run. */
  readonly hosts: readonly string[];
  /** Whether these hosts are new. They have to meet all conditions, and may need long for that. */
  readonly isNew?: boolean;
  /** Whether pods had to move or to restart, so that they fail until others have started. */
  readonly isDisruptive: boolean;
}

/** Something that worked before the run, and does not work now. */
export interface Symptom {
  /** Identifies the symptom across checks. */
  readonly key: string;
  readonly text: string;
  /** The explanation, for the error message. */
  readonly details: readonly string[];
  /** How long it may last. Infinity leaves it to the time limit of the step. */
  readonly patienceMs: number;
}

const PATIENCE_MS = {
  /** Some problems are brief: pods of other nodes exit once when etcd elects a leader. */
  problem: 90_000,
  failingPod: 60_000,
  /** A pod may have to pull its image, to get its volume from another node, or to replay a log. */
  startingPod: 10 * 60_000,
} as const;

function skipHint(namespace?: string): string {
  return `If that is intended, add --skip-workload-check; ${exemptHint(namespace)}.`;
}

/** Returns the symptoms, the most basic first. */
export function findSymptoms(before: Baseline, now: Observation, scope: CheckScope): Symptom[] {
  const diagnosis = newProblems(before.states, now.states);
  const problems = diagnosis.causes.map((cause) => ({
    key: `${cause.code} ${cause.subject} ${cause.confirmed}`,
    text: problemText(cause),
    details: diagnosisLines({ ...diagnosis, causes: [cause] }),
    patienceMs: cause.confirmed && !scope.isNew ? PATIENCE_MS.problem : Infinity,
  }));
  return [
    ...conditionSymptoms(before, now, scope),
    ...problems,
    ...podSymptoms(before, now, scope),
  ];
}

function problemText({ nodes, summary, code, confirmed, causeKnown }: Explanation): string {
  const hosts = nodes.join(", ");
  // Each start of a node has such problems for a while.
  return confirmed || causeKnown ? `${hosts}: ${summary} [${code}]` : `${hosts} is starting`;
}

function conditionSymptoms(before: Baseline, now: Observation, scope: CheckScope): Symptom[] {
  return now.states.filter(({ name }) => scope.hosts.includes(name)).flatMap((state) => {
    const was = scope.isNew ? undefined : before.states.find(({ name }) => name === state.name);
    // A node that this run has added was checked in its own step.
    const awaited = was || scope.isNew ? unmet(state, was) : undefined;
    if (awaited === undefined) return [];
    const text = `${state.name}: ${awaited}`;
    return [{ key: text, text, details: [], patienceMs: Infinity }];
  });
}

function podSymptoms(before: Baseline, now: Observation, { isDisruptive }: CheckScope): Symptom[] {
  if (before.workloads.length === 0) return [];
  if (now.workloadsFault !== undefined) {
    const patienceMs = isDisruptive ? PATIENCE_MS.startingPod : PATIENCE_MS.problem;
    const text = "Kubernetes does not list the workloads";
    return [{ key: "workloads", text, details: [now.workloadsFault, skipHint()], patienceMs }];
  }
  return lostWorkloads(before.workloads, now.workloads).map((loss) => {
    const { workload, needed } = loss;
    const isStarting = workload.ready < needed &&
      workload.failing.every(({ starting }) => starting);
    return {
      key: `${workloadId(workload)} ${isStarting}`,
      text: lossText(loss, (node) => hostOfNode(node, now.states)),
      details: [skipHint(workload.namespace)],
      patienceMs: isStarting || isDisruptive ? PATIENCE_MS.startingPod : PATIENCE_MS.failingPod,
    };
  });
}

/** Since when each symptom has been seen without a break, by its key. */
export type SymptomTimes = ReadonlyMap<string, number>;

/** Returns the times after a check, and the first symptom that has outlasted its patience. */
export function track(
  known: SymptomTimes,
  symptoms: readonly Symptom[],
  nowMs: number,
): { readonly times: SymptomTimes; readonly overdue: Symptom | undefined } {
  const times = new Map(symptoms.map(({ key }) => [key, known.get(key) ?? nowMs]));
  const overdue = symptoms.find(({ key, patienceMs }) => nowMs - times.get(key)! >= patienceMs);
  return { times, overdue };
}

/**
 * Returns a new problem that the run has not caused, or undefined. With such a problem, a failure
 * does not prove that the change is bad, so the run must not undo it.
 *
 * @param touched the hosts that the run has changed
 */
export function foreignProblem(
  before: readonly NodeState[],
  now: readonly NodeState[],
  touched: readonly string[],
): Explanation | undefined {
  return newProblems(before, now).causes.find(({ code, nodes, confirmed }) => {
    // A node that is off cannot be put back either, whether the run has changed it or not.
    if (code === "node.unreachable") return true;
    const isOnTouchedHost = nodes.some((host) => touched.includes(host));
    return confirmed && problemType(code).isNodeLocal && !isOnTouchedHost;
  });
}

/** A probe of a pod needs this long at most to fail, as far as a run waits for it. */
const MAX_PROBE_MS = 35_000;
/** Kubernetes needs this long to count a pod as not ready, or to evict it after a taint. */
export const REPORT_MS = 5_000;

/** Returns how long after a change the probes of the user's pods can still begin to fail. */
export function probeDelayMs(workloads: readonly Workload[], addOns: readonly string[]): number {
  const ofUser = workloads.filter(({ namespace, name, ready }) =>
    ready > 0 && !(namespace === "kube-system" && addOns.includes(name))
  );
  const slowestMs = 1_000 * ofUser.reduce((most, one) => Math.max(most, one.probeSeconds), 0);
  return Math.min(slowestMs + REPORT_MS, MAX_PROBE_MS);
}
