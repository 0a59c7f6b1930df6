/** Interprets the status of a pod. */
import type { KubeObject } from "./objects.ts";
import { quotable, quoteMessage } from "./quotes.ts";
import type { Condition, ContainerExit, ContainerStatus, Pod, PodSpec } from "./types.ts";

/** Whether the condition of this type is true. */
export function condition(conditions: readonly Condition[] | undefined, type: string): boolean {
  return conditions?.some((found) => found.type === type && found.status === "True") ?? false;
}

/** Whether a pod is running and ready, and not being deleted. */
export function podReady({ metadata, status }: Pod): boolean {
  return metadata.deletionTimestamp === undefined && condition(status?.conditions, "Ready");
}

export function conditionOf({ status }: Pod, type: string): Condition | undefined {
  return status?.conditions?.find((one) => one.type === type);
}

/** Returns the statuses of all containers, those of init containers first. */
export function containersOf({ status }: Pod): ContainerStatus[] {
  return [...status?.initContainerStatuses ?? [], ...status?.containerStatuses ?? []];
}

/** Limits a count or an age to what the API can send. A kubelet can report any number or date. */
export function toUint32(value: number): number {
  return Math.min(Math.max(0, Math.floor(value)), 2 ** 32 - 1) || 0;
}

export function restartCount(pod: Pod): number {
  return toUint32(containersOf(pod).reduce((sum, { restartCount = 0 }) => sum + restartCount, 0));
}

/** Returns when the pod became ready, in milliseconds since 1970. Undefined if it is not ready. */
export function readySinceMs(pod: Pod): number | undefined {
  const ready = conditionOf(pod, "Ready");
  const isReady = ready?.status === "True" && pod.metadata.deletionTimestamp === undefined;
  return isReady ? Date.parse(ready.lastTransitionTime ?? "") : undefined;
}

/**
 * Whether a pod will never run again. After an eviction or a shutdown, Kubernetes keeps such a pod
 * beside its replacement, often for months.
 */
export function hasEnded({ status }: Pod | KubeObject): boolean {
  const { phase } = (status ?? {}) as { phase?: string };
  return phase === "Succeeded" || phase === "Failed";
}

/** Field selector terms that leave out the pods for which `hasEnded()` is true. */
export const NOT_ENDED: readonly string[] = ["status.phase!=Succeeded", "status.phase!=Failed"];

/** Whether a pod has ended or is being deleted, so that its workload no longer counts it. */
export function isOver(pod: Pod): boolean {
  return pod.metadata.deletionTimestamp !== undefined || hasEnded(pod);
}

/** The longest name of an object. Kubernetes does not check the names in references. */
export const MAX_NAME_LENGTH = 253;
const NAME = new RegExp(`^[\\w.:-]{1,${MAX_NAME_LENGTH}}$`);

export interface WorkloadRef {
  readonly kind: string;
  readonly namespace: string;
  readonly name: string;
}

/** Returns a name such as `Deployment shop/web`, for messages and map keys. */
export function workloadId({ kind, namespace, name }: WorkloadRef): string {
  return `${kind} ${namespace}/${name}`;
}

/** Returns a pod's workload: the pod itself if it has no valid owner, or a static pod's Node. */
export function ownerOf({ metadata }: Pod): WorkloadRef {
  const { namespace = "", labels, ownerReferences: [owner] = [] } = metadata;
  if (!owner || !NAME.test(owner.kind) || !NAME.test(owner.name)) {
    return { kind: "Pod", namespace, name: metadata.name };
  }
  // A Deployment names each ReplicaSet after itself and the hash of the template.
  const suffix = `-${labels?.["pod-template-hash"]}`;
  const { kind, name } = owner;
  return kind === "ReplicaSet" && name.endsWith(suffix)
    ? { kind: "Deployment", namespace, name: name.slice(0, -suffix.length) }
    : { kind, namespace, name };
}

/**
 * Returns the last exit of a container that has been or will be restarted. An exit from before the
 * pod's sandbox was ready does not count, because a reboot of the node has caused it.
 */
function lastCrash(pod: Pod, { state, lastState }: ContainerStatus): ContainerExit | undefined {
  const hasFailed = (state?.terminated?.exitCode ?? 0) !== 0;
  const exit = hasFailed ? state?.terminated : lastState?.terminated;
  // containerd gives this reason to the containers that it no longer finds after a power failure.
  if (!exit || exit.reason === "Unknown") return undefined;
  const isEarlier = Date.parse(exit.finishedAt ?? "") < sandboxSinceMs(pod);
  // The sandbox of a pod that has ended is always stopped after its containers.
  return isEarlier && !hasEnded(pod) ? undefined : exit;
}

/** Returns when a pod's sandbox last became ready or stopped, or NaN if that isn't reported. */
function sandboxSinceMs(pod: Pod): number {
  return Date.parse(conditionOf(pod, "PodReadyToStartContainers")?.lastTransitionTime ?? "");
}

/** Returns when a container last exited by itself, in milliseconds since 1970, or undefined. */
export function lastCrashMs(pod: Pod): number | undefined {
  const times = containersOf(pod).map((one) => Date.parse(lastCrash(pod, one)?.finishedAt ?? ""))
    .filter(Number.isFinite);
  return times.length > 0 ? Math.max(...times) : undefined;
}

/** Returns how long the slowest probe of a pod takes to notice a failure, or 0 without one. */
export function probeSeconds({ containers = [] }: PodSpec = {}): number {
  const times = containers.flatMap(({ readinessProbe, livenessProbe }) =>
    [readinessProbe, livenessProbe].filter((probe) => probe !== undefined)
  ).map(({ periodSeconds = 10, timeoutSeconds = 1, failureThreshold = 3 }) =>
    Math.max(periodSeconds, timeoutSeconds) * failureThreshold + timeoutSeconds
  );
  return Math.max(0, ...times);
}

/** The step at which a pod has stopped. */
export type PodStage =
  /** The kubelet has refused or evicted it. */
  | "admission"
  | "scheduling"
  | "pull"
  /** The kubelet cannot create or start a container, such as without its ConfigMap. */
  | "creation"
  | "exit"
  /** Nothing in its status has failed, but it is not ready. */
  | "readiness";

/** Why a pod is not ready, as far as its status tells. */
export interface PodFailure {
  /** At `readiness`, `reason` only describes the state, and a warning in the Events says more. */
  readonly stage: PodStage;
  readonly reason: string;
  /** Whether nothing has failed so far. A warning in the Events can still show a failure. */
  readonly isStarting: boolean;
  /** Set at the stage `exit`. */
  readonly exit?: ContainerExit & { readonly container: string };
  /** The container whose output can say more, and whether that is the output of its last run. */
  readonly log?: { readonly container: string; readonly isPrevious: boolean };
}

/** The reasons of waiting containers that are part of each start. */
const NORMAL_WAITS = ["ContainerCreating", "PodInitializing", "CrashLoopBackOff"];
/** The scheduler ends most messages by saying that evicting other pods wouldn't help. */
const NO_PREEMPTION = /\.?( no new claims to deallocate,)? preemption: 0\/.*/s;
/** A pod that became unready later than this after its containers started has been ready. */
const START_MS = 3_000;

/** Returns why a pod is not ready. The reason has no control characters, and is short. */
export function podFailure(pod: Pod): PodFailure {
  const { reason, message } = pod.status ?? {};
  if (message) return failedAt("admission", reason ? `${reason}: ${message}` : message);
  const scheduled = conditionOf(pod, "PodScheduled");
  if (!pod.spec?.nodeName || scheduled?.status === "False") {
    const reason = scheduled?.message?.replace(NO_PREEMPTION, "");
    return failedAt("scheduling", reason ?? "the pod has not been assigned to a node yet");
  }
  for (const container of containersOf(pod).filter(({ ready }) => !ready)) {
    const failure = containerFailure(pod, container);
    if (failure) return failure;
  }
  return readinessFailure(pod);
}

function failedAt(stage: PodStage, reason: string): PodFailure {
  return { stage, reason: quotable(reason), isStarting: false };
}

function containerFailure(pod: Pod, container: ContainerStatus): PodFailure | undefined {
  const { waiting, running } = container.state ?? {};
  if (waiting?.reason && !NORMAL_WAITS.includes(waiting.reason)) {
    const stage = waiting.reason.includes("Image") ? "pull" : "creation";
    return failedAt(stage, `${waiting.reason}: ${waiting.message ?? ""}`);
  }
  const exit = running ? undefined : lastCrash(pod, container);
  return exit && exitFailure(container, exit);
}

function exitFailure({ name, state }: ContainerStatus, exit: ContainerExit): PodFailure {
  const failure = {
    ...failedAt("exit", exitReason(name, exit)),
    exit: { ...exit, container: name },
  };
  if (exit.message) return failure;
  return { ...failure, log: { container: name, isPrevious: state?.terminated === undefined } };
}

/** Fewer restarts are common while an application waits for its dependencies. */
const LOOP_RESTARTS = 3;
/** A failure after a longer run isn't treated as part of a loop. */
const LOOP_RUN_MS = 600_000;
const LOOP_SLACK_MS = 10_000;
/** A kubelet under pressure evicts pods. After a restart, it also rejects the ones that it ran. */
const NODE_PRESSURE = /^(Pod was rejected: )?The node/;

/**
 * Returns a failure that is likely to happen again, although the pod or its replacement is running
 * now. It counts until the new run has lasted twice as long as the one that failed.
 */
export function recurringFailure(pod: Pod, nowMs: number): PodFailure | undefined {
  const mayRecur = (startedAt = "", finishedAt = "", restartedAt = finishedAt) => {
    const runMs = Date.parse(finishedAt) - Date.parse(startedAt);
    return runMs < LOOP_RUN_MS && nowMs - Date.parse(restartedAt) < 2 * runMs + LOOP_SLACK_MS;
  };
  const { reason, message = "", startTime } = pod.status ?? {};
  // A node under pressure reports that itself. Other evictions enforce the pod's own limits.
  if (reason === "Evicted" && !NODE_PRESSURE.test(message)) {
    const evictedAt = conditionOf(pod, "Ready")?.lastTransitionTime;
    return mayRecur(startTime, evictedAt) ? podFailure(pod) : undefined;
  }
  for (const container of containersOf(pod)) {
    const { restartCount = 0, state: { running } = {} } = container;
    const exit = running && restartCount >= LOOP_RESTARTS ? lastCrash(pod, container) : undefined;
    if (!exit || isFirstCrashInSandbox(pod, exit)) continue;
    if (mayRecur(exit.startedAt, exit.finishedAt, running?.startedAt)) {
      return exitFailure(container, exit);
    }
  }
  return undefined;
}

/**
 * Whether a run began too soon after the pod's sandbox for a similar run to have preceded it. The
 * restart count can't tell, because it includes one restart for each reboot of the node.
 */
function isFirstCrashInSandbox(pod: Pod, { startedAt, finishedAt }: ContainerExit): boolean {
  const startedMs = Date.parse(startedAt ?? "");
  const runMs = Date.parse(finishedAt ?? "") - startedMs;
  return startedMs - sandboxSinceMs(pod) < runMs;
}

function readinessFailure(pod: Pod): PodFailure {
  const stage = "readiness";
  const { phase, initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
  const init = initContainerStatuses.find(({ ready, state }) => !ready && state?.running);
  if (init && phase === "Pending") {
    const log = { container: init.name, isPrevious: false };
    return { stage, reason: `init container ${init.name} is still running`, isStarting: true, log };
  }
  const ready = conditionOf(pod, "Ready");
  const unready = containerStatuses.find(({ ready }) => !ready);
  if (!unready && phase === "Running") {
    const reason = quotable(ready?.message ?? "the pod's node is not reporting status");
    return { stage, reason, isStarting: true };
  }
  const startedMs = Date.parse(unready?.state?.running?.startedAt ?? "");
  if (!unready || Number.isNaN(startedMs)) {
    return { stage, reason: "the pod's containers have not started", isStarting: true };
  }
  const unreadyMs = Date.parse(ready?.lastTransitionTime ?? "");
  return {
    stage,
    reason: `container ${unready.name} is running but not ready`,
    isStarting: unreadyMs < startedMs + START_MS && lastCrash(pod, unready) === undefined,
    log: { container: unready.name, isPrevious: false },
  };
}

/** Describes the exit of a container, with a line of its termination message. */
export function exitReason(
  container: string,
  { exitCode, reason, message }: ContainerExit,
): string {
  const kind = reason === undefined || ["Error", "Completed"].includes(reason)
    ? ""
    : ` (${reason})`;
  const line = quoteMessage(message);
  return `container ${container} exits with code ${exitCode}${kind}${line ? `: ${line}` : ""}`;
}
