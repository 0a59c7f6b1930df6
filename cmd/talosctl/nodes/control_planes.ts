/** Finds the control planes of a cluster, also without etcd and Kubernetes. */
import type { Client } from "../client/client.ts";
import type { NodeReport } from "../output/evidence.ts";
import { askCluster } from "../reports.ts";

/**
 * Returns the control planes that have proved their role, and the answers of all nodes. The methods of
 * etcd check the proof again with each call; for others, use `client.only(node).asControlPlane()`.
 *
 * @throws {Error} if there is none
 */
export async function findControlPlanes(
  client: Client,
): Promise<{ nodes: string[]; reports: readonly NodeReport[] }> {
  const { reports } = await askCluster(client);
  const nodes = reports.filter(({ isProven }) => isProven)
    .map(({ target, node }) => target ?? node).sort();
  if (nodes.length > 0) return { nodes, reports };
  const why = reports[0]?.error ?? "the endpoint is a worker, or has a release before v0.3.0";
  throw new Error(`Cannot reach a control plane that has its configuration: ${why}`);
}
