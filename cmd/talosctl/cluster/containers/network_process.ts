/**
 * The two background processes of a cluster of containers. One stays in the namespaces of the host.
 * The other is PID 1 of new network, mount and PID namespaces, which contain the bridge and all
 * nodes. When either ends, the kernel removes all of that.
 */
import { join } from "node:path";
import { balance, type BalancedTarget } from "../balancer.ts";
import {
  API_SERVER_PORT,
  type ClusterNetwork,
  KUBERNETES_NETWORKS,
  NODE_PORTS,
} from "../network.ts";
import { mastersOf } from "../plan.ts";
import type { NodeState } from "../state.ts";
import { run } from "./host_tools.ts";
import { type Destination, forward, forwardDatagrams, serveRelay } from "./relay.ts";
import { UNPACKED } from "./root_filesystem.ts";

export interface NetworkSettings {
  readonly network: ClusterNetwork;
  readonly nodes: readonly NodeState[];
  /** Path of the cluster's control group. */
  readonly group: string;
  /** The port of the load balancer for Kubernetes, on the gateway and on 127.0.0.1 of the host. */
  readonly balancerPort?: number | undefined;
  /** `host:port` of the URLs in the configurations of the nodes. */
  readonly named: readonly string[];
  /** The DNS server of the host. */
  readonly nameserver: string;
}

export const BRIDGE = "bridge0";
/** A tmpfs in the cluster's mount namespace. The root of a node can reach it, unlike ~/.talos. */
export const SCRATCH = "/dev/shm";
/** Relative to the directory of the cluster, because paths of sockets have a short limit. */
export const SOCKETS = { host: "host.sock", cluster: "cluster.sock" } as const;
/** Has `nodes` and `named`, which can grow while the cluster runs. */
export const UPDATE_FILE = "network.json";

const DNS_PORT = 53;
const WEB_PORTS = [80, 443];
/**
 * Matches the addresses of metadata services, which have the credentials of the host: link-local
 * addresses, and those of Azure, Alibaba and Oracle.
 */
const METADATA = /^(169\.254\..*|168\.63\.129\.16|100\.100\.100\.200|192\.0\.0\.192)$/;

/** Returns `host:port` of each URL with a port in these texts. */
export function namedServers(texts: readonly string[]): string[] {
  return [
    ...new Set(texts.join("\n").match(/(?<=\/\/([^\s/@]+@)?)[\w.-]+:\d{1,5}\b(?![^\s/]*@)/g)),
  ];
}

/**
 * Returns where the host connects for a node that calls this address, or undefined if it does not.
 * The gateway stands for the loopback address of the host. It and the other addresses of the host
 * have only the ports that a configuration names.
 *
 * @param own the addresses of the host
 */
export function outwardRoute(
  { network, named, nameserver }: Pick<NetworkSettings, "network" | "named" | "nameserver">,
  { hostname, port }: Destination,
  own: readonly string[],
): Destination | undefined {
  if (hostname === network.resolver) {
    return port === DNS_PORT ? { hostname: nameserver, port } : undefined;
  }
  // The kernel drops such packets, unless the namespace has inherited `route_localnet`.
  if (/^(0|127)\./.test(hostname)) return undefined;
  const isNamed = named.includes(`${hostname}:${port}`);
  if (hostname === network.gateway) return isNamed ? { hostname: "127.0.0.1", port } : undefined;
  if (port === DNS_PORT && network.nameservers.includes(hostname)) return { hostname, port };
  if (METADATA.test(hostname)) return undefined;
  // A host name in a URL can stand for the host.
  const mayBeNamed = named.some((server) => /[a-z]/i.test(server) && server.endsWith(`:${port}`));
  return !own.includes(hostname) || isNamed || mayBeNamed ? { hostname, port } : undefined;
}

/** Calls `add` for each item. Returns a function that updates the settings, and adds new items. */
function following<T>(
  settings: NetworkSettings,
  items: () => readonly T[],
  add: (item: T) => void,
) {
  let count = 0;
  const addNew = () => items().slice(count).forEach((item) => (add(item), count++));
  addNew();
  return () => {
    Object.assign(settings, JSON.parse(Deno.readTextFileSync(UPDATE_FILE)));
    addNew();
  };
}

/**
 * Runs the process on the host until the other one ends.
 *
 * @param inside the command that calls `runInside`
 */
export async function runOutside(
  settings: NetworkSettings,
  inside: readonly string[],
): Promise<void> {
  const { balancerPort, group, network } = settings;
  await Deno.mkdir(join(group, "host"));
  await Deno.writeTextFile(join(group, "host", "cgroup.procs"), String(Deno.pid));
  const own = () => Deno.networkInterfaces().map(({ address }) => address);
  const addNodes = following(settings, () => settings.nodes, ({ address, ip }) => {
    for (const port of NODE_PORTS) {
      forward({ hostname: address, port }, SOCKETS.cluster, () => ({ hostname: ip, port }));
    }
  });
  serveRelay(SOCKETS.host, (to) => outwardRoute(settings, to, own()), addNodes);
  if (balancerPort !== undefined) {
    const to = { hostname: network.gateway, port: balancerPort };
    forward({ ...to, hostname: "127.0.0.1" }, SOCKETS.cluster, () => to);
  }
  const child = new Deno.Command("unshare", {
    args: ["--net", "--mount", "--pid", "--kill-child", "--mount-proc", ...inside],
    stdin: "piped",
  }).spawn();
  // The pipe stays open. Its end tells the other process that this one has ended.
  const line = JSON.stringify({ ...settings, pid: child.pid });
  await child.stdin.getWriter().write(new TextEncoder().encode(`${line}\n`));
  await child.status;
}

/** Creates the network and the mounts in the new namespaces, and starts to serve the nodes. */
export async function runInside(settings: NetworkSettings): Promise<void> {
  // Anywhere else, the following would change the host.
  if (Deno.pid !== 1) throw new Error("Cannot create the network: this process is not PID 1");
  const { balancerPort, group, network, nameserver } = settings;
  const { gateway, mtu, prefix, resolver } = network;
  const servers = network.nameservers.filter((address) => !address.includes(":"));
  const commands = [
    "link set lo up",
    // A fixed address: by default, a bridge takes that of one of its ports.
    `link add ${BRIDGE} address 52:54:00:00:00:01 mtu ${mtu} type bridge`,
    `link set ${BRIDGE} up`,
    `address add ${gateway}/${prefix} dev ${BRIDGE}`,
    ...[resolver, ...servers].map((address) => `address replace ${address}/32 dev ${BRIDGE}`),
    // All other addresses are local, so that a listener learns which one a node has called.
    "route add local default dev lo table main",
    ...Object.values(KUBERNETES_NETWORKS).map((cidr) => `route add unreachable ${cidr}`),
  ];
  await run("mount", "-t", "tmpfs", "-o", "mode=0711", "tmpfs", SCRATCH);
  await Deno.writeTextFile(`${SCRATCH}/network`, commands.join("\n") + "\n");
  await run("ip", "-batch", `${SCRATCH}/network`);
  const root = `${SCRATCH}/${UNPACKED.root}`;
  const empty = `${SCRATCH}/empty`;
  for (const path of [root, empty]) await Deno.mkdir(path);
  // An overlay without an upper layer is read-only, like the SquashFS of a machine. The mount has
  // no flags: a node could not clear them, and runc would refuse pods that mount a path of the
  // image.
  await run("mount", "-t", "overlay", "-o", `lowerdir=${UNPACKED.root}:${empty}`, "overlay", root);
  // runc then sees cgroup v2 and only the cluster's group, also on a host with version 1.
  await run("mount", "--bind", group, "/sys/fs/cgroup");
  const namedPorts = () => settings.named.map((server) => Number(server.split(":")[1]));
  const ports = () => [...new Set([DNS_PORT, ...WEB_PORTS, ...namedPorts()])];
  const updates = [following(settings, ports, (port) => {
    if (port === balancerPort || port < 1 || port > 0xffff) return;
    forward({ hostname: "0.0.0.0", port }, SOCKETS.host, (hostname) => ({ hostname, port }));
  })];
  serveRelay(SOCKETS.cluster, undefined, () => updates.forEach((update) => update()));
  for (const hostname of new Set([resolver, ...servers])) {
    const to = { hostname: hostname === resolver ? nameserver : hostname, port: DNS_PORT };
    forwardDatagrams({ hostname, port: DNS_PORT }, SOCKETS.host, to);
  }
  if (balancerPort === undefined) return;
  const add = await new Promise<(target: BalancedTarget) => void>((resolve, reject) => {
    const { signal } = new AbortController();
    balance({
      targets: [],
      hostname: gateway,
      port: balancerPort,
      ready: (_, add) => resolve(add),
      signal,
    }).catch(reject);
  });
  const planes = () =>
    mastersOf(settings.nodes).map(({ ip }) => ({ host: ip, port: API_SERVER_PORT }));
  updates.push(following(settings, planes, add));
}
