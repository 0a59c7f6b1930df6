/** Finds the control planes of a cluster, also without etcd and Kubernetes. */
import { isTalos, type NodeReport, talosObstacle } from "$lib/diagnosis/mod.ts";
import type { Members } from "$lib/kube/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { isUnproven } from "../client/control_plane.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import { talosFailure } from "../client/talos.ts";
import { askCluster } from "./reports.ts";

const PROOF_MS = 10_000;

/**
 * Returns the control planes that have proved their role, and the answers of all nodes. The methods
 * of etcd check the proof again with each call; for others, use
 * `client.only(node).asControlPlane()`.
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
  const talos = reports.find((one) => isTalos(one) && one.isControlPlane) ?? reports.find(isTalos);
  if (talos?.talosVersion) throw new NodesError([talosFailure(talos.node, talos.talosVersion)]);
  const why = reports[0]?.error ?? "the endpoint is a worker";
  throw new Error(`Cannot reach a configured control plane node: ${why}`);
}

/**
 * Corrects the roles that Kubernetes lists. A node without the proof is a worker, and a worker
 * whose address leads to a listed control plane is left out. Silent nodes keep their roles.
 *
 * @param action what the caller is about to do to all nodes, such as "upgrade Kubernetes"
 * @throws {Error} if a node runs Talos
 */
export async function provenMembers(
  client: Client,
  listed: Members,
  action: string,
): Promise<Members> {
  const roles = new Map<string, Role>();
  await Promise.all([...new Set([...listed.controlPlane, ...listed.workers])].map(async (node) => {
    roles.set(node, await askRole(client, node));
  }));
  const obstacle = talosObstacle([...roles].map(([name, role]) => ({ name, ...role })));
  if (obstacle) throw new Error(`Cannot ${action}: ${obstacle}`);
  const controlPlane = [...new Set(listed.controlPlane)].filter((node) =>
    !roles.get(node)?.isWorker
  );
  const hostnames = controlPlane.flatMap((node) => roles.get(node)?.hostname ?? []);
  const isAlias = (node: string) => hostnames.some((name) => name === roles.get(node)?.hostname);
  const workers = [...roles.keys()].filter((node) =>
    !controlPlane.includes(node) && !isAlias(node)
  );
  const order = [...listed.workers, ...listed.controlPlane];
  return { controlPlane, workers: workers.sort((a, b) => order.indexOf(a) - order.indexOf(b)) };
}

/** All fields are absent for a node that does not answer. */
interface Role {
  /** Only control planes report their host name. */
  readonly hostname?: string | undefined;
  readonly isWorker?: boolean;
  readonly talosVersion?: string | undefined;
}

async function askRole(client: Client, node: string): Promise<Role> {
  try {
    const [answer] = await client.only(node)
      .unary(MachineService.method.hostname, {}, { timeoutMs: PROOF_MS, controlPlanesOnly: true });
    return { hostname: answer?.message.hostname };
  } catch (error) {
    client.signal.throwIfAborted();
    if (!isUnproven(error)) return {};
    return { isWorker: true, talosVersion: failureOf(node, error).talosVersion };
  }
}
