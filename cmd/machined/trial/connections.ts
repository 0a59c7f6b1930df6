/**
 * Finds out whether a new firewall locks out hosts that this node needs. Probes cannot show that:
 * the node still reaches those hosts, and their open connections survive until the next restart.
 * So the rules are compared with the addresses from which these hosts connect.
 */
import { isIP } from "node:net";
import { NetlinkSocket } from "$ffi/netlink.ts";
import {
  formatIp,
  isInNetwork,
  NetlinkClient,
  parseCidr,
  parseIp,
  WireguardKernel,
} from "$lib/codec/mod.ts";
import {
  admits,
  firewallOf,
  isClosed,
  isControlPlane,
  type MachineConfig,
  type Port,
  tunnelPeers,
} from "$lib/config/mod.ts";
import { parseSockets, type SocketRow } from "$lib/procfs/mod.ts";
import { APID_PORT, TRUSTD_PORT } from "$lib/role/paths.ts";
import { clusterNetwork, localApiPort } from "../config/cluster_network.ts";
import type { NeededConnection } from "../config/state.ts";
import { ETCD_PEER_PORT } from "../etcd/data.ts";
import { hasFlannelTunnel, KUBELET_PORT } from "../settings/firewall_ruleset.ts";
import type { Regression } from "./health.ts";

/** The other end of a connection to a port of this machine. */
type Peer = Pick<SocketRow, "localport" | "remoteip">;

/** The other hosts that the node knows about before a change. */
export interface KnownHosts {
  /** The address of the client. Another node may have forwarded its call. */
  readonly client: string | undefined;
  readonly peers: readonly Peer[];
  readonly controlPlanes: readonly string[];
  /** The addresses of the workers. The list is empty on a worker, which may not list Nodes. */
  readonly workers: readonly string[];
  readonly own: readonly string[];
  /** The names of this node's links. */
  readonly links: readonly string[];
  /** The addresses of WireGuard peers by their public key. */
  readonly endpoints?: ReadonlyMap<string, string>;
}

const FLANNEL_PORT = 4789;
/** Maximum number of hosts that are checked for one port. It keeps the baseline on STATE small. */
const MAX_HOSTS = 50;
const TCP_ESTABLISHED = 1;

/** Returns the TCP connections of this machine. */
export async function connectedPeers(): Promise<Peer[]> {
  const tables = await Promise.all(
    // IPv6 may be disabled.
    ["tcp", "tcp6"].map((name) => Deno.readTextFile(`/proc/net/${name}`).catch(() => "")),
  );
  return [...parseSockets(tables.join("")).filter(({ state }) => state === TCP_ESTABLISHED)];
}

/** Returns the addresses at which the kernel has last seen the WireGuard peers. */
export function peerEndpoints({ machine }: MachineConfig): Map<string, string> {
  const names = new Set(tunnelPeers(machine).map(({ name }) => name));
  const peers = [...names].flatMap((name) => {
    try {
      using socket = new NetlinkSocket("GENERIC");
      return new WireguardKernel(new NetlinkClient(socket)).read(name).peers;
    } catch {
      // networkd reports an interface that it cannot create.
      return [];
    }
  });
  return new Map(
    peers.flatMap(({ publicKey, endpoint }) =>
      endpoint ? [[publicKey, endpoint.address] as const] : []
    ),
  );
}

/**
 * Returns an address in canonical form, without its zone. It also unwraps `::ffff:a.b.c.d`, which
 * is how dual-stack sockets show an IPv4 address.
 */
function plainIp(address: string): string {
  const bytes = parseIp(address.replace(/%.*/, ""));
  return formatIp(bytes.toHex().startsWith(`${"0".repeat(20)}ffff`) ? bytes.subarray(12) : bytes);
}

/** Returns the connections that the node needs, and that the firewall of `config` admits. */
export function neededConnections(config: MachineConfig, known: KnownHosts): NeededConnection[] {
  const pods = clusterNetwork(config).podSubnets.map(parseCidr);
  const others = (addresses: readonly string[]) =>
    [...new Set(addresses.filter((one) => isIP(one) !== 0).map(plainIp))].filter((one) =>
      !known.own.includes(one) && !/^(127\.|::1$)/.test(one) &&
      !pods.some((network) => isInNetwork(one, network))
    );
  const peersOf = (port: number) =>
    others(known.peers.filter(({ localport }) => localport === port).map((one) => one.remoteip));
  const controlPlanes = others(known.controlPlanes);
  const workers = others(known.workers);
  const nodes = [...controlPlanes, ...workers];
  const one = (who: string, sources: string[], service: string, to: Port) => [
    { who, sources: sources.slice(0, MAX_HOSTS), service, ...to },
  ];
  const each = (who: string, sources: string[], service: string, to: Port) =>
    sources.slice(0, MAX_HOSTS).flatMap((source) => one(who, [source], service, to));
  const tcp = (port: number): Port => ({ protocol: "tcp", port });
  const { network } = config.cluster;
  const apiServer = localApiPort(config);
  const users = peersOf(apiServer).filter((peer) => nodes.includes(peer));
  // A worker's configuration often doesn't name the pod network.
  const hasFlannel = !["custom", "none"].includes(network?.cni?.name ?? "") &&
    (isControlPlane(config) || hasFlannelTunnel(known.links));
  const senders = known.client === undefined
    ? []
    : sendersOf(others([known.client]), peersOf(APID_PORT), controlPlanes);
  const tunnels = tunnelPeers(config.machine).map(
    ({ name, publicKey, port = 0 }): NeededConnection => {
      const endpoint = known.endpoints?.get(publicKey);
      const sources = endpoint === undefined ? [] : [plainIp(endpoint)];
      return {
        who: "a WireGuard peer",
        sources,
        service: name,
        protocol: "udp",
        port,
        peer: publicKey,
      };
    },
  );
  const direct = [
    ...one("the host that sent the change", senders, "the API", tcp(APID_PORT)),
    ...each("an etcd member", peersOf(ETCD_PEER_PORT), "etcd", tcp(ETCD_PEER_PORT)),
    ...each("a node", users, "the API server", tcp(apiServer)),
    ...each("a worker", isControlPlane(config) ? workers : [], "trustd", tcp(TRUSTD_PORT)),
    ...one("the control plane nodes", controlPlanes, "the kubelet", tcp(KUBELET_PORT)),
    ...(isControlPlane(config) ? each : one)("other nodes", hasFlannel ? nodes : [], "flannel", {
      protocol: "udp",
      port: FLANNEL_PORT,
    }),
  ].filter(({ sources }) => sources.length > 0);
  return [...direct, ...tunnels.slice(0, MAX_HOSTS)].filter((one) => !refusal(config, one));
}

/**
 * Returns the connection if the firewall of a configuration refuses it. For a WireGuard peer, the
 * result has the port from that configuration.
 */
function refusal(
  { machine }: MachineConfig,
  needed: NeededConnection,
): NeededConnection | undefined {
  const port = needed.peer === undefined ? needed.port : tunnelPeers(machine)
    .find(({ name, publicKey }) => name === needed.service && publicKey === needed.peer)?.port;
  if (port === undefined) return undefined;
  const firewall = firewallOf(machine);
  const to = { ...needed, port };
  const isOpen = to.sources.length === 0
    ? !isClosed(firewall, to)
    : to.sources.some((source) => admits(firewall, source, to));
  return isOpen ? undefined : to;
}

/**
 * Returns the hosts that may have sent a change to this node: the client if it is connected
 * directly, and otherwise the hosts that may have forwarded its call.
 */
function sendersOf(client: string[], peers: string[], controlPlanes: string[]): string[] {
  if (client.some((one) => peers.includes(one))) return client;
  const forwarders = peers.filter((one) => controlPlanes.includes(one));
  return forwarders.length > 0 ? forwarders : peers;
}

/**
 * Returns a regression for each port that the firewall of `config` closes to hosts that need it.
 */
export function lockedOut(
  config: MachineConfig,
  needed: readonly NeededConnection[],
): Regression[] {
  const refused = needed.flatMap((one) => refusal(config, one) ?? []);
  const byPort = Map.groupBy(
    refused,
    ({ protocol, port }) => `${protocol.toUpperCase()} port ${port}`,
  );
  return [...byPort].map(([port, all]) => {
    const { who, service } = all[0]!;
    const sources = [...new Set(all.flatMap((one) => one.sources))].slice(0, 5).join(", ");
    const text = `the firewall blocks ${who}${
      sources && ` (${sources})`
    } from reaching ${service} on ${port}`;
    return { layer: "setting", id: `config.firewall/${port}`, text };
  });
}
