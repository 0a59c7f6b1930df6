/**
 * Examines a cluster for `why`, `status` and `health`. All three use the same diagnosis, and only
 * differ in what they skip.
 */
import { unlessAborted } from "$lib/clock/mod.ts";
import { diagnose, type DiagnosisWithHistory, isTalos, withHistory } from "$lib/diagnosis/mod.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import type { KnownNode } from "../client/known_nodes.ts";
import { talosFailure } from "../client/talos.ts";
import {
  askDirectly,
  connectToAnyEndpoint,
  failedEndpoints,
  outageReports,
  selectedEndpoints,
  withEndpoint,
} from "./direct.ts";
import { diagnoseWithPods, type PodResult } from "./failing_pods.ts";
import { ask, askNodes, type Reports, withProbes } from "./reports.ts";
import { preventedProbes, unjudgedNodes } from "./unchecked.ts";

export interface ExamineOptions {
  /** The nodes to query. Empty means the whole cluster. */
  readonly nodes: readonly string[];
  /** The nodes to call directly if no endpoint is working. They must include the endpoints. */
  readonly known: readonly KnownNode[];
  /** Whether the nodes run their probes first, which involves starting a pod. */
  readonly probes: boolean;
  /** Whether the probes also ping running pods and measure packet loss. */
  readonly measure?: boolean;
  /** Whether to include workloads from all namespaces or only from kube-system. */
  readonly workloads: "all" | "kube-system";
  /** Whether to query the rest of the cluster even if `nodes` can be diagnosed without it. */
  readonly wantsOthers?: boolean;
  /** Whether to read recent changes in Kubernetes. They never affect the exit status. */
  readonly wantsChanges?: boolean;
  /** Flags such as `--context`, added to suggested commands so that they select this cluster. */
  readonly flags: string[];
}

export interface Examination extends Reports, PodResult {
  readonly diagnosis: DiagnosisWithHistory;
  /** A line for each Talos node, with its version. */
  readonly talosNotes: readonly string[];
}

/**
 * Queries the nodes, probes the network path to unresponsive ones, and reads the workloads.
 * If no endpoint is working, it calls the known nodes directly.
 *
 * @throws {Error} if no node accepts the talosconfig
 */
export async function examine(client: Client, options: ExamineOptions): Promise<Examination> {
  const forwarded = await askThroughEndpoints(client, options);
  if (forwarded) return await conclude(client, forwarded, options);

  const { known, probes, measure } = options;
  const direct = await askDirectly(client, known, { members: true, probes, measure });
  const controlPlane = direct.find(({ isProven }) => isProven);
  if (!controlPlane) return await conclude(client, outageReports(direct), options);

  using detour = withEndpoint(client, controlPlane.endpoint);
  const asked = selectedEndpoints(direct, options.nodes) ??
    await askThroughEndpoints(detour, options) ?? { reports: direct, notes: [] };
  const examination = await conclude(detour, asked, options);
  const failed = failedEndpoints(direct, controlPlane.node);
  const note = `Other commands may need --endpoints ${controlPlane.endpoint}.`;
  return {
    ...examination,
    notes: [...examination.notes, note],
    unchecked: [...failed, ...examination.unchecked],
  };
}

/** Returns undefined if a call has failed at an endpoint, which says nothing about its node. */
async function askThroughEndpoints(
  client: Client,
  { nodes, probes, measure = false, wantsOthers = false }: ExamineOptions,
): Promise<Reports | undefined> {
  if (!await unlessAborted(connectToAnyEndpoint(client), client.signal)) return undefined;
  const answers = await askNodes(client, nodes, { probes, measure, wantsOthers });
  if (answers.reports.some(({ hasNoEndpoint }) => hasNoEndpoint)) return undefined;
  return await withProbes(client, answers);
}

async function conclude(
  client: Client,
  asked: Reports,
  { nodes, workloads, flags, wantsChanges = false }: ExamineOptions,
): Promise<Examination> {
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
    `${node} runs Talos ${talosVersion}, so it can only be checked through Kubernetes and etcd.`
  );
  return {
    ...asked,
    talosNotes,
    diagnosis: withHistory(diagnosis),
    pods,
    unchecked: [...unchecked, ...preventedProbes(reports), ...unjudged],
  };
}

/** Examines a machine in maintenance mode, which knows nothing about other nodes or workloads. */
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
