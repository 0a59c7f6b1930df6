/**
 * Finds this node's gateways and the other nodes. It reads the nodes from the tables of flannel's
 * tunnel, because a worker may not list Nodes.
 */
import { NetlinkSocket } from "$ffi/netlink.ts";
import {
  decodeNeighbor,
  decodeRoute,
  encodeNeighborQuery,
  encodeRouteLookup,
  isInNetwork,
  type NeighborEntry,
  NetlinkClient,
  parseCidr,
  type Route,
  RTM,
} from "$lib/codec/mod.ts";
import { exists, readIfPresent } from "$lib/files/mod.ts";
import { type KubeNode, nodeAddress } from "$lib/kube/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { connects, ping } from "./packets.ts";
import type { Peer } from "./context.ts";

const TUNNELS = ["flannel.1", "flannel-v6.1"];
/** The size of a ping that fits the MTU of every link, with IPv4 and IPv6. */
export const SMALL_PING_BYTES = 68;

/**
 * Returns whether the pod network is flannel itself. Canal also uses flannel's tunnel, but not the
 * bridge cni0.
 */
export async function hasPlainFlannel(): Promise<boolean> {
  const has = (name: string) => exists(`/sys/class/net/${name}`);
  return await has("cni0") && (await has("flannel.1") || await has("flannel-v6.1"));
}

/** Returns the other nodes, or an empty list if the pod network is not flannel. */
export async function flannelPeers(): Promise<Peer[]> {
  const indexes = await Promise.all(
    TUNNELS.map(async (name) => Number(await readIfPresent(`/sys/class/net/${name}/ifindex`))),
  );
  if (indexes.every(Number.isNaN)) return [];
  using socket = new NetlinkSocket("ROUTE");
  const netlink = new NetlinkClient(socket);
  const list = (table: "neighbors" | "forwarding") =>
    netlink.dump({ type: RTM.GETNEIGH, payload: encodeNeighborQuery(table), what: `list ${table}` })
      .flatMap(({ payload }) => decodeNeighbor(payload) ?? [])
      .filter(({ index }) => indexes.includes(index));
  return peersIn(list("neighbors"), list("forwarding"));
}

/**
 * Returns the peers of a VXLAN device, by joining its neighbour table and its forwarding table on
 * the hardware address.
 */
export function peersIn(
  neighbors: readonly NeighborEntry[],
  forwarding: readonly NeighborEntry[],
): Peer[] {
  const hosts = new Map(forwarding.map(({ mac, address }) => [mac, address]));
  return neighbors.flatMap(({ mac, address }) => {
    const host = hosts.get(mac);
    return host === undefined ? [] : [{ address, host }];
  });
}

/**
 * Replaces each peer's host address with the address in its Node object. If the tunnel has a wrong
 * address, the peer's machine would otherwise seem to be off.
 */
export function withNodeAddresses(peers: readonly Peer[], nodes: readonly KubeNode[]): Peer[] {
  return peers.map((peer) => {
    const node = nodes.find(({ spec }) =>
      spec?.podCIDRs?.some((one) => one.startsWith(`${peer.address}/`))
    );
    if (!node) return peer;
    const host = nodeAddress(node) || peer.host;
    return { ...peer, host, node, ...host !== peer.host && { detour: peer.host } };
  });
}

/** Returns the peer that runs the pod at `ip`. All pod subnets are as large as this node's. */
export function peerOfPod(own: KubeNode, peers: readonly Peer[], ip: string): Peer | undefined {
  const size = (own.spec?.podCIDRs ?? []).map((subnet) => parseCidr(subnet))
    .find(({ address }) => address.includes(":") === ip.includes(":"));
  return size && peers.find(({ address }) => isInNetwork(ip, { ...size, address }));
}

/**
 * Returns whether a machine answers a ping or accepts a connection to apid. Probes ignore failures
 * that are caused by a machine that is off.
 */
export async function isOn(host: string, signal: AbortSignal): Promise<boolean> {
  const [echo, hasApi] = await Promise.all([
    ping({ signal }, host, SMALL_PING_BYTES),
    connects({ signal }, host, APID_PORT),
  ]);
  return echo === "answered" || hasApi;
}

/** Returns the route that the kernel chooses for an address, or undefined if it has none. */
export function routeTo(address: string): Route | undefined {
  using socket = new NetlinkSocket("ROUTE");
  const [answer] = new NetlinkClient(socket).request(
    { type: RTM.GETROUTE, payload: encodeRouteLookup(address), what: "find route" },
    ["ENETUNREACH", "EHOSTUNREACH", "EACCES", "EINVAL"],
  );
  return answer && decodeRoute(answer.payload);
}

/** The next hop of an IPv4 route. */
export interface Gateway {
  readonly device: string;
  readonly address: string;
  readonly isDefault: boolean;
}

/** Returns the rows of a table in /proc/net, including the row of headings. */
export async function readRows(path: string): Promise<string[][]> {
  return (await Deno.readTextFile(path)).split("\n").map((row) => row.split(/\s+/));
}

/** Returns the gateways of the main routing table. */
export async function listGateways(directory = "/proc/net"): Promise<Gateway[]> {
  return (await readRows(`${directory}/route`))
    .filter(([, , via = ""]) => /^(?!0+$)[\dA-F]{8}$/i.test(via))
    .map(([device = "", target, via = ""]) => ({
      device,
      address: Uint8Array.fromHex(via).reverse().join("."),
      isDefault: target === "00000000",
    }));
}
