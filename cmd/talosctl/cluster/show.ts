/** Prints a local cluster. */
import type { Session } from "../session.ts";
import type { ClusterState } from "./state.ts";
import { humanBytes } from "../output/format.ts";
import { haveSwitch } from "./plan.ts";

/** Prints a cluster as `cluster show` does. */
export function show({ out }: Session, state: ClusterState): void {
  out.record(clusterRows(state));
  if (!out.encode) out.write("\nNODES:\n\n");
  out.table(clusterNodeRows(state));
}

/** Returns the first part of `cluster show`. */
export function clusterRows(state: ClusterState): string[][] {
  const { provisioner, name, network, endpoint } = state;
  return [
    ["PROVISIONER", provisioner],
    ["NAME", name],
    ["NETWORK NAME", network.name],
    ["NETWORK CIDR", network.cidr],
    ["NETWORK GATEWAY", network.gateway],
    ["NETWORK MTU", String(network.mtu)],
    ...endpoint === undefined ? [] : [["KUBERNETES ENDPOINT", endpoint]],
  ];
}

/**
 * Returns the node table of `cluster show`, sorted by name. With several machines, each has an
 * address in their network and one for this host. The latter is the last column, because Talos 0.9
 * does not have it.
 */
export function clusterNodeRows({ nodes }: ClusterState): string[][] {
  const switched = haveSwitch(nodes);
  const rows = nodes.toSorted((a, b) => a.name < b.name ? -1 : 1).map((node) => [
    node.name,
    node.type,
    switched ? node.ip : node.address,
    node.cpus > 0 ? node.cpus.toFixed(2) : "-",
    node.memoryBytes > 0 ? humanBytes(node.memoryBytes) : "-",
    node.diskBytes > 0 ? humanBytes(node.diskBytes) : "-",
    ...switched ? [node.address] : [],
  ]);
  const header = ["NAME", "TYPE", "IP", "CPU", "RAM", "DISK"];
  return [switched ? [...header, "ENDPOINT"] : header, ...rows];
}
