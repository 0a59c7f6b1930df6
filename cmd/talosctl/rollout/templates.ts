/** Finds the pod templates with fields that another version of the API server drops. */
import { retry } from "$lib/clock/mod.ts";
import { limitedList, quoted } from "$lib/text/mod.ts";
import { workloadId } from "$lib/workloads/mod.ts";
import { ClusterService, type Workload } from "$proto/cluster/cluster_pb.ts";
import { type Member, POLL_MS } from "./state.ts";

const READ_MS = 60_000;
/** An API server that has just started refuses some requests, and its webhooks can be late. */
const RETRY_MS = 90_000;
const MAX_NAMED = 5;

/**
 * Returns the workloads after a dry run of their pods on the API server of one control plane.
 *
 * @param limitMs how long to repeat it after an error
 */
export function tryTemplates(member: Member, limitMs = RETRY_MS): Promise<Workload[]> {
  return retry(async () => {
    const [answer] = await member.client().asControlPlane()
      .unary(ClusterService.method.workloads, { admission: true }, { timeoutMs: READ_MS });
    return answer!.message.workloads;
  }, { pauseMs: POLL_MS, limitMs, signal: member.client().signal });
}

/**
 * Describes the fields that new pods lack now and did not lack `before`, or returns undefined. A
 * field that was already missing has been removed by a webhook.
 */
export function droppedFieldsText(
  before: readonly Workload[],
  now: readonly Workload[],
): string | undefined {
  const earlier = new Map(before.map((workload) => [workloadId(workload), workload]));
  const losses = now.flatMap((workload) => {
    const was = earlier.get(workloadId(workload));
    if (was && !was.admitted) return [];
    const field = workload.droppedFields.find((path) => !was?.droppedFields.includes(path));
    return field === undefined ? [] : `${workloadId(workload)} would lose ${quoted(field)}`;
  });
  return losses.length === 0 ? undefined : `new pods in ${limitedList(losses, MAX_NAMED)}`;
}
