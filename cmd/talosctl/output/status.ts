/** The state of a cluster, with one row for each node. */
import {
  clusterProblem,
  type Diagnosis,
  hasQuorum,
  isReplaced,
  isSerious,
  isTalos,
  kubernetesNodeOf,
  type NodeReport,
} from "$lib/diagnosis/mod.ts";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";

/**
 * `talosctl status -o json` prints one for each node. An empty text means unknown, or does not
 * apply.
 */
export interface NodeStatus {
  readonly node: string;
  readonly hostname: string;
  readonly role: string;
  /** Begins with "Talos " if the node runs Talos. */
  readonly version: string;
  readonly kubelet: string;
  /** Null if Kubernetes has not listed the node. */
  readonly ready: boolean | null;
  readonly cordoned: boolean;
  readonly etcd: "healthy" | "slow" | "no quorum" | "down" | "replaced" | "split" | "";
  readonly trial: string;
  /** The most important root cause on the node, or else the one elsewhere that affects it. */
  readonly problem: { code: string; summary: string; node: string; serious: boolean } | null;
}

const ETCD = {
  [EtcdState.UNSPECIFIED]: "down",
  [EtcdState.NO_QUORUM]: "no quorum",
  [EtcdState.QUORUM]: "healthy",
} as const;

function etcdColumn(report: NodeReport, cluster: readonly NodeReport[]): NodeStatus["etcd"] {
  if (report.isEtcdMember) return hasQuorum(report) ? "healthy" : "down";
  const state = report.answer?.state;
  if (state?.machineType !== "controlplane") return "";
  if (isReplaced(report, cluster)) return "replaced";
  if (clusterProblem(report, cluster)) return "split";
  const isStalling = report.answer?.problems.some(({ code }) => code === "etcd.stalling");
  return isStalling && hasQuorum(report) ? "slow" : ETCD[state.etcd] ?? "";
}

/** Returns control planes first. `cluster` has all nodes that were asked. */
export function nodeStatuses(
  reports: readonly NodeReport[],
  cluster: readonly NodeReport[],
  { causes }: Diagnosis,
): NodeStatus[] {
  return reports.map((report): NodeStatus => {
    const { node, name = "", answer, talosVersion, isDirect } = report;
    const state = isTalos(report) ? undefined : answer?.state;
    const listed = kubernetesNodeOf(report, cluster);
    const isInFolder = isDirect && name !== "";
    const isControlPlane = isInFolder ? report.isControlPlane : report.isEtcdMember ??
      cluster.some((one) => one.answer?.members?.controlPlanes.includes(node));
    const otherRole = listed || isInFolder ? "worker" : "";
    const cause = causes.find(({ nodes }) => nodes.includes(node)) ??
      causes.find(({ consequences }) => consequences.some(({ nodes }) => nodes.includes(node)));
    return {
      node,
      hostname: answer?.hostname ?? listed?.name ?? name,
      role: state?.machineType ?? (isControlPlane ? "controlplane" : otherRole),
      version: talosVersion ? `Talos ${talosVersion}` : state?.version ?? "",
      kubelet: listed?.kubeletVersion ?? "",
      ready: listed?.ready ?? null,
      cordoned: listed?.cordoned ?? false,
      etcd: etcdColumn(report, cluster),
      trial: state?.trial ?? "",
      problem: cause
        ? {
          code: cause.code,
          summary: cause.summary,
          node: cause.nodes.includes(node) ? node : cause.nodes[0] ?? "",
          serious: isSerious(cause),
        }
        : null,
    };
  }).toSorted((a, b) =>
    Number(b.role === "controlplane") - Number(a.role === "controlplane") ||
    Number(a.node > b.node) - Number(a.node < b.node)
  );
}

function problemCell(node: string, problem: NodeStatus["problem"]): string {
  if (!problem) return "";
  if (problem.node === node) return problem.summary;
  // Its summary would read as if the node in this row were unreachable.
  if (problem.code === "node.unreachable") return `Affected by the outage of ${problem.node}`;
  return `${problem.summary} (${problem.node})`;
}

export function statusRows(statuses: readonly NodeStatus[]): string[][] {
  const rows = statuses.map(({ node, ready, problem, ...one }) =>
    [
      node,
      one.hostname,
      one.role,
      one.version,
      one.kubelet,
      ready === null ? "" : `${ready ? "yes" : "no"}${one.cordoned ? ", cordoned" : ""}`,
      one.etcd,
      one.trial,
      problemCell(node, problem),
    ].map((cell) => cell || "-")
  );
  return [
    ["NODE", "HOSTNAME", "ROLE", "VERSION", "KUBELET", "READY", "ETCD", "TRIAL", "PROBLEM"],
    ...rows,
  ];
}
