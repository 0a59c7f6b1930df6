/** Asks a control plane which of the user's pods fail. */
import { create } from "@bufbuild/protobuf";
import {
  diagnose,
  type Diagnosis,
  hasQuorum,
  kubernetesNodeOf,
  listedMembers,
  listFault,
  type NodeReport,
  type PodFault,
  podFaults,
  type RecentChanges,
  withPodFaults,
  withSchedulingOutages,
} from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import {
  ClusterService,
  SkippedObjectSchema,
  type Workloads,
  WorkloadsRequest_Changes as Changes,
} from "$proto/cluster/cluster_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf } from "../client/errors.ts";
import type { Reports } from "./reports.ts";
import { skippedWorkloads, type Unchecked, unreadWorkloads } from "./unchecked.ts";

/** A control plane gives up after 50 seconds, and then names the namespace that was slow. */
const READ_MS = 60_000;

/** What a control plane says about the user's pods. */
export interface PodReport {
  readonly faults: readonly PodFault[];
  readonly recent: RecentChanges;
  /** The optional checks that have run. */
  readonly checked: readonly string[];
}

export interface PodResult {
  /** Undefined if the workloads were not read. */
  readonly pods?: PodReport | undefined;
  /** Empty if everything was read, or if this cluster has no workloads that could be read. */
  readonly unchecked: readonly Unchecked[];
}

/** Selects the pods to report. */
interface PodScope {
  /** If false, only the pods on the nodes that the user has asked about are reported. */
  readonly isWholeCluster: boolean;
  /** Default: all namespaces. */
  readonly namespace?: string | undefined;
  /** Whether the causes get the recent changes in Kubernetes. */
  readonly wantsChanges: boolean;
}

/** Returns the failing pods, and what could not be checked. */
async function readPodFaults(
  client: Client,
  { reports, others = [] }: Reports,
  { isWholeCluster, namespace }: PodScope,
  changes: Changes,
): Promise<PodResult> {
  const cluster = [...reports, ...others];
  // A control plane that has just listed the nodes does not keep the command waiting.
  const reader = cluster.find(({ isProven, answer }) => isProven && answer?.members?.complete);
  if (!reader) return { unchecked: withoutKubernetes(cluster) };
  let list: Workloads;
  try {
    list = await listWorkloads(client.only(reader.target ?? reader.node), changes);
  } catch (error) {
    client.signal.throwIfAborted();
    const { status, reason } = failureOf("", error);
    // A Talos control plane doesn't have the method, so the check doesn't apply.
    return { unchecked: status === "Unimplemented" ? [] : [unreadWorkloads(quoted(reason))] };
  }
  const nodeOf = (name: string) =>
    cluster.find((one) => kubernetesNodeOf(one, cluster)?.name === name)?.node ??
      listedMembers(cluster)?.nodes.find((one) => one.name === name)?.address ?? name;
  const workloads = list.workloads
    .filter((workload) => namespace === undefined || workload.namespace === namespace);
  const faults = podFaults(workloads, nodeOf)
    .filter(({ node }) => isWholeCluster || reports.some((one) => one.node === node));
  const recent = { changes: list.changes, workloads: list.workloads, nodeOf };
  const skipped = list.skipped
    .filter((object) => namespace === undefined || object.namespace === namespace);
  return {
    pods: { faults, recent, checked: list.checked },
    unchecked: skipped.map(skippedWorkloads),
  };
}

/** A cluster has no workloads to check until etcd has been bootstrapped. */
function withoutKubernetes(cluster: readonly NodeReport[]): Unchecked[] {
  const hasFailed = cluster.some((report) => hasQuorum(report) && report.answer?.members?.error);
  const fault = hasFailed ? listFault(cluster) : undefined;
  return fault === undefined ? [] : [unreadWorkloads(fault)];
}

/** Lists all workloads. If that fails while Kubernetes is up, it leaves out exempt namespaces. */
async function listWorkloads(controlPlane: Client, changes: Changes): Promise<Workloads> {
  const list = async (withExempt: boolean) => {
    const request = { reasons: true, allKinds: true, withExempt, changes };
    const [answer] = await controlPlane.asControlPlane()
      .unary(ClusterService.method.workloads, request, { timeoutMs: READ_MS });
    return answer!.message;
  };
  try {
    return await list(true);
  } catch (error) {
    const { status, reason } = failureOf("", error);
    if (status !== "Aborted") throw error;
    const rest = await list(false);
    const skipped = create(SkippedObjectSchema, {
      object: "exempt namespaces",
      reason,
      exempt: true,
    });
    return { ...rest, skipped: [...rest.skipped, skipped] };
  }
}

/** The changes take about twenty lists, which a cluster without a problem does not need. */
function changesToRead({ causes }: Diagnosis, { wantsChanges }: PodScope): Changes {
  if (!wantsChanges) return Changes.NEVER;
  const hasProblem = causes.some(({ code }) => !problemType(code).isHistory);
  return hasProblem ? Changes.ALWAYS : Changes.ON_FAILURE;
}

/** Returns the problems of the nodes, together with the pods that fail. */
export async function diagnoseWithPods(
  client: Client,
  asked: Reports,
  { flags = [], ...scope }: PodScope & { readonly flags?: string[] },
): Promise<PodResult & { readonly diagnosis: Diagnosis }> {
  const { reports, others = [] } = asked;
  const ofNodes = withSchedulingOutages(diagnose(reports, Date.now(), { others, flags }));
  const changes = changesToRead(ofNodes, scope);
  const { pods, unchecked } = await readPodFaults(client, asked, scope, changes);
  if (!pods) return { diagnosis: ofNodes, unchecked };
  const { faults, recent } = pods;
  const cluster = [...reports, ...others];
  const context = { nowMs: Date.now(), recent, cluster, flags };
  const { nodes, causes } = withPodFaults(ofNodes, faults, context);
  const compared = await Promise.all(causes.map(async (cause) => {
    if (cause.code !== "workload.failsOnNode") return cause;
    const { withDifferences } = await import("./node_differences.ts");
    return await withDifferences(client, cause, faults, cluster);
  }));
  return { diagnosis: { nodes, causes: compared }, pods, unchecked };
}
