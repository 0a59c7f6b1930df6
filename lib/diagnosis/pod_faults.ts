/** Selects the pods that keep workloads from being available, and says which of them are new. */
import { hasUnavailableReplicas, workloadId } from "$lib/workloads/mod.ts";
import {
  type FailingPod,
  type Workload,
  Workload_History as History,
  Workload_Symptom as Symptom,
} from "$proto/cluster/cluster_pb.ts";

/** One pod that is not ready or cannot be created, or the state of an object without pods. */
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
/** A container that crashes after minutes of work has no first crash on record. */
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
    const confirmed = isDown(workload) ? pods : pods.filter((pod) => hasLasted({ workload, pod }));
    const isConfirmed = confirmed.length > 0;
    return (isConfirmed ? confirmed : pods).map((pod) => (
      { workload, pod, node: pod.node === "" ? undefined : nodeOf(pod.node), isConfirmed }
    ));
  });
}

/** While all replicas are available, a pod that is only starting is not worth a line. */
function isReported(workload: Workload, pod: FailingPod): boolean {
  if (isLongRunning(workload) && hasUnavailableReplicas(workload)) return true;
  return !isStarting(pod) || hasLasted({ workload, pod });
}

function hasLasted(fault: Pick<PodFault, "workload" | "pod">): boolean {
  const { pod } = fault;
  if (isStarting(pod)) return pod.ageSeconds >= STARTING_SECONDS;
  return failingSeconds(fault) >= FAILING_SECONDS || pod.restarts >= CRASH_LOOP_RESTARTS;
}

/** Whether a controller keeps its pods running. Anything else is minor unless others need it. */
export function isLongRunning({ symptom }: Workload): boolean {
  return symptom === Symptom.UNAVAILABLE;
}

/** Whether a pod may only need more time. */
export function isStarting({ starting, retrying }: FailingPod): boolean {
  return starting && !retrying;
}

export function isProbeFailure({ reason }: FailingPod): boolean {
  return /^(Readiness|Liveness|Startup) probe/.test(reason);
}

/** Whether a pod shows what is wrong with it, rather than just being unready. */
export function hasOwnError({ pod }: PodFault): boolean {
  return !pod.vague && !isStarting(pod) && !pod.reason.startsWith("Readiness probe");
}

/** Whether nothing has failed in a pod, and it has not taken too long either. */
export function isNormalStart({ pod, isConfirmed }: PodFault): boolean {
  return isStarting(pod) && !isConfirmed;
}

/** Whether a workload that has had ready pods has had none for a minute. */
export function isDown(workload: Workload): boolean {
  return isLongRunning(workload) && workload.downSeconds >= FAILING_SECONDS;
}

/** Whether the workload has changed since it last worked, or has never worked. */
export function isSuspect({ workload }: PodFault): boolean {
  return workload.history !== History.UNCHANGED;
}

/** Returns how long a fault has lasted. A crash loop counts from its first crash. */
export function failingSeconds({ workload, pod }: Pick<PodFault, "workload" | "pod">): number {
  const loopSeconds = pod.restarts > 0 ? workload.failingSeconds : 0;
  return Math.max(pod.ageSeconds, loopSeconds, workload.downSeconds);
}

/** Returns the name of a workload's top-level controller, such as `CronJob shop/backup`. */
export function subjectOf(workload: Workload): string {
  return workloadId({ ...workload, ...workload.owner });
}

/** Returns the names of the top-level controllers with these faults, each once. */
export function failingWorkloads(faults: readonly PodFault[]): string[] {
  return [...new Set(faults.map(({ workload }) => subjectOf(workload)))];
}
