/** The probe of the traffic between the pods of different nodes. */
import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import { admits, firewallOf } from "$lib/config/mod.ts";
import { exists, readIfPresent } from "$lib/files/mod.ts";
import type { Pod } from "$lib/kube/mod.ts";
import { type Advice, advice, explaining } from "$lib/problems/mod.ts";
import { clusterNetwork } from "../config/cluster_network.ts";
import { containerName, runningContainers } from "../containers/running.ts";
import { KUBELET_PORT } from "../settings/firewall_ruleset.ts";
import {
  failure,
  type Peer,
  type PodNetwork,
  type Probe,
  type ProbeContext,
  type ProbeResult,
  quotingError,
} from "./context.ts";
import { type Origin, persistently, ping } from "./packets.ts";
import { hasPlainFlannel, isOn, listGateways, routeTo, SMALL_PING_BYTES } from "./peers.ts";
import { MAX_PEERS, type RemotePod, remotePods, sample } from "./targets.ts";
import { counts, fromPod } from "./traffic.ts";

type Sender = PodNetwork & Origin;

/**
 * Pings other nodes through the pod network. One answer is enough: if only some nodes are silent,
 * the fault is on their side. With flannel, they need no pod, and the advice is more exact.
 */
export const podNetworkProbe: Probe = fromPod(async (context, pod) =>
  await hasPlainFlannel() ? await probeFlannel(context, pod) : await probePods(context, pod)
);

/** Returns the targets that get a ping of this size. */
async function reached<T extends { readonly address: string }>(
  pod: Sender,
  targets: readonly T[],
  bytes: number,
): Promise<T[]> {
  const results = await persistently(
    () => Promise.all(targets.map(({ address }) => ping(pod, address, bytes))),
    (found) => found.some((result) => result !== "lost"),
  );
  return targets.filter((_, i) => results[i] !== "lost");
}

function listNames(names: readonly string[]): string {
  return [...new Set(names)].sort().join(", ");
}

/** Checks that targets which answer small packets also get those of the pod's MTU. */
async function checkMtu(
  pod: Sender,
  answering: readonly { readonly address: string }[],
  names: readonly string[],
): Promise<ProbeResult> {
  if (!pod.mtu || (await reached(pod, answering, pod.mtu)).length > 0) return [];
  const detail = `small packets from a pod reach ${listNames(names)}, but full-size packets ` +
    `(MTU ${pod.mtu}) do not`;
  return failure("pods.smallMtu", detail);
}

async function probePods(context: ProbeContext, pod: Sender): Promise<ProbeResult> {
  const targets = await remotePods(context);
  if (targets.length === 0) return undefined;
  const lockedOut = context.isTrial ? await lockedOutPods(context, targets) : undefined;
  if (lockedOut) return lockedOut;
  const answering = await reached(pod, targets, SMALL_PING_BYTES);
  if (answering.length > 0) {
    return await checkMtu(
      pod,
      answering,
      answering.map(({ node }) => node),
    );
  }
  // A rolling update may have ended these pods meanwhile.
  const stillReady = (await remotePods(context)).map(({ address }) => address);
  const silent: string[] = [];
  for (const { address, node, service } of targets) {
    if (stillReady.includes(address) && await counts(context, service)) silent.push(node);
  }
  if (silent.length === 0) return undefined;
  // A worker cannot tell whether another node is off. The subject lets talosctl compare that.
  const subject = !context.isTrial && new Set(silent).size === 1 ? listNames(silent) : "";
  const detail = `a test pod cannot reach the ready pods on ${listNames(silent)}`;
  return [{ code: "pods.noNetwork", subject, detail, remedy: advice("podNetwork.openFirewalls") }];
}

/**
 * Reports that this node's firewall drops the new connections of other nodes' pods. Pings from here
 * cannot show that, because the firewall passes their answers. From a card, it forwards only the
 * packets of cluster.network.podSubnets, and of the hosts that may call the kubelet.
 */
async function lockedOutPods(
  { config }: ProbeContext,
  targets: readonly RemotePod[],
): Promise<ProbeResult> {
  const firewall = firewallOf(config.machine);
  const gateway = (await listGateways()).find(({ isDefault }) => isDefault);
  const card = gateway && routeTo(gateway.address)?.index;
  if (!firewall?.blocks || card === undefined) return undefined;
  const subnets = clusterNetwork(config).podSubnets.map((one) => parseCidr(one));
  const isForwarded = (address: string) =>
    subnets.some((subnet) => isInNetwork(address, subnet)) ||
    admits(firewall, address, { protocol: "tcp", port: KUBELET_PORT });
  const pod = targets.find(({ address }) =>
    !isForwarded(address) && routeTo(address)?.index === card
  );
  if (!pod) return undefined;
  const detail = `the firewall is dropping packets from pod ${pod.address} on ${pod.node}, whose ` +
    "address is not in cluster.network.podSubnets";
  return failure("pods.noNetwork", detail).map(quotingError);
}

async function probeFlannel(context: ProbeContext, pod: Sender): Promise<ProbeResult> {
  // Pings from a new pod would not show this.
  const stranded = context.isTrial ? undefined : await strandedPods(context);
  if (stranded) return stranded;
  const peers = sample(await context.peers(), MAX_PEERS);
  if (peers.length === 0) return await withoutPeers(context);
  const answering = await reached(pod, peers, SMALL_PING_BYTES);
  if (answering.length > 0) {
    return await checkMtu(
      pod,
      answering,
      answering.map(({ host }) => host),
    );
  }
  const areOn = await Promise.all(peers.map(({ host }) => isOn(host, context.signal)));
  const running = peers.filter((_, i) => areOn[i]);
  if (!running[0] || !await counts(context)) return undefined;
  const hosts = listNames(running.map(({ host }) => host));
  const detail = `a test pod cannot reach the pod network on ${hosts}`;
  return await explainSilence(context, running[0], detail);
}

const ANNOUNCED_ADDRESS = "flannel.alpha.coreos.com/public-ip";
const ADDRESS_OVERRIDE = "flannel.alpha.coreos.com/public-ip-overwrite";

/** Checks each part of the way to a peer. */
async function explainSilence(
  context: ProbeContext,
  peer: Peer,
  detail: string,
): Promise<ProbeResult> {
  const { address, host, detour } = peer;
  if (await ping({ signal: context.signal }, address, SMALL_PING_BYTES) === "answered") {
    return ownFault(
      `${detail}, although the node itself can`,
      advice("podNetwork.restoreForwarding"),
    );
  }
  if (!address.includes(":") && !await hasTunnelRoutes()) {
    return await tunnelFault(context, `${detail}, because the node has no route through flannel.1`);
  }
  const route = routeTo(address);
  if (route && route.gateway !== address) {
    return ownFault(
      `${detail}, because a route in table ${route.table} makes its packets bypass the tunnel`,
      advice("podNetwork.excludeFromRoutes"),
    );
  }
  // The other nodes don't report a wrong address here as long as they can reach each other.
  const announced = context.node.metadata.annotations?.[ANNOUNCED_ADDRESS];
  const mismatch = interfaceFault(announced, routeTo(host)?.source, Deno.networkInterfaces());
  if (mismatch) {
    return ownFault(`${detail}, because ${mismatch}`, advice("podNetwork.chooseInterface"));
  }
  return explainTunnel(peer, detour !== undefined && !await isOn(detour, context.signal), detail);
}

/**
 * Reports that this node's flannel uses a different interface than the one that leads to a peer.
 *
 * @param source the address from which the node reaches that peer outside the tunnel
 */
export function interfaceFault(
  announced: string | undefined,
  source: string | undefined,
  interfaces: readonly { readonly name: string; readonly address: string }[],
): string | undefined {
  const [used, needed] = [announced, source]
    .map((wanted) => interfaces.find(({ address }) => address === wanted)?.name);
  if (used === undefined || needed === undefined || used === needed) return undefined;
  return `flannel announces ${announced} on ${used}, but the other nodes are reached via ${needed}`;
}

/** Blames the address that a peer's flannel announces if it is silent, and otherwise nothing. */
export function explainTunnel(
  { node, detour }: Peer,
  isDetourSilent: boolean,
  detail: string,
): ProbeResult {
  const name = node?.metadata.name ?? "";
  const tunnel = `the tunnel to ${name} points to ${detour}`;
  if (!isDetourSilent) {
    const facts = `${detail}, although the remote node responds outside the tunnel`;
    const text = detour ? `${facts}; ${tunnel}, which is not that Node's address` : facts;
    return failure("pods.noNetwork", text, advice("podNetwork.checkTunnel"));
  }
  const isOverridden = node?.metadata.annotations?.[ADDRESS_OVERRIDE] === detour;
  return ownFault(
    `${detail}, because ${tunnel}, which is not responding`,
    isOverridden
      ? advice("podNetwork.removeOverride", { node: name })
      : advice("podNetwork.chooseInterface"),
  );
}

/**
 * Returns a failure of this node's pod network. It is marked as the cause of the same problem on
 * other nodes, which cannot reach this node and do not know why.
 */
function ownFault(detail: string, remedy: Advice): ProbeResult {
  return failure("pods.noNetwork", detail, remedy)
    .map((one) =>
      explaining(one, "cluster:pods.noNetwork", "cluster:pods.noDns", "pods.unreachable")
    );
}

/** Reports running pods outside of the Node's subnet. A Node that is deleted gets a new subnet. */
async function strandedPods({ node, pods }: ProbeContext): Promise<ProbeResult> {
  const subnets = node.spec?.podCIDRs ?? [];
  const isOutside = (address: string) =>
    !subnets.some((one) => isInNetwork(address, parseCidr(one)));
  const stranded = (await pods()).filter(({ spec, status }) =>
    !spec?.hostNetwork && status?.phase === "Running" && status.podIP && isOutside(status.podIP)
  );
  if (subnets.length === 0 || stranded.length === 0) return undefined;
  // While the user moves to another pod network, its pods have addresses of their own.
  const ofFlannel = (pod: Pod) => exists(`/var/lib/cni/networks/cbr0/${pod.status?.podIP}`);
  if (!(await Promise.all(stranded.map(ofFlannel))).includes(true)) return undefined;
  return ownFault(
    `the node's pod subnet is now ${subnets.join(", ")}, but its pods still use addresses from ` +
      "the previous subnet",
    advice("podNetwork.renewAddresses"),
  );
}

async function flannelContainer({ machine, signal }: ProbeContext) {
  const labels = { "io.kubernetes.container.name": "kube-flannel" };
  return (await runningContainers(machine.containers.cri, signal, labels))[0];
}

async function tunnelFault(context: ProbeContext, detail: string) {
  const flannel = await flannelContainer(context);
  const remedy = flannel
    ? advice("podNetwork.restartFlannel", { container: containerName(flannel) })
    : advice("podNetwork.awaitFlannel");
  return ownFault(detail, remedy);
}

async function hasTunnelRoutes(): Promise<boolean> {
  return (await listGateways()).some(({ device }) => device === "flannel.1");
}

/** Checks a tunnel that knows no other nodes: it may be damaged, or the node may be alone. */
async function withoutPeers(context: ProbeContext): Promise<ProbeResult> {
  // Another pod network can have replaced flannel, and left its tunnel.
  const isInstalled = (context.config.cluster.network?.cni?.name ?? "flannel") === "flannel";
  if (!isInstalled && !await flannelContainer(context)) return undefined;
  if (await readIfPresent("/sys/class/net/flannel.1/operstate") === "down\n") {
    return await tunnelFault(context, "the flannel.1 tunnel is down");
  }
  if (!await hasTunnelRoutes()) return undefined;
  const detail = "the flannel.1 tunnel has routes, but no entries for the other nodes";
  return await tunnelFault(context, detail);
}
