/** Looks for a running etcd cluster among the nodes that talosctl knows. */
import { clusterOf, hasQuorum, isTalos, type NodeReport } from "$lib/diagnosis/mod.ts";
import type { Client } from "../client/client.ts";
import type { KnownNode } from "../client/known_nodes.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";
import { withEndpoint } from "./direct.ts";
import { ask } from "./reports.ts";
import { readEtcdService } from "./talos_nodes.ts";

/** A node that takes longer than this counts as unreachable. */
const SEARCH_MS = 8_000;

interface Search {
  /** Whether to ignore members without quorum, which may be left over from a lost cluster. */
  readonly needsQuorum: boolean;
}

/**
 * Returns the address of a proven control plane node that runs etcd, whether it runs this OS or
 * Talos. Returns undefined if the node of `client` refuses a bootstrap anyway, because its own
 * message is more specific.
 */
export async function findRunningEtcd(
  client: Client,
  known: readonly KnownNode[],
  search: Search,
): Promise<string | undefined> {
  const limited = client.withSignal(AbortSignal.timeout(SEARCH_MS));
  const [own, ...members] = await Promise.all([
    ask(limited, "").catch(() => undefined),
    ...known.map(async (node) => await isMember(limited, node, search) ? node.address : undefined),
  ]);
  client.signal.throwIfAborted();
  if (own && refusesBootstrap(own)) return undefined;
  return members.find((address) => address !== undefined);
}

async function isMember(client: Client, node: KnownNode, search: Search): Promise<boolean> {
  using direct = withEndpoint(client, node.endpoint, []);
  // This computer may only be able to reach the node through an endpoint, or only directly.
  const routes = [direct, client.only(node.address)];
  const answers = await Promise.all(
    routes.map((route) => isMemberAt(route, node.address, search).catch(() => false)),
  );
  return answers.includes(true);
}

async function isMemberAt(route: Client, node: string, { needsQuorum }: Search): Promise<boolean> {
  const report = await ask(route, node);
  if (report.isProven) return needsQuorum ? hasQuorum(report) : runsEtcd(report);
  const talos = isTalos(report) ? await findTalosControlPlane([route]) : undefined;
  if (!talos) return false;
  const { isRunning, isHealthy } = await readEtcdService(talos.client);
  return needsQuorum ? isHealthy : isRunning;
}

/** Whether a node is a worker, or already has etcd data. */
function refusesBootstrap(report: NodeReport): boolean {
  if (!report.answer) return false;
  return !report.isProven || runsEtcd(report) || clusterOf(report) !== undefined;
}

function runsEtcd({ answer }: NodeReport): boolean {
  return Boolean(answer?.state?.etcd);
}
