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
  podFailure,
  quotable,
  quoteOutput,
  readySinceMs,
  repeatsItself,
  restartCount,
  selectorText,
  TYPES,
} from "$lib/kube/mod.ts";
import { type FailingPod, FailingPodSchema, type Workload } from "$proto/cluster/cluster_pb.ts";
import type { Evidence } from "./evidence.ts";
import { secondsSince, workloadId, type WorkloadObject } from "./workload.ts";

/** How many pods of a workload get reasons. */
const MAX_PODS = 10;
/** A longer selector may not fit into a URL. */
const MAX_SELECTOR_LENGTH = 2_048;

/** What `explain()` needs of a workload. It is small, because it is kept for many of them. */
export interface Unavailable extends Pick<Workload, "kind" | "namespace" | "name"> {
  readonly uid: string | undefined;
  /** Selects at least its pods. */
  readonly labelSelector: string;
  /** Why its controller cannot create a pod. */
  readonly refusal: Condition | undefined;
}

export function toUnavailable({ kind, metadata, spec, status }: WorkloadObject): Unavailable {
  return {
    kind,
    namespace: metadata.namespace,
    name: metadata.name,
    uid: metadata.uid,
    labelSelector: shortSelector(spec.selector),
    refusal: status?.conditions?.find(({ type }) => type === "ReplicaFailure"),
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

/** Returns where the pods of a workload fail and why, and where they work. */
export async function explain(
  workload: Unavailable,
  evidence: Evidence,
  nowMs: number,
): Promise<Pick<Workload, "failing" | "readyNodes">> {
  const { kube, call } = evidence;
  const { namespace, labelSelector } = workload;
  const select = { namespace, labelSelector };
  const readyNodes = new Set<string>();
  const failing: FailingPod[] = [];
  for await (const pod of eachObject<Pod>(kube, TYPES.pods, select, call)) {
    if (ownerOf(pod) !== workloadId(workload) || isOver(pod)) continue;
    evidence.skipped.addIfOversized(namespace, `Pod ${namespace}/${pod.metadata.name}`, pod);
    if (readySinceMs(pod) !== undefined) readyNodes.add(pod.spec?.nodeName ?? "");
    else if (failing.length < MAX_PODS) failing.push(await explainPod(pod, evidence, nowMs));
  }
  const refusal = await explainMissingPod(workload, evidence, nowMs, failing.length > 0);
  return { failing: [...refusal, ...failing], readyNodes: [...readyNodes].slice(0, MAX_PODS) };
}

async function explainPod(pod: Pod, evidence: Evidence, nowMs: number): Promise<FailingPod> {
  const { name, namespace = "", uid = "", creationTimestamp = "" } = pod.metadata;
  const { stage, reason, isStarting, log } = podFailure(pod);
  const isVague = stage === "readiness";
  const restarts = restartCount(pod);
  const unreadyMs = Date.parse(conditionOf(pod, "Ready")?.lastTransitionTime ?? creationTimestamp);
  // A container that the kubelet has killed exits with a signal, and only a warning says why.
  const warning = isVague || restarts > 0 ? await evidence.warning(namespace, uid) : undefined;
  const isCurrent = warning !== undefined && warning.atMs >= unreadyMs - EARLIER_MS;
  // The output of a running container is quoted only for the system and for init containers.
  // That of others can be the record of their requests.
  const isInitializing = pod.status?.phase === "Pending";
  const isQuotable = !isVague || isInitializing || namespace === "kube-system";
  const lines = log && isQuotable ? await evidence.output(pod, log) : [];
  const output = quoteOutput(lines);
  const parts = [
    output ? `${reason}: ${output}` : reason,
    ...isCurrent ? [warning.message] : [],
    ...pod.spec?.nodeName ? [] : await claimWarnings(pod, evidence),
  ];
  const quote = quotable(parts.slice(isVague && isCurrent && !output ? 1 : 0).join("; "));
  const called = await evidence.services.explain(pod, quote);
  return create(FailingPodSchema, {
    name,
    node: pod.spec?.nodeName ?? "",
    reason: called ? `${quote}; ${quotable(called.text)}` : quote,
    service: called?.service ?? "",
    ageSeconds: secondsSince(unreadyMs, nowMs),
    // Probes often fail while a program starts.
    starting: isStarting && (!isCurrent || warning.reason === "Unhealthy"),
    retrying: isInitializing && repeatsItself(lines),
    restarts,
  });
}

/** The scheduler says only that a claim is not bound. The claim's own warning says why. */
async function claimWarnings({ metadata, spec }: Pod, evidence: Evidence): Promise<string[]> {
  const messages: string[] = [];
  for (const { persistentVolumeClaim: claim } of spec?.volumes ?? []) {
    if (!claim) continue;
    const key = `PersistentVolumeClaim/${claim.claimName}`;
    const warning = await evidence.warning(metadata.namespace ?? "", key);
    if (warning) messages.push(`claim ${claim.claimName}: ${warning.message}`);
  }
  return messages;
}

/** A probe fails several times before its pod is not ready, so its warning can be this old. */
const EARLIER_MS = 60_000;

/** Returns why a workload has fewer pods than specified, unless its failing pods explain that. */
async function explainMissingPod(
  { namespace, name, uid, refusal }: Unavailable,
  evidence: Evidence,
  nowMs: number,
  hasFailing: boolean,
): Promise<FailingPod[]> {
  if (!refusal && hasFailing) return [];
  let warning = refusal ? undefined : await evidence.warning(namespace, uid);
  // A DaemonSet deletes a pod that the kubelet has refused. Only the pod's warning has the reason.
  if (warning?.reason === "FailedDaemonPod") {
    warning = await evidence.warning(namespace, `${name}-`) ?? warning;
  }
  const reason = refusal?.message ?? warning?.message;
  const sinceMs = refusal ? Date.parse(refusal.lastTransitionTime ?? "") : warning?.firstMs;
  return [create(FailingPodSchema, {
    reason: quotable(reason ?? "a pod is missing, and Kubernetes gives no reason"),
    ageSeconds: secondsSince(sinceMs ?? nowMs, nowMs),
    starting: reason === undefined,
  })];
}
