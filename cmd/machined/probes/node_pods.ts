/** Reads this node's pods once for a round of probes. */
import { hasEnded, type KubeClient, NOT_ENDED, type Pod, podFields } from "$lib/kube/mod.ts";
import { exemptNamespaces, SkippedObjects } from "$lib/workloads/mod.ts";
import type { SkippedObject } from "$proto/cluster/cluster_pb.ts";
import { listPods } from "../kubernetes/node/node_pods.ts";

export interface ProbedPods {
  readonly pods: readonly Pod[];
  /** The namespaces whose pods are not all in `pods`, except for exempt ones. */
  readonly skipped: readonly SkippedObject[];
}

const POD_FIELDS = podFields(
  {
    hostNetwork: true,
    containers: { name: true, resources: { requests: { cpu: true, memory: true } } },
  },
  { labels: true },
);

/** How long one large namespace may delay the probes. */
const SLOW_MS = 5_000;

/** Whether the kubelet has rejected a pod because the node lacks a resource. */
export function isRejected({ status }: Pod): boolean {
  return status?.reason?.startsWith("OutOf") ?? false;
}

/** Returns the pods that haven't ended. For a trial, it also returns the rejected ones. */
export async function readProbedPods(
  kube: Pick<KubeClient, "list">,
  node: string,
  isTrial: boolean,
  signal: AbortSignal,
): Promise<ProbedPods> {
  const skipped = new SkippedObjects();
  const pods = await listPods(kube, node, signal, {
    fields: POD_FIELDS,
    terms: isTrial ? ["status.phase!=Succeeded"] : NOT_ENDED,
    keep: (pod) => !hasEnded(pod) || isRejected(pod) ? pod : undefined,
    skipped,
    slowMs: SLOW_MS,
  });
  const exempt = skipped.list().length > 0 ? await exemptNamespaces(kube, { signal }) : [];
  return { pods, skipped: skipped.list(exempt).filter(({ exempt }) => !exempt) };
}
