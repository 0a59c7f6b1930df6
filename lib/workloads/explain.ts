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
  podFields,
  quotable,
  quoteOutput,
  readySinceMs,
  repeatsItself,
  restartCount,
  selectorText,
  TYPES,
} from "$lib/kube/mod.ts";
import {
  type FailingPod,
  FailingPodSchema,
  type Workload,
  Workload_History as History,
} from "$proto/cluster/cluster_pb.ts";
import type { Evidence } from "./evidence.ts";
import {
  failureStartMs,
  type PodPast,
  podPast,
  workloadHistory,
  type WorkloadTimes,
  workloadTimes,
} from "./history.ts";
import { exceedsBaseline } from "./pod_security.ts";
import { type PodTraits, references } from "./selection.ts";
import { TRUNCATED } from "./skipped.ts";
import { secondsSince, workloadId, type WorkloadObject } from "./workload.ts";

/** How many pods of a workload get reasons. */
const MAX_PODS = 10;
const MAX_LABELS = 32;
/** A longer selector may not fit into a URL. */
const MAX_SELECTOR_LENGTH = 2_048;

const POD_FIELDS = podFields(
  { hostNetwork: true, dnsPolicy: true, volumes: { persistentVolumeClaim: { claimName: true } } },
  { labels: true, finalizers: true },
);

/** What `explain()` needs of a workload. It is small, because it is kept for many of them. */
export interface Unavailable extends Pick<Workload, "kind" | "namespace" | "name"> {
  readonly uid: string | undefined;
  /** Selects at least its pods. */
  readonly labelSelector: string;
  /** Why its controller cannot create a pod. */
  readonly refusal: Condition | undefined;
  readonly times: WorkloadTimes;
  readonly pods: PodTraits;
  readonly exceedsBaseline: boolean;
}

export function toUnavailable(object: WorkloadObject): Unavailable {
  const { kind, metadata, spec, status } = object;
  return {
    kind,
    namespace: metadata.namespace,
    name: metadata.name,
    uid: metadata.uid,
    labelSelector: shortSelector(spec.selector),
    refusal: status?.conditions?.find(({ type }) => type === "ReplicaFailure"),
    times: workloadTimes(object),
    pods: {
      namespace: metadata.namespace,
      labels: Object.fromEntries(
        Object.entries(spec.template.metadata?.labels ?? {}).slice(0, MAX_LABELS),
      ),
      references: references(spec.template.spec),
    },
    exceedsBaseline: exceedsBaseline(spec.template.spec),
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
  "failing" | "readyNodes" | "history" | "failingSeconds" | "downSeconds" | "exceedsBaseline"
>;

/** Returns where the pods of a workload fail, why and since when, and where they work. */
export async function explain(
  workload: Unavailable,
  summary: Workload,
  evidence: Evidence,
  nowMs: number,
): Promise<Explained> {
  const { kube, call } = evidence;
  const { namespace, labelSelector, times, exceedsBaseline } = workload;
  const select = { namespace, labelSelector };
  const readyNodes = new Set<string>();
  const failing: FailingPod[] = [];
  const pasts: PodPast[] = [];
  let lastReadyMs = 0;
  let held: Pod | undefined;
  for await (
    const pod of eachObject<Pod>(kube, TYPES.pods, select, { ...call, fields: POD_FIELDS })
  ) {
    if (ownerOf(pod) !== workloadId(workload)) continue;
    // A pod that is being replaced shows that the workload has just had a ready one.
    const ready = conditionOf(pod, "Ready");
    const readyMs = ready?.status === "True" ? nowMs : Date.parse(ready?.lastTransitionTime ?? "");
    if (readyMs > lastReadyMs) lastReadyMs = readyMs;
    if (isHeldByFinalizer(pod, nowMs)) held ??= pod;
    if (isOver(pod)) continue;
    if (pod.isTruncated) {
      evidence.skipped.add(namespace, `Pod ${namespace}/${pod.metadata.name}`, TRUNCATED);
    }
    if (readySinceMs(pod) !== undefined) {
      if (readyNodes.size < MAX_PODS) readyNodes.add(pod.spec?.nodeName ?? "");
    } else if (failing.length < MAX_PODS) {
      failing.push(await explainPod(pod, evidence, nowMs));
      pasts.push(podPast(pod));
    }
  }
  // A StatefulSet cannot replace a pod as long as one with that name exists.
  if (held && workload.kind === "StatefulSet") {
    failing.push(explainHeldPod(held, nowMs));
    pasts.push({ ...podPast(held), hasWorked: true });
  }
  const missing = await explainMissingPod(workload, evidence, nowMs, failing.length > 0);
  for (const { ageSeconds } of missing) {
    const sinceMs = nowMs - ageSeconds * 1_000;
    pasts.push({ failingMs: sinceMs, unreadyMs: sinceMs, hasWorked: false });
  }
  const history = workloadHistory(times, pasts, summary.updating);
  const isDown = summary.wanted > 0 && summary.ready === 0 && history !== History.NEVER_WORKED;
  const downMs = Math.max(lastReadyMs, ...pasts.map(({ unreadyMs }) => unreadyMs));
  return {
    failing: [...missing, ...failing],
    readyNodes: [...readyNodes],
    history,
    failingSeconds: secondsSince(failureStartMs(times, pasts), nowMs),
    downSeconds: isDown ? secondsSince(downMs, nowMs) : 0,
    exceedsBaseline,
  };
}

/** Whether a deleted pod has had its time to stop, and a finalizer still keeps the object. */
function isHeldByFinalizer({ metadata }: Pod, nowMs: number): boolean {
  const { deletionTimestamp = "", finalizers = [] } = metadata;
  return finalizers.length > 0 && Date.parse(deletionTimestamp) < nowMs;
}

function explainHeldPod({ metadata, spec }: Pod, nowMs: number): FailingPod {
  const { name, deletionTimestamp = "", finalizers = [] } = metadata;
  return create(FailingPodSchema, {
    name,
    node: spec?.nodeName ?? "",
    reason: quotable(
      `it stays Terminating until its finalizers are gone: ${finalizers.join(", ")}`,
    ),
    ageSeconds: secondsSince(Date.parse(deletionTimestamp), nowMs),
  });
}

async function explainPod(pod: Pod, evidence: Evidence, nowMs: number): Promise<FailingPod> {
  const { name, namespace = "", uid = "", creationTimestamp = "" } = pod.metadata;
  const { stage, reason, isStarting, exit, log } = podFailure(pod);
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
  // The warning of a probe that has printed nothing ends with a colon.
  const hasWarning = isCurrent && !warning.message.endsWith(":");
  const isSilentExit = exit !== undefined && !exit.message && exit.reason !== "OOMKilled";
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
    vague: (isVague || isSilentExit) && !output && !hasWarning,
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
    fromCondition: refusal?.message !== undefined,
    starting: reason === undefined,
    vague: reason === undefined,
  })];
}
