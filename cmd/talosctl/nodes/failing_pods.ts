/** Asks a control plane which of the user's pods fail. */
import {
  diagnose,
  type Diagnosis,
  kubernetesNodeOf,
  listedMembers,
  type PodFault,
  podFaults,
  type RecentChanges,
  withPodFaults,
} from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { skippedText } from "$lib/workloads/mod.ts";
import { ClusterService, WorkloadsRequest_Changes as Changes } from "$proto/cluster/cluster_pb.ts";
import type { Client } from "../client/client.ts";
import type { Reports } from "./reports.ts";

const READ_MS = 20_000;

/** What a control plane says about the user's pods. */
export interface PodReport {
  readonly faults: readonly PodFault[];
  readonly recent: RecentChanges;
  /** The objects that it has left out, each with the reason. */
  readonly skipped: readonly string[];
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

/** Returns the failing pods, or undefined if they cannot be read. */
async function readPodFaults(
  client: Client,
  { reports, others = [] }: Reports,
  { isWholeCluster, namespace }: PodScope,
  changes: Changes,
): Promise<PodReport | undefined> {
  const cluster = [...reports, ...others];
  // A control plane that has just listed the nodes does not keep the command waiting.
  const reader = cluster.find(({ isProven, answer }) => isProven && answer?.members?.complete);
  if (!reader) return undefined;
  const request = { reasons: true, withExempt: true, changes };
  const [answer] = await client.only(reader.target ?? reader.node).asControlPlane()
    .unary(ClusterService.method.workloads, request, { timeoutMs: READ_MS })
    .catch(() => []);
  if (!answer) return undefined;
  const nodeOf = (name: string) =>
    cluster.find((one) => kubernetesNodeOf(one, cluster)?.name === name)?.node ??
      listedMembers(cluster)?.nodes.find((one) => one.name === name)?.address ?? name;
  const workloads = answer.message.workloads
    .filter((workload) => namespace === undefined || workload.namespace === namespace);
  const faults = podFaults(workloads, nodeOf)
    .filter(({ node }) => isWholeCluster || reports.some((one) => one.node === node));
  const recent = { changes: answer.message.changes, workloads: answer.message.workloads, nodeOf };
  return { faults, recent, skipped: answer.message.skipped.map(skippedText) };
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
): Promise<{ readonly diagnosis: Diagnosis; readonly pods: PodReport | undefined }> {
  const { reports, others = [] } = asked;
  const ofNodes = diagnose(reports, Date.now(), { others, flags });
  const pods = await readPodFaults(client, asked, scope, changesToRead(ofNodes, scope));
  if (!pods) return { diagnosis: ofNodes, pods };
  const { faults, recent } = pods;
  const cluster = [...reports, ...others];
  const context = { nowMs: Date.now(), recent, cluster, flags };
  const { nodes, causes } = withPodFaults(ofNodes, faults, context);
  const compared = await Promise.all(causes.map(async (cause) => {
    if (cause.code !== "workload.failsOnNode") return cause;
    const { withDifferences } = await import("./node_differences.ts");
    return await withDifferences(client, cause, faults, cluster);
  }));
  return { diagnosis: { nodes, causes: compared }, pods };
}
