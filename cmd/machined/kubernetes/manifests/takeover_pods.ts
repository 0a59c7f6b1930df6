/** Follows the rolling updates of a takeover, or of its undo. */
import {
  condition,
  describeObject,
  eachObject,
  hasEnded,
  type KubeClient,
  type KubeNode,
  type KubeObject,
  NAME_FIELDS,
  ownerOf,
  type Pod,
  podReady,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import { podProblems } from "./addons.ts";
import { findLive } from "./apply_objects.ts";
import { podsOf, type WorkloadSpec } from "./workloads.ts";

const REVISIONS = { apiVersion: "apps/v1", plural: "controllerrevisions", namespaced: true };
const HASH = "controller-revision-hash";
/** A pod has to stay ready for this long, because flannel and kube-proxy have no probes. */
const SETTLE_MS = 10_000;

type Api = Pick<KubeClient, "delete" | "find" | "list" | "typeOf">;

type Workload = KubeObject & {
  readonly spec: WorkloadSpec & { readonly replicas?: number };
  readonly status?: {
    readonly observedGeneration?: number;
    readonly desiredNumberScheduled?: number;
    readonly replicas?: number;
    readonly updatedReplicas?: number;
    readonly availableReplicas?: number;
  };
};

/** An unfinished rolling update. */
export interface UpdateProgress {
  readonly waiting: string;
  /** Why a pod fails, or an empty string. */
  readonly failure: string;
}

/** Checks the owner too, because a worker can create mirror pods with any labels. */
async function activePods(api: Api, workload: KubeObject, signal: AbortSignal): Promise<Pod[]> {
  const pods = await podsOf(api, workload["spec"] as WorkloadSpec, signal);
  return pods.filter((pod) =>
    workloadId(ownerOf(pod)) === describeObject(workload) && !hasEnded(pod)
  );
}

/** Returns the nodes on which a DaemonSet's pod isn't ready, unless that's true for all. */
export async function nodesWithUnreadyPods(
  api: Api,
  workload: KubeObject,
  signal: AbortSignal,
): Promise<string[]> {
  if (workload.kind !== "DaemonSet") return [];
  const pods = await activePods(api, workload, signal);
  const unready = pods.filter((pod) => !podReady(pod));
  return unready.length === pods.length ? [] : unready.flatMap(({ spec }) => spec?.nodeName ?? []);
}

export async function notReadyNodes(api: Api, signal: AbortSignal): Promise<string[]> {
  const conditions = { type: true, status: true } as const;
  const call = { signal, fields: { metadata: NAME_FIELDS, status: { conditions } } };
  const names: string[] = [];
  for await (const { metadata, status } of eachObject<KubeNode>(api, TYPES.nodes, {}, call)) {
    if (!condition(status?.conditions, "Ready")) names.push(metadata.name);
  }
  return names;
}

/**
 * Returns the progress of a workload's rolling update, or undefined if it has finished.
 *
 * @param ignoredNodes the nodes whose pods can't be expected to start
 */
export async function advanceUpdate(
  api: Api,
  object: KubeObject,
  ignoredNodes: readonly string[],
  signal: AbortSignal,
): Promise<UpdateProgress | undefined> {
  const workload = await findLive(api, object, signal) as Workload | undefined;
  if (!workload) return undefined;
  const { name } = workload.metadata;
  const all = await activePods(api, workload, signal);
  const pods = all.filter(({ spec }) => !ignoredNodes.includes(spec?.nodeName ?? ""));
  const failure = podProblems(name, pods).find(({ code }) => code === "addon.failing")?.detail;
  const progress = (updated: number, total: number) => ({
    waiting: `${name}: ${updated} of ${total} pods are updated`,
    failure: failure ?? "",
  });
  const { spec, status = {} } = workload;
  if (status.observedGeneration !== workload.metadata["generation"]) {
    return progress(0, pods.length);
  }
  if (workload.kind === "Deployment") {
    const { replicas = 0, updatedReplicas = 0, availableReplicas = 0 } = status;
    const wanted = spec.replicas ?? 1;
    // A replica may never have had room, so the rollout's own check decides how many are needed.
    const isDone = updatedReplicas === wanted && replicas === wanted &&
      availableReplicas >= Math.min(wanted, 1);
    return isDone ? undefined : progress(updatedReplicas, wanted);
  }
  const hash = await currentHash(api, workload, signal);
  const outdated = pods.filter(({ metadata }) => metadata.labels?.[HASH] !== hash);
  const isIdle = all.length >= (status.desiredNumberScheduled ?? 0) && pods.every(hasSettled);
  const [next] = outdated;
  if (isIdle && !next) return undefined;
  // Pods on lost nodes use up `maxUnavailable`, and Kubernetes would wait for them indefinitely.
  if (isIdle && next) await api.delete(TYPES.pods, next.metadata, { signal });
  const total = Math.max(pods.length, (status.desiredNumberScheduled ?? 0) - ignoredNodes.length);
  return progress(pods.length - outdated.length, total);
}

function hasSettled(pod: Pod): boolean {
  const ready = pod.status?.conditions?.find(({ type }) => type === "Ready");
  const readyMs = Math.abs(Date.now() - Date.parse(ready?.lastTransitionTime ?? ""));
  return podReady(pod) && !pod.metadata.deletionTimestamp && readyMs >= SETTLE_MS;
}

/** Returns the label value of the pods that have a DaemonSet's current template. */
async function currentHash(api: Api, { spec }: Workload, signal: AbortSignal) {
  const labels = Object.entries(spec.selector.matchLabels).map((pair) => pair.join("="));
  const select = { namespace: "kube-system", labelSelector: labels.join() };
  const fields = { revision: true, metadata: { ...NAME_FIELDS, labels: true } } as const;
  type Revision = KubeObject & { readonly revision: number };
  const { items } = await api.list<Revision>(REVISIONS, select, { signal, fields });
  return items.toSorted((a, b) => b.revision - a.revision)[0]?.metadata.labels?.[HASH];
}
