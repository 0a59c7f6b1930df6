/** Lists this node's pods in PID 1. Tenants can bind any number of large pods to any node. */
import {
  type Fields,
  type KubeClient,
  type MaybeTruncated,
  type Pod,
  TYPES,
} from "$lib/kube/mod.ts";
import { Scan, type ScanOptions, type SkippedObjects } from "$lib/workloads/mod.ts";

export interface PodQuery<T> extends ScanOptions {
  /** The fields that `keep` reads. */
  readonly fields: Fields;
  /** More terms for the field selector, so that the API server doesn't send unneeded pods. */
  readonly terms?: readonly string[];
  /** Returns the plain data to keep for a pod, or undefined if the caller doesn't need it. */
  readonly keep: (pod: Pod) => T | undefined;
  /** Gets each namespace with pods that are missing from the result, or are truncated in it. */
  readonly skipped: SkippedObjects;
}

/** The memory for one caller. That is more than 1,000 ordinary pods with their status. */
const MAX_MEMORY = 8 * 1024 * 1024;

/** Returns what `keep` makes of a node's pods. The namespaces share a memory limit. */
export async function listPods<T>(
  kube: Pick<KubeClient, "list">,
  node: string,
  signal: AbortSignal,
  { fields, terms = [], keep, ...options }: PodQuery<T>,
): Promise<T[]> {
  const scan = new Scan(kube, { signal }, options);
  const kept = scan.collector<T>("pods on this node", MAX_MEMORY);
  for await (const pod of scan.each<Pod>(TYPES.pods, fields, [`spec.nodeName=${node}`, ...terms])) {
    const { namespace = "", name } = pod.metadata;
    const item = keep(pod);
    if (item === undefined) continue;
    const isTruncated = (item as MaybeTruncated).isTruncated;
    if (isTruncated) scan.skipped.addTruncated(namespace, `Pod ${namespace}/${name}`);
    kept.add(namespace, item);
  }
  return kept.items();
}
