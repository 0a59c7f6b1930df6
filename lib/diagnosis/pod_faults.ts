/** Selects the pods that keep workloads from being available, and says which of them are new. */
import { hasUnavailableReplicas, workloadId } from "$lib/workloads/mod.ts";
import {
  type FailingPod,
  type Workload,
  Workload_History as History,
} from "$proto/cluster/cluster_pb.ts";

/** One pod that is not ready, or that cannot be created. */
export interface PodFault {
  readonly workload: Workload;
  readonly pod: FailingPod;
  /** The node of the pod as the diagnosis names it, or undefined if it has none. */
  readonly node: string | undefined;
  /** False while it may be a part of a normal start. It is then shown, but marked as new. */
  readonly isConfirmed: boolean;
}

/** Pods often fail once while others start. */
const FAILING_SECONDS = 60;
/** A pod without any error may pull a large image, or replay a log. */
const STARTING_SECONDS = 600;
/** A container that keeps exiting is ready in between, so its failure always seems to be new. */
export const CRASH_LOOP_RESTARTS = 3;
/** Clocks differ, and ages have whole seconds. */
export const SLACK_SECONDS = 10;

/** @param nodeOf returns how the diagnosis names the machine of a Node */
export function podFaults(
  workloads: readonly Workload[],
  nodeOf: (name: string) => string,
): PodFault[] {
  return workloads.flatMap((workload) => {
    const pods = workload.failing.filter((pod) => isReported(workload, pod));
    const confirmed = isDown(workload) ? pods : pods.filter(hasLasted);
    const isConfirmed = confirmed.length > 0;
    return (isConfirmed ? confirmed : pods).map((pod) => (
      { workload, pod, node: pod.node === "" ? undefined : nodeOf(pod.node), isConfirmed }
    ));
  });
}

/** While the old pods of an update serve, a new one that only starts is not worth a line. */
function isReported(workload: Workload, pod: FailingPod): boolean {
  if (hasUnavailableReplicas(workload)) return true;
  return workload.updating && (!isStarting(pod) || hasLasted(pod));
}

function hasLasted(pod: FailingPod): boolean {
  if (isStarting(pod)) return pod.ageSeconds >= STARTING_SECONDS;
  return pod.ageSeconds >= FAILING_SECONDS || pod.restarts >= CRASH_LOOP_RESTARTS;
}

/** Whether a pod may only need more time. */
export function isStarting({ starting, retrying }: FailingPod): boolean {
  return starting && !retrying;
}

/** Whether nothing has failed in a pod, and it has not taken too long either. */
export function isNormalStart({ pod, isConfirmed }: PodFault): boolean {
  return isStarting(pod) && !isConfirmed;
}

/** Whether a workload that has had ready pods has had none for a minute. */
export function isDown({ downSeconds }: Workload): boolean {
  return downSeconds >= FAILING_SECONDS;
}

/** Whether the workload has changed since it last worked, or has never worked. */
export function isSuspect({ workload }: PodFault): boolean {
  return workload.history !== History.UNCHANGED;
}

/** Returns the time since the workload of a fault has begun to fail. It can be an estimate. */
export function failingSeconds({ workload, pod }: PodFault): number {
  return Math.max(workload.failingSeconds, pod.ageSeconds);
}

/** Returns the names of the workloads with these faults, each once. */
export function failingWorkloads(faults: readonly PodFault[]): string[] {
  return [...new Set(faults.map(({ workload }) => workloadId(workload)))];
}
