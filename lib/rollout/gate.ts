/** The workload check: whatever was ready before a change must become ready again. */
import { quoted } from "$lib/text/mod.ts";
import { workloadId } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";

/** A workload as it was before a change. */
export interface RequiredWorkload {
  /** Such as `Deployment shop/web`. */
  readonly id: string;
  readonly revision: string;
  readonly ready: number;
  /** Whether the API server admitted one of its pods in a dry run. */
  readonly isAdmitted?: boolean;
  /** Whether one of its ready pods already had an intermittently failing probe. */
  readonly isFlapping?: boolean;
}

/** A workload whose pods restarted this recently could fail again regardless of the change. */
export const STABLE_SECONDS = 600;

/**
 * Returns the workloads that must be ready after a change. Skips those that have no ready pod, are
 * in a rolling update, or had a pod restart within `stableSeconds`.
 */
export function requiredWorkloads(
  workloads: readonly Workload[],
  stableSeconds: number = STABLE_SECONDS,
): RequiredWorkload[] {
  return workloads.filter(({ ready, updating, restartAgeSeconds = Infinity }) =>
    ready > 0 && !updating && restartAgeSeconds >= stableSeconds
  ).map((workload) => ({
    id: workloadId(workload),
    revision: workload.revision,
    ready: Math.min(workload.ready, workload.wanted),
    ...workload.admitted && { isAdmitted: true },
    ...workload.probesPassingSeconds !== undefined && { isFlapping: true },
  }));
}

/** A workload that has too few ready pods, or whose pods are restarting or would be rejected. */
export interface WorkloadLoss {
  readonly workload: Workload;
  readonly needed: number;
  /** Whether the API server admitted its pods before the change but would reject them now. */
  readonly isRefused?: boolean;
}

/** A crash-looping container is briefly ready, so it only counts after running this long. */
export const RUNNING_SECONDS = 20;

/**
 * Returns the required workloads that have gotten worse. Each needs as many ready pods as it had
 * before, or as it wants now if that is fewer. A workload is no longer required once the user
 * deletes it or changes its pod template.
 */
export function lostWorkloads(
  required: readonly RequiredWorkload[],
  workloads: readonly Workload[],
): WorkloadLoss[] {
  const before = new Map(required.map((one) => [one.id, one]));
  return workloads.flatMap((workload) => {
    const was = before.get(workloadId(workload));
    if (was?.revision !== workload.revision) return [];
    const needed = Math.min(was.ready, workload.wanted);
    const hasJustRestarted = (workload.restartAgeSeconds ?? Infinity) < RUNNING_SECONDS;
    const isRefused = !!was.isAdmitted && workload.refusal !== "";
    const isLost = workload.ready < needed || hasJustRestarted || isRefused;
    return isLost ? [{ workload, needed, isRefused }] : [];
  });
}

/**
 * Describes a loss, using one failing pod as an example.
 *
 * @param hostOf maps a Node name to the name that the user knows it by
 */
export function lossText(
  { workload, needed }: WorkloadLoss,
  hostOf: (node: string) => string = (node) => node,
): string {
  const id = workloadId(workload);
  if (workload.ready >= needed) {
    return workload.refusal === ""
      ? `a pod in ${id} has just restarted`
      : `${id} cannot create new pods: ${quoted(workload.refusal)}`;
  }
  const head = `${id} has ${workload.ready} of ${needed} pods ready`;
  const pod = workload.failing.find(({ starting }) => !starting) ?? workload.failing[0];
  if (!pod) return head;
  if (pod.name === "") return `${head}: ${quoted(pod.reason)}`;
  return `${head}; pod ${pod.name}${pod.node && ` on ${hostOf(pod.node)}`}: ${quoted(pod.reason)}`;
}
