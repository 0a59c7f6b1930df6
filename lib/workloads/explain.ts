/** Quotes why the pods of a workload are not ready. */
import { create } from "@bufbuild/protobuf";
import {
  type Condition,
  conditionOf,
  eachObject,
  isOver,
  type LabelSelector,
  ownerOf,
  type Pod,
  quotable,
  readySinceMs,
  recurringFailure,
  selectorText,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import {
  type FailingPod,
  FailingPodSchema,
  type Workload,
  Workload_History as History,
} from "$proto/cluster/cluster_pb.ts";
import type { Evidence } from "./evidence.ts";
import { explainPod, POD_FIELDS, terminatingReason } from "./explain_pod.ts";
import {
  crashLoop,
  failureStartMs,
  type PodPast,
  podPast,
  workloadHistory,
  type WorkloadTimes,
  workloadTimes,
} from "./history.ts";
import { type PodTraits, podTraits } from "./selection.ts";
import { TRUNCATED } from "./skipped.ts";
import { secondsSince, type WorkloadObject } from "./workload.ts";

/** How many pods of a workload get reasons. */
export const MAX_PODS = 10;
/** A longer selector may not fit into a URL. */
const MAX_SELECTOR_LENGTH = 2_048;

/** What `explain()` needs of a workload. It is small, because it is kept for many of them. */
export interface Unavailable extends Pick<Workload, "kind" | "namespace" | "name"> {
  readonly uid: string | undefined;
  /** A label selector that matches at least its pods, or the pods if they were already read. */
  readonly source: string | readonly Pod[];
  /** Why its controller cannot create a pod. */
  readonly refusal: Condition | undefined;
  readonly times: WorkloadTimes;
  readonly pods: PodTraits;
}

export function toUnavailable(object: WorkloadObject): Unavailable {
  const { kind, metadata, spec, status } = object;
  return {
    kind,
    namespace: metadata.namespace,
    name: metadata.name,
    uid: metadata.uid,
    source: shortSelector(spec.selector),
    refusal: status?.conditions?.find(({ type }) => type === "ReplicaFailure"),
    times: workloadTimes(object),
    pods: podTraits(metadata.namespace, spec.template),
  };
}

/**
 * Returns the labels of a selector if they are short. Its expressions can have any length, and are
 * not needed: the owner of a pod decides whether it belongs to the workload.
 */
function shortSelector({ matchLabels = {} }: LabelSelector = {}): string {
  const text = selectorText({ matchLabels });
  return text.length <= MAX_SELECTOR_LENGTH ? text : "";
}

type Explained = Pick<
  Workload,
  "failing" | "readyNodes" | "history" | "failingSeconds" | "downSeconds"
>;

export interface ExplainOptions {
  /** Whether a pod that is only between two failures counts as failing. */
  readonly withRecurring?: boolean;
  /** Adds what a failure depends on. It gets no pod if the pod could not be created. */
  readonly follow?: (failure: FailingPod, pod?: Pod) => Promise<FailingPod>;
}

/** Returns where the pods of a workload fail, why and since when, and where they work. */
export async function explain(
  workload: Unavailable,
  summary: Workload,
  evidence: Evidence,
  nowMs: number,
  { withRecurring, follow = (failure) => Promise.resolve(failure) }: ExplainOptions = {},
): Promise<Explained> {
  const { namespace, source, times } = workload;
  const readyNodes = new Set<string>();
  const failing: FailingPod[] = [];
  const pasts: PodPast[] = [];
  let lastReadyMs = 0;
  let readyFailing = 0;
  let held: Pod | undefined;
  const isListed = typeof source === "string";
  for await (const pod of isListed ? listPods(workload, source, evidence) : source) {
    const recurring = withRecurring ? recurringFailure(pod, nowMs) : undefined;
    const isReady = readySinceMs(pod) !== undefined;
    const isLooping = (!isReady || recurring) && crashLoop(pod) !== undefined;
    if (!isLooping) lastReadyMs = Math.max(lastReadyMs, lastReadyTime(pod, nowMs));
    if (isHeldByFinalizer(pod, nowMs)) held ??= pod;
    if (isListed && isOver(pod) && !recurring) continue;
    if (pod.isTruncated) {
      evidence.skipped.add(namespace, `Pod ${namespace}/${pod.metadata.name}`, TRUNCATED);
    }
    if (isReady && recurring) readyFailing++;
    if (isReady && !recurring) {
      if (readyNodes.size < MAX_PODS) readyNodes.add(pod.spec?.nodeName ?? "");
    } else if (failing.length < MAX_PODS) {
      failing.push(await follow(await explainPod(pod, evidence, nowMs, recurring), pod));
      const warnings = isLooping ? await evidence.warnings(namespace, pod.metadata.uid) : [];
      pasts.push(podPast(pod, warnings.find(({ reason }) => reason === "BackOff")?.firstMs));
    }
  }
  // A StatefulSet cannot replace a pod as long as one with that name exists.
  if (held && workload.kind === "StatefulSet") {
    failing.push(explainHeldPod(held, nowMs));
    pasts.push({ ...podPast(held), hasWorked: true });
  }
  const missing = await explainMissingPod(workload, evidence, nowMs, failing.length > 0);
  for (const { ageSeconds } of missing) {
    pasts.push({ failingMs: nowMs - ageSeconds * 1_000, hasWorked: false });
  }
  const history = workloadHistory(times, pasts, summary.updating);
  const hasWorkingPod = summary.ready > readyFailing;
  const isDown = summary.wanted > 0 && !hasWorkingPod && history !== History.NEVER_WORKED;
  const downMs = Math.max(lastReadyMs, ...pasts.map(({ failingMs }) => failingMs));
  return {
    failing: [...await Promise.all(missing.map((one) => follow(one))), ...failing],
    readyNodes: [...readyNodes],
    history,
    failingSeconds: secondsSince(failureStartMs(times, pasts), nowMs),
    downSeconds: isDown ? secondsSince(downMs, nowMs) : 0,
  };
}

async function* listPods(workload: Unavailable, labelSelector: string, { kube, call }: Evidence) {
  const select = { namespace: workload.namespace, labelSelector };
  const pods = eachObject<Pod>(kube, TYPES.pods, select, { ...call, fields: POD_FIELDS });
  for await (const pod of pods) {
    if (workloadId(ownerOf(pod)) === workloadId(workload)) yield pod;
  }
}

/** Even a pod that is being replaced shows that the workload has just had a ready one. */
function lastReadyTime(pod: Pod, nowMs: number): number {
  const ready = conditionOf(pod, "Ready");
  return ready?.status === "True" ? nowMs : Date.parse(ready?.lastTransitionTime ?? "") || 0;
}

/** Whether a deleted pod has had its time to stop, and a finalizer still keeps the object. */
export function isHeldByFinalizer({ metadata }: Pod, nowMs: number): boolean {
  const { deletionTimestamp = "", finalizers = [] } = metadata;
  return finalizers.length > 0 && Date.parse(deletionTimestamp) < nowMs;
}

function explainHeldPod({ metadata, spec }: Pod, nowMs: number): FailingPod {
  return create(FailingPodSchema, {
    name: metadata.name,
    node: spec?.nodeName ?? "",
    reason: terminatingReason(metadata),
    ageSeconds: secondsSince(Date.parse(metadata.deletionTimestamp ?? ""), nowMs),
  });
}

/** Returns why a workload has fewer pods than specified, unless its failing pods explain that. */
async function explainMissingPod(
  { namespace, name, uid, refusal }: Unavailable,
  evidence: Evidence,
  nowMs: number,
  hasFailing: boolean,
): Promise<FailingPod[]> {
  if (!refusal && hasFailing) return [];
  let [warning] = refusal ? [] : await evidence.warnings(namespace, uid);
  // A DaemonSet deletes a pod that the kubelet has refused. Only the pod's warning has the reason.
  if (warning?.reason === "FailedDaemonPod") {
    const ofPods = await evidence.warnings(namespace, `${name}-`);
    warning = ofPods.find(({ reason }) => reason !== "BackOff") ?? warning;
  }
  const reason = refusal?.message ?? warning?.message;
  const sinceMs = refusal ? Date.parse(refusal.lastTransitionTime ?? "") : warning?.firstMs;
  return [create(FailingPodSchema, {
    reason: quotable(reason ?? "a pod is missing, and Kubernetes gives no reason"),
    ageSeconds: secondsSince(sinceMs ?? nowMs, nowMs),
    fromCondition: refusal?.message !== undefined,
    starting: reason === undefined,
    vague: reason === undefined,
  })];
}
