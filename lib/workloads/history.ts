/**
 * Tells whether a workload has worked with its current spec. Kubernetes keeps no such record, so
 * this follows from the times in the workload and its pods.
 */
import {
  type Condition,
  conditionOf,
  containersOf,
  type Pod,
  restartCount,
} from "$lib/kube/mod.ts";
import { Workload_History as History } from "$proto/cluster/cluster_pb.ts";
import type { WorkloadObject } from "./workload.ts";

/** When things have happened to a workload, in milliseconds since 1970. */
export interface WorkloadTimes {
  readonly createdMs: number;
  /** The last edit, other than of its status or its scale. */
  readonly editedMs: number;
  /** For a Deployment, when all pods of its current template first became available. */
  readonly completedMs: number | undefined;
  /** For a Deployment, since when it has had too few available pods. */
  readonly unavailableMs: number | undefined;
}

/** The past of a pod that is not ready, or that could not be created. */
export interface PodPast {
  /** When it has begun to fail. For a container that keeps exiting, this is an early estimate. */
  readonly failingMs: number;
  /** When it was last ready, or else when it was created. */
  readonly unreadyMs: number;
  readonly hasWorked: boolean;
}

/** The kubelet reports a new pod as not ready within this time. */
const FIRST_STATUS_MS = 5_000;
/** A container that has run this long has worked, even if it exits then. */
const WORKING_MS = 60_000;
/** The pauses of CrashLoopBackOff double from the first to the last. */
const BACK_OFF_MS = { first: 10_000, last: 300_000 } as const;
/** How long the kubelet may take to start a container again after its pause. */
const RESTART_MS = 10_000;
/** A controller creates the first pod of a new workload within this time. */
const FIRST_POD_MS = 15_000;
/** After an edit, the old pod has to stop before a StatefulSet or DaemonSet creates the new one. */
const REPLACEMENT_MS = 120_000;

function timeOf(text: string | undefined): number | undefined {
  const timeMs = Date.parse(text ?? "");
  return Number.isNaN(timeMs) ? undefined : timeMs;
}

export function workloadTimes({ metadata, status }: WorkloadObject): WorkloadTimes {
  const createdMs = timeOf(metadata.creationTimestamp) ?? 0;
  const edits = (metadata.managedFields ?? []).filter(({ subresource }) => !subresource);
  const find = (matches: (condition: Condition) => boolean) => status?.conditions?.find(matches);
  const completed = find(({ reason }) => reason === "NewReplicaSetAvailable");
  const unavailable = find(({ type, status }) => type === "Available" && status === "False");
  return {
    createdMs,
    editedMs: Math.max(createdMs, ...edits.map(({ time }) => timeOf(time) ?? 0)),
    completedMs: timeOf(completed?.lastUpdateTime),
    unavailableMs: timeOf(unavailable?.lastTransitionTime),
  };
}

export function podPast(pod: Pod): PodPast {
  const createdMs = timeOf(pod.metadata.creationTimestamp) ?? 0;
  const unreadyMs = timeOf(conditionOf(pod, "Ready")?.lastTransitionTime) ?? createdMs;
  const startedMs = timeOf(pod.status?.startTime) ?? Infinity;
  const wasReady = unreadyMs > startedMs + FIRST_STATUS_MS;
  // Without a readiness probe, a container that exits at each start is ready for a moment.
  const loopMs = crashLoopStartMs(pod);
  const hasWorked = wasReady && (loopMs === undefined || loopMs > startedMs + WORKING_MS);
  const failingMs = hasWorked ? Math.min(unreadyMs, loopMs ?? Infinity) : createdMs;
  return { failingMs, unreadyMs, hasWorked };
}

/**
 * Estimates when a container has begun to exit soon after each start. A pod records only the last
 * run, so this assumes that all restarts were like it.
 */
function crashLoopStartMs(pod: Pod): number | undefined {
  const container = containersOf(pod).find(({ ready, state, lastState }) =>
    !ready && (state?.terminated ?? lastState?.terminated)
  );
  const exit = container?.state?.terminated ?? container?.lastState?.terminated;
  const finishedMs = timeOf(exit?.finishedAt);
  if (finishedMs === undefined) return undefined;
  // A container that could not be started has the start time 0.
  const runMs = finishedMs - (timeOf(exit?.startedAt) || finishedMs);
  if (runMs >= WORKING_MS) return undefined;
  const restarts = restartCount(pod);
  const doublings = Math.min(restarts, Math.ceil(Math.log2(BACK_OFF_MS.last / BACK_OFF_MS.first)));
  const pausesMs = BACK_OFF_MS.first * (2 ** doublings - 1) +
    BACK_OFF_MS.last * (restarts - doublings);
  return finishedMs - pausesMs - (restarts + 1) * (runMs + RESTART_MS);
}

/** Returns when the first of the pods has begun to fail. */
export function failureStartMs(times: WorkloadTimes, pods: readonly PodPast[]): number {
  return Math.min(times.unavailableMs ?? Infinity, ...pods.map(({ failingMs }) => failingMs));
}

/** @param isUpdating whether Kubernetes still replaces the pods after a change of the template */
export function workloadHistory(
  times: WorkloadTimes,
  pods: readonly PodPast[],
  isUpdating: boolean,
): History {
  // An edit does not reach a running pod, so it cannot have broken one.
  if (pods.some(({ hasWorked }) => hasWorked)) return History.UNCHANGED;
  const startMs = failureStartMs(times, pods);
  if (!isUpdating && (times.completedMs ?? Infinity) < startMs) return History.UNCHANGED;
  if (startMs <= times.createdMs + FIRST_POD_MS) return History.NEVER_WORKED;
  const isEdited = isUpdating || times.editedMs >= startMs - REPLACEMENT_MS;
  return isEdited ? History.CHANGED : History.UNCHANGED;
}
