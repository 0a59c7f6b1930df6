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

/** Reads the Jobs and the pods of a cluster, and keeps what is needed to explain the failures. */
export class PodGroups {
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
  async read(labelSelector?: string): Promise<void> {
    for await (const job of this.scan.each<Job>(TYPES.jobs, JOB_FIELDS)) this.#addJob(job);
    for await (const pod of this.scan.each<Pod>(TYPES.pods, POD_FIELDS, [], labelSelector)) {
      if (!isReportedByNodes(pod)) this.#addPod(pod);
    }
  }

  suspects(): Suspect[] {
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
    if (state === "ended" && !known && !this.#hasRoomForEnded(namespace)) return;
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
    if (isLeftover || isOlder || !this.#hasRoomForEnded(namespace)) return;
    group.lastFailed = pod;
    this.#memory.add(namespace, pod);
  }

  #hasRoomForEnded(namespace: string): boolean {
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
    if (!this.#hasRoomForEnded(metadata.namespace ?? "")) return;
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

function toSuspect(group: Group, nowMs: number): Suspect | undefined {
  const { controller, metadata, job, failing, lastFailed, live, ready, readyNodes } = group;
  const jobFailure = job && jobCondition(job, "Failed");
  const wasRetried = lastFailed && !jobFailure &&
    (group.lastLiveMs > createdMs(lastFailed) || group.lastSuccessMs >= createdMs(lastFailed));
  const pods = failing.length > 0 || !lastFailed || wasRetried ? failing : [lastFailed];
  const [pod] = pods;
  const lacksPods = job !== undefined && !job.status?.active && live === 0 &&
    (jobFailure !== undefined || nowMs - createdMs(job) >= JOB_START_MS);
  if (!pod && !lacksPods) return undefined;
  const hasEnded = job ? jobFailure !== undefined : pod === lastFailed;
  const isRun = !pod || controller.kind === "Pod" || runsToCompletion(pod);
  const whileRunning = isRun ? Symptom.RUN_FAILING : Symptom.UNAVAILABLE;
  const { kind, name, uid } = controller;
  const { namespace = "" } = metadata;
  const identity = { kind, namespace, name };
  const workload = create(WorkloadSchema, {
    ...identity,
    symptom: hasEnded ? Symptom.RUN_FAILED : whileRunning,
    wanted: Math.max(live, 1),
    ready,
    readyNodes,
    ageSeconds: secondsSince(createdMs(group), nowMs),
  });
  const details = {
    ...identity,
    uid,
    source: pods,
    refusal: pod ? undefined : jobFailure,
    times: workloadTimes({ metadata }),
    pods: podTraits(namespace, pod ?? {}),
    exceedsBaseline: false,
  };
  const endedMs = jobFailure ? timeOf(jobFailure.lastTransitionTime) : pod && unreadySinceMs(pod);
  return { workload, details, controller, lastSeenMs: hasEnded ? endedMs : undefined };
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
