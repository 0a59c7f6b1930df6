/**
 * Examines a cluster for `why`, `status` and `health`. They all get the same diagnosis, and differ
 * only in what they leave out.
 */
import { diagnose, type DiagnosisWithHistory, isTalos, withHistory } from "$lib/diagnosis/mod.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { talosFailure } from "../client/talos.ts";
import { diagnoseWithPods, type PodResult } from "./failing_pods.ts";
import { ask, askNodes, type Reports, withProbes } from "./reports.ts";
import { preventedProbes, unjudgedNodes } from "./unchecked.ts";

export interface ExamineOptions {
  /** The nodes to ask. If it is empty, the whole cluster is asked. */
  readonly nodes: readonly string[];
  /** Whether the nodes first try what pods do, for which they start one. */
  readonly probes: boolean;
  /** Whether the probes also ping running pods, and measure the loss of packets. */
  readonly measure?: boolean;
  /** Whether to include the workloads of all namespaces, or only those of kube-system. */
  readonly workloads: "all" | "kube-system";
  /** Whether to ask the rest of the cluster even if the answers of `nodes` need no comparison. */
  readonly wantsOthers?: boolean;
  /** Whether to read the recent changes in Kubernetes. They never decide the exit status. */
  readonly wantsChanges?: boolean;
  /** The flags that select the cluster in the commands of a remedy, such as `--context`. */
  readonly flags: string[];
}

export interface Examination extends Reports, PodResult {
  readonly diagnosis: DiagnosisWithHistory;
  /** A line for each Talos node, with its version. */
  readonly talosNotes: readonly string[];
}

/**
 * Asks the nodes, tests the way to those that do not answer, and reads the workloads.
 *
 * @throws {Error} if the talosconfig fits no node
 */
export async function examine(client: Client, options: ExamineOptions): Promise<Examination> {
  const { nodes, probes, workloads, flags } = options;
  const { measure = false, wantsOthers = false, wantsChanges = false } = options;
  const answers = await askNodes(client, nodes, { probes, measure, wantsOthers });
  const asked = await withProbes(client, answers);
  const scope = {
    isWholeCluster: nodes.length === 0,
    namespace: workloads === "all" ? undefined : workloads,
    wantsChanges,
    flags,
  };
  const { diagnosis, pods, unchecked } = await diagnoseWithPods(client, asked, scope);
  const { reports, others = [] } = asked;
  const unjudged = unjudgedNodes(reports, [...reports, ...others]);
  const talosNotes = reports.filter(isTalos).map(({ node, talosVersion }) =>
    `${node} runs Talos ${talosVersion}, so it is checked only through Kubernetes and etcd.`
  );
  return {
    ...asked,
    talosNotes,
    diagnosis: withHistory(diagnosis),
    pods,
    unchecked: [...unchecked, ...preventedProbes(reports), ...unjudged],
  };
}

/** Asks a machine in maintenance mode, which knows no other nodes and no workloads. */
export async function examineInMaintenance(
  client: Client,
  node: string,
  flags: readonly string[],
): Promise<Examination> {
  const report = await ask(client, node);
  if (report.talosVersion) throw new NodesError([talosFailure(node, report.talosVersion)]);
  const reports = [report];
  const diagnosis = withHistory(diagnose(reports, Date.now(), { flags }));
  return { reports, notes: [], talosNotes: [], diagnosis, unchecked: [] };
}
