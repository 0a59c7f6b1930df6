/**
 * Tells whether a workload has worked with its current spec. Kubernetes keeps no such record, so
 * this follows from the times in the workload and its pods.
 */
import {
  type Condition,
  conditionOf,
  containersOf,
  type ContainerStatus,
  type Metadata,
  type Pod,
  podReady,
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
  /** When it began to fail. For a crash loop, this is the time of the first crash. */
  readonly failingMs: number;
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

export function workloadTimes(
  { metadata, status }: { readonly metadata: Metadata } & Pick<WorkloadObject, "status">,
): WorkloadTimes {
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

/** @param backOffMs when the kubelet first delayed a restart, if an Event records that */
export function podPast(pod: Pod, backOffMs = -Infinity): PodPast {
  const createdMs = timeOf(pod.metadata.creationTimestamp) ?? 0;
  const changedMs = timeOf(conditionOf(pod, "Ready")?.lastTransitionTime) ?? createdMs;
  const startedMs = timeOf(pod.status?.startTime) ?? Infinity;
  const wasReady = changedMs > startedMs + FIRST_STATUS_MS || podReady(pod);
  // Without a readiness probe, a container that exits at each start is ready for a moment.
  const loop = crashLoop(pod);
  // Both times can be too early: the count and the Event may include unrelated restarts.
  const firstCrashMs = loop ? Math.max(loop.startMs, backOffMs - loop.runMs) : Infinity;
  // Without an Event that confirms the estimate, it takes a wider margin to say that a pod worked.
  const isConfirmed = backOffMs > startedMs + 2 * WORKING_MS;
  const workedUntilMs = (isConfirmed ? loop?.startMs : loop?.earliestMs) ?? Infinity;
  const hasWorked = wasReady && (!loop || workedUntilMs > startedMs + WORKING_MS);
  return { failingMs: hasWorked ? Math.min(changedMs, firstCrashMs) : createdMs, hasWorked };
}

interface CrashLoop {
  readonly startMs: number;
  /** The start if even the first restart was delayed. */
  readonly earliestMs: number;
  readonly runMs: number;
}

/**
 * Estimates when a container began to exit soon after each start, erring on the early side. A pod
 * records only the last run, so this assumes that all restarts were like it.
 */
export function crashLoop(pod: Pod): CrashLoop | undefined {
  const exitOf = ({ state, lastState }: ContainerStatus) =>
    state?.terminated ?? lastState?.terminated;
  // A ready container that has terminated is an init container that has done its work.
  const [exit] = containersOf(pod)
    .filter(({ ready, state }) => !ready || podReady(pod) && state?.running)
    .flatMap((container) => exitOf(container) ?? []);
  const finishedMs = timeOf(exit?.finishedAt);
  if (finishedMs === undefined) return undefined;
  // A container that could not be started has the start time 0.
  const runMs = finishedMs - (timeOf(exit?.startedAt) || finishedMs);
  if (runMs >= WORKING_MS) return undefined;
  const restarts = restartCount(pod);
  const withoutPausesMs = finishedMs - (restarts + 1) * (runMs + RESTART_MS);
  // The kubelet normally restarts a container at once after its first exit.
  const startMs = withoutPausesMs - pausesMs(Math.max(0, restarts - 1));
  return { startMs, earliestMs: withoutPausesMs - pausesMs(restarts), runMs };
}

/** Returns the total length of this many pauses in CrashLoopBackOff. */
function pausesMs(count: number): number {
  const doublings = Math.min(count, Math.ceil(Math.log2(BACK_OFF_MS.last / BACK_OFF_MS.first)));
  return BACK_OFF_MS.first * (2 ** doublings - 1) + BACK_OFF_MS.last * (count - doublings);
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
