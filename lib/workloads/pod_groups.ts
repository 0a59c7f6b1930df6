/** Finds the failing pods and Jobs that don't belong to a Deployment, StatefulSet or DaemonSet. */
import { create } from "@bufbuild/protobuf";
import {
  type Condition,
  IDENTITY_FIELDS,
  lastCrashMs,
  type Metadata,
  ownerOf,
  type OwnerReference,
  type Pod,
  podFailure,
  podReady,
  PROBE_NAMESPACE,
  recurringFailure,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import { Workload_Symptom as Symptom, WorkloadSchema } from "$proto/cluster/cluster_pb.ts";
import { isHeldByFinalizer, MAX_PODS } from "./explain.ts";
import { POD_FIELDS, SLOW_START_MS, terminatingReason, unreadySinceMs } from "./explain_pod.ts";
import { workloadTimes } from "./history.ts";
import { controllerOf } from "./owners.ts";
import type { Scan } from "./scan.ts";
import { podTraits } from "./selection.ts";
import { failingObject, LEFTOVER_MS, STUCK_MS, type Suspect } from "./suspect.ts";
import { isWorkloadType, secondsSince } from "./workload.ts";

interface Job {
  readonly metadata: Metadata;
  readonly spec?: { readonly suspend?: boolean };
  readonly status?: { readonly active?: number; readonly conditions?: readonly Condition[] };
}

const JOB_FIELDS = {
  metadata: { ...IDENTITY_FIELDS, ownerReferences: true },
  spec: { suspend: true },
  status: { active: true, conditions: true },
} as const;

/** The pods that have the same controller, or a pod without one. */
interface Group {
  readonly controller: OwnerReference;
  readonly metadata: Metadata;
  readonly job?: Job;
  /** Some of the pods that fail and haven't ended. */
  readonly failing: Pod[];
  readonly readyNodes: string[];
  live: number;
  ready: number;
  lastFailed?: Pod;
  /** When the newest pod was created that hasn't ended, and the newest that has succeeded. */
  lastLiveMs: number;
  lastSuccessMs: number;
}

const MAX_MEMORY = 24 * 1024 * 1024;
/** How many pods that have ended are kept for one namespace. They can pile up for months. */
const MAX_ENDED = 200;

/** In a cluster with more pods, those of Deployments are only read if the Deployment lacks some. */
const MAX_SCANNED_PODS = 1_000;

/** Reads the Jobs and the pods of a cluster, and keeps what is needed to explain the failures. */
export async function readPodGroups(
  scan: Scan,
  nowMs: number,
): Promise<{ suspects: Suspect[]; recurring: Set<string>; hasAllPods: boolean }> {
  const { metadata } = await scan.kube.list(TYPES.pods, { limit: "1" }, {
    ...scan.call,
    fields: {},
  });
  const hasAllPods = (metadata.remainingItemCount ?? 0) < MAX_SCANNED_PODS;
  const groups = new PodGroups(scan, nowMs);
  const suspects = await groups.read(hasAllPods ? undefined : "!pod-template-hash");
  return { suspects, recurring: groups.recurring, hasAllPods };
}

class PodGroups {
  /** The Deployments, StatefulSets and DaemonSets that have a pod between two failures. */
  readonly recurring = new Set<string>();
  readonly #groups = new Map<string, Group>();
  readonly #terminating: Suspect[] = [];
  readonly #endedCounts = new Map<string, number>();
  /** It only counts the memory: a namespace that takes too much is left out of the scan. */
  readonly #memory;

  constructor(readonly scan: Scan, readonly nowMs: number) {
    this.#memory = scan.collector<unknown>("pods", MAX_MEMORY);
  }

  /** @param labelSelector selects the pods to read */
  async read(labelSelector?: string): Promise<Suspect[]> {
    for await (const job of this.scan.each<Job>(TYPES.jobs, JOB_FIELDS)) this.#addJob(job);
    for await (const pod of this.scan.each<Pod>(TYPES.pods, POD_FIELDS, [], labelSelector)) {
      if (!isReportedByNodes(pod)) this.#addPod(pod);
    }
    const groups = [...this.#groups.values()];
    return [...groups.flatMap((group) => toSuspect(group, this.nowMs) ?? []), ...this.#terminating];
  }

  #addJob(job: Job): void {
    const { metadata, spec } = job;
    const failure = jobCondition(job, "Failed");
    // The last run of a CronJob matters until there is another one, however long that takes.
    const isLeftover = failure !== undefined && controllerOf(metadata)?.kind !== "CronJob" &&
      this.nowMs - timeOf(failure.lastTransitionTime) > LEFTOVER_MS;
    const isAtRest = spec?.suspend || metadata.deletionTimestamp || jobCondition(job, "Complete");
    if (isLeftover || isAtRest) return;
    const { name, uid } = metadata;
    this.#addGroup({ apiVersion: "batch/v1", kind: "Job", name, uid }, metadata, job);
  }

  #addGroup(controller: OwnerReference, metadata: Metadata, job?: Job): Group {
    const { namespace = "" } = metadata;
    const counts = { live: 0, ready: 0, lastLiveMs: 0, lastSuccessMs: 0 };
    const group = {
      controller,
      metadata,
      ...job && { job },
      failing: [],
      readyNodes: [],
      ...counts,
    };
    this.#groups.set(workloadId({ ...controller, namespace }), group);
    this.#memory.add(namespace, group);
    return group;
  }

  #addPod(pod: Pod): void {
    const { namespace = "", name, uid, creationTimestamp = "", deletionTimestamp } = pod.metadata;
    if (deletionTimestamp) return this.#addTerminating(pod);
    const owner = controllerOf(pod.metadata, true);
    if (owner && (isWorkloadType(owner) || ownerOf(pod).kind === "Deployment")) {
      if (!recurringFailure(pod, this.nowMs)) return;
      this.recurring.add(workloadId(ownerOf(pod)));
      return this.#memory.add(namespace, workloadId(ownerOf(pod)));
    }
    const state = podState(pod, this.nowMs);
    const controller = owner ?? { apiVersion: "v1", kind: "Pod", name, uid };
    const known = this.#groups.get(workloadId({ ...controller, namespace }));
    const isJobAtRest = controller.apiVersion === "batch/v1" && !known;
    if (isJobAtRest || !owner && (state === "working" || pod.status?.phase === "Succeeded")) return;
    if (state === "ended" && !known && !this.#takeRoomForEnded(namespace)) return;
    const group = known ?? this.#addGroup(controller, { namespace, name, creationTimestamp });
    if (pod.status?.phase === "Failed") return this.#addFailed(group, pod);
    if (state === "ended") {
      group.lastSuccessMs = Math.max(group.lastSuccessMs, createdMs(pod));
      return;
    }
    group.lastLiveMs = Math.max(group.lastLiveMs, createdMs(pod));
    group.live++;
    if (podReady(pod)) group.ready++;
    if (state === "failing" && group.failing.length < MAX_PODS) {
      group.failing.push(pod);
      this.#memory.add(namespace, pod);
    } else if (podReady(pod) && group.readyNodes.length < MAX_PODS) {
      group.readyNodes.push(pod.spec?.nodeName ?? "");
    }
  }

  #addFailed(group: Group, pod: Pod): void {
    const { namespace = "" } = pod.metadata;
    const isLeftover = !group.job && this.nowMs - unreadySinceMs(pod) > LEFTOVER_MS;
    const isOlder = group.lastFailed && createdMs(pod) < createdMs(group.lastFailed);
    if (isLeftover || isOlder || !this.#takeRoomForEnded(namespace)) return;
    group.lastFailed = pod;
    this.#memory.add(namespace, pod);
  }

  /** Counts an ended pod. Returns false if its namespace's limit is used up. */
  #takeRoomForEnded(namespace: string): boolean {
    const count = this.#endedCounts.get(namespace) ?? 0;
    this.#endedCounts.set(namespace, count + 1);
    return count < MAX_ENDED;
  }

  #addTerminating(pod: Pod): void {
    const { metadata, spec } = pod;
    // This is the end of the grace period.
    const sinceMs = timeOf(metadata.deletionTimestamp);
    const isOfStatefulSet = controllerOf(metadata)?.kind === "StatefulSet";
    const isReportedThere = isOfStatefulSet && isHeldByFinalizer(pod, this.nowMs);
    if (this.nowMs - sinceMs < STUCK_MS || isReportedThere) return;
    if (!this.#takeRoomForEnded(metadata.namespace ?? "")) return;
    const reason = terminatingReason(metadata);
    const failure = { name: metadata.name, node: spec?.nodeName ?? "", reason, sinceMs };
    const workload = failingObject("Pod", metadata, Symptom.TERMINATING, failure, this.nowMs);
    const suspect = { workload, eventsOf: metadata.finalizers ? undefined : metadata.uid };
    this.#terminating.push(suspect);
    this.#memory.add(workload.namespace, suspect);
  }
}

/** Nodes report on their own probes, on the control plane, and on static pods that exit. */
function isReportedByNodes(pod: Pod): boolean {
  const { namespace, annotations } = pod.metadata;
  if (annotations?.["kubernetes.io/config.mirror"] === undefined) {
    return namespace === PROBE_NAMESPACE;
  }
  return namespace === "kube-system" || lastCrashMs(pod) !== undefined;
}

function runsToCompletion({ spec }: Pod): boolean {
  return spec?.restartPolicy === "Never" || spec?.restartPolicy === "OnFailure";
}

function podState(pod: Pod, nowMs: number): "working" | "failing" | "ended" {
  const { phase } = pod.status ?? {};
  if (phase === "Succeeded" || phase === "Failed") return "ended";
  if (recurringFailure(pod, nowMs)) return "failing";
  if (podReady(pod)) return "working";
  const { stage, isStarting } = podFailure(pod);
  // A Job's pod doesn't have to be ready, and isn't once one of its containers has finished.
  if (stage === "readiness" && phase === "Running" && runsToCompletion(pod)) return "working";
  // Busy clusters start pods all the time, and the scheduler needs a moment for each.
  const mayBeStarting = isStarting || stage === "scheduling";
  return mayBeStarting && nowMs - unreadySinceMs(pod) < SLOW_START_MS ? "working" : "failing";
}

/** How a group fails. `lastSeenMs` is set if it has ended. */
interface Outcome {
  readonly pods: readonly Pod[];
  readonly symptom: Symptom;
  readonly refusal?: Condition | undefined;
  readonly lastSeenMs?: number;
}

/** Returns the failing pods, or else the last one that failed, unless it was retried. */
function failingPods({ failing, lastFailed, lastLiveMs, lastSuccessMs }: Group): Pod[] {
  if (failing.length > 0 || !lastFailed) return failing;
  const wasRetried = lastLiveMs > createdMs(lastFailed) || lastSuccessMs >= createdMs(lastFailed);
  return wasRetried ? [] : [lastFailed];
}

function jobOutcome(job: Job, group: Group, nowMs: number): Outcome | undefined {
  const isIdle = !job.status?.active && group.live === 0;
  const failure = jobCondition(job, "Failed");
  if (!failure) {
    const pods = failingPods(group);
    const lacksPods = isIdle && nowMs - createdMs(job) >= JOB_START_MS;
    return pods.length > 0 || lacksPods ? { pods, symptom: Symptom.RUN_FAILING } : undefined;
  }
  const ended = { symptom: Symptom.RUN_FAILED, lastSeenMs: timeOf(failure.lastTransitionTime) };
  if (group.failing.length > 0) return { ...ended, pods: group.failing };
  if (group.lastFailed) return { ...ended, pods: [group.lastFailed] };
  return isIdle ? { ...ended, pods: [], refusal: failure } : undefined;
}

function podsOutcome(group: Group): Outcome | undefined {
  const pods = failingPods(group);
  const [pod] = pods;
  if (!pod) return undefined;
  if (pod === group.lastFailed) {
    return { pods, symptom: Symptom.RUN_FAILED, lastSeenMs: unreadySinceMs(pod) };
  }
  const isRun = group.controller.kind === "Pod" || runsToCompletion(pod);
  return { pods, symptom: isRun ? Symptom.RUN_FAILING : Symptom.UNAVAILABLE };
}

function toSuspect(group: Group, nowMs: number): Suspect | undefined {
  const { controller, metadata, job, live, ready, readyNodes } = group;
  const outcome = job ? jobOutcome(job, group, nowMs) : podsOutcome(group);
  if (!outcome) return undefined;
  const { pods, symptom, refusal, lastSeenMs } = outcome;
  const { kind, name, uid } = controller;
  const { namespace = "" } = metadata;
  const identity = { kind, namespace, name };
  const workload = create(WorkloadSchema, {
    ...identity,
    symptom,
    wanted: Math.max(live, 1),
    ready,
    readyNodes,
    ageSeconds: secondsSince(createdMs(group), nowMs),
  });
  const details = {
    ...identity,
    uid,
    source: pods,
    refusal,
    times: workloadTimes({ metadata }),
    pods: podTraits(namespace, pods[0] ?? {}),
  };
  return { workload, details, controller, lastSeenMs };
}

/** The Job controller creates the first pod within this time. */
const JOB_START_MS = 5_000;

function jobCondition({ status }: Job, type: string): Condition | undefined {
  return status?.conditions?.find((one) => one.type === type && one.status === "True");
}

function createdMs({ metadata }: { readonly metadata: Metadata }): number {
  return timeOf(metadata.creationTimestamp);
}

function timeOf(text = ""): number {
  return Date.parse(text) || 0;
}
