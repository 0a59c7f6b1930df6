/** The rule for workloads: what was ready before a change has to be ready again. */
import { quoted } from "$lib/text/mod.ts";
import { workloadId } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";

/** A workload as it was before a change. */
export interface RequiredWorkload {
  /** Such as `Deployment shop/web`. */
  readonly id: string;
  readonly revision: string;
  readonly ready: number;
  /** Whether the API server has accepted a new pod of it in a dry run. */
  readonly isAdmitted?: boolean;
  /** Whether a probe of one of its ready pods was already failing from time to time. */
  readonly isFlapping?: boolean;
}

/** A workload whose pods have restarted in this time can fail at any moment by itself. */
export const STABLE_SECONDS = 600;

/**
 * Returns the workloads that have to be ready after a change. One is ignored if it has no
 * ready pod, is in a rolling update, or has a pod that restarted within `stableSeconds`.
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

/** A workload with fewer ready pods than it needs, or whose pods restart or would be refused. */
export interface WorkloadLoss {
  readonly workload: Workload;
  readonly needed: number;
  /** Whether the API server has accepted its pods before, and would refuse them now. */
  readonly isRefused?: boolean;
}

/** A container that keeps exiting is ready in between, so it has to run this long to count. */
export const RUNNING_SECONDS = 20;

/**
 * Returns the required workloads with fewer ready pods than both before and specified now.
 * One that the user has deleted or given another pod template is not required any more.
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
 * Describes a loss with one of its pods.
 *
 * @param hostOf returns the name by which the user knows a Node
 */
export function lossText(
  { workload, needed }: WorkloadLoss,
  hostOf: (node: string) => string = (node) => node,
): string {
  const id = workloadId(workload);
  if (workload.ready >= needed) {
    return workload.refusal === ""
      ? `a pod of ${id} has just restarted`
      : `${id} would get no new pod: ${quoted(workload.refusal)}`;
  }
  const head = `${id} has ${workload.ready} of ${needed} pods ready`;
  const pod = workload.failing.find(({ starting }) => !starting) ?? workload.failing[0];
  if (!pod) return head;
  if (pod.name === "") return `${head}: ${quoted(pod.reason)}`;
  return `${head}; pod ${pod.name}${pod.node && ` on ${hostOf(pod.node)}`}: ${quoted(pod.reason)}`;
}
