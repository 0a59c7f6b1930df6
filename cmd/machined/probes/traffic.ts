/** The probes that send packets from the probe pod. */
import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { exists, readIfPresent } from "$lib/files/mod.ts";
import { TYPES } from "$lib/kube/mod.ts";
import { explaining } from "$lib/problems/mod.ts";
import {
  failure,
  type Peer,
  type PodNetwork,
  type Probe,
  type ProbeContext,
  type ProbeResult,
  READ_MS,
} from "./context.ts";
import { connects, type Origin, persistently, ping, resolve } from "./packets.ts";
import { isOn, listGateways, SMALL_PING_BYTES } from "./peers.ts";

/** Maximum number of other nodes that a probe contacts. */
const MAX_PEERS = 5;
export const API_SERVICE = { namespace: "default", name: "kubernetes" } as const;

interface Service {
  readonly spec: { readonly clusterIP: string; readonly ports: readonly { port: number }[] };
}

export interface Endpoints {
  readonly subsets?: readonly {
    readonly ports?: readonly { readonly port: number }[];
    readonly addresses?: readonly { readonly ip: string }[];
    readonly notReadyAddresses?: readonly { readonly ip: string }[];
  }[];
}

/** Returns a probe that applies only if the probe pod runs. */
function fromPod(
  probe: (context: ProbeContext, pod: PodNetwork & Origin) => Promise<ProbeResult>,
): Probe {
  return async (context) => {
    const pod = await context.pod();
    if (!pod?.isRunning || !pod.network) return undefined;
    return await probe(context, { ...pod.network, signal: context.signal });
  };
}

/**
 * Returns whether the pod network is flannel itself. Canal also uses flannel's tunnel, but not the
 * bridge cni0.
 */
async function hasPlainFlannel(): Promise<boolean> {
  const has = (name: string) => exists(`/sys/class/net/${name}`);
  return await has("cni0") && (await has("flannel.1") || await has("flannel-v6.1"));
}

/**
 * Returns whether to report a failure that the probe pod has seen. A pod network other than flannel
 * can have policies that block all pods on purpose. There, outside of a trial, the probe must have
 * passed earlier, and the same request must also fail from the node.
 */
async function counts(
  { isTrial, hasPassed }: ProbeContext,
  worksOnNode: () => Promise<boolean>,
): Promise<boolean> {
  return isTrial || await hasPlainFlannel() || hasPassed && !await worksOnNode();
}

/**
 * Pings other nodes through the pod network. One answer is enough: if only some nodes are silent,
 * the fault is on their side.
 */
export const podNetworkProbe: Probe = fromPod(async (context, pod) => {
  const all = await context.peers();
  const start = Math.floor(Math.random() * all.length);
  const peers = [...all.slice(start), ...all.slice(0, start)].slice(0, MAX_PEERS);
  const reached = async (some: readonly Peer[], bytes: number) => {
    const results = await persistently(
      () => Promise.all(some.map(({ address }) => ping(pod, address, bytes))),
      (found) => found.some((result) => result !== "lost"),
    );
    return some.filter((_, i) => results[i] !== "lost");
  };
  const hosts = (some: readonly Peer[]) => some.map(({ host }) => host).toSorted().join(", ");
  if (!context.isTrial && !await hasPlainFlannel()) return undefined;
  if (peers.length === 0) return await withoutPeers(context);
  const answering = await reached(peers, SMALL_PING_BYTES);
  if (answering.length > 0) {
    if (!pod.mtu || (await reached(answering, pod.mtu)).length > 0) return [];
    const detail = `small packets of a pod reach ${hosts(answering)}, but not those of its MTU, ` +
      `${pod.mtu} bytes`;
    return failure("pods.smallMtu", detail);
  }
  const areOn = await Promise.all(peers.map(({ host }) => isOn(host, context.signal)));
  const running = peers.filter((_, i) => areOn[i]);
  if (running.length === 0) return undefined;
  const detail = `a pod gets no answer from the pod network of ${hosts(running)}`;
  const { address } = running[0]!;
  if (await ping({ signal: context.signal }, address, SMALL_PING_BYTES) === "answered") {
    return ownFault(`${detail}, although this node does`, NO_FORWARDING);
  }
  if (!address.includes(":") && !await hasTunnelRoutes()) {
    return ownFault(`${detail}, because the node has no route through flannel.1`, NO_ROUTES);
  }
  return failure("pods.noNetwork", `${detail}, although the machine answers outside the tunnel`);
});

/**
 * Returns a failure of this node's pod network. It is marked as the cause of the same problem on
 * other nodes, which cannot reach this node and do not know why.
 */
function ownFault(detail: string, remedy: string): ProbeResult {
  return failure("pods.noNetwork", detail, remedy)
    .map((one) => explaining(one, "cluster:pods.noNetwork"));
}

async function hasTunnelRoutes(): Promise<boolean> {
  return (await listGateways()).some(({ device }) => device === "flannel.1");
}

/** Checks a tunnel that knows no other nodes: it may be damaged, or the node may be alone. */
async function withoutPeers({ config }: ProbeContext): Promise<ProbeResult> {
  // Another pod network can have replaced flannel, and left its tunnel.
  if ((config.cluster.network?.cni?.name ?? "flannel") !== "flannel") return undefined;
  if (await readIfPresent("/sys/class/net/flannel.1/operstate") === "down\n") {
    return ownFault("the tunnel flannel.1 is down", NO_ROUTES);
  }
  if (!await hasTunnelRoutes()) return undefined;
  return ownFault("the tunnel flannel.1 has routes, but no addresses of other nodes", NO_ROUTES);
}

const NO_FORWARDING = "the node does not forward the packets of pods: check net.ipv4.ip_forward, " +
  "the bridge cni0, and the rules of programs that filter packets";
const NO_ROUTES =
  'restart the pod of flannel on this node, which "kubectl -n kube-system get pods ' +
  '-o wide" shows, and look for a program that changes the network';

/**
 * Checks that pods reach hosts outside of the cluster. It pings the default gateway, so it needs no
 * internet access.
 */
export const egressProbe: Probe = fromPod(async ({ signal }, pod) => {
  const address = (await listGateways()).find(({ isDefault }) => isDefault)?.address;
  // Pods may be blocked from link-local addresses, to protect the metadata service of a cloud.
  if (!address || address.startsWith("169.254.")) return undefined;
  if (!await hasPlainFlannel() || !await exists("/sys/class/net/flannel.1")) return undefined;
  const answers = async (from: Origin) =>
    await ping(from, address, SMALL_PING_BYTES) === "answered";
  if (!await answers({ signal })) return undefined;
  if (await persistently(() => answers(pod))) return [];
  const detail = `the gateway ${address} answers this node, but not its pods`;
  return failure("pods.noEgress", detail);
});

export const serviceProbe: Probe = fromPod(async (context, pod) => {
  const { kube, config, signal } = context;
  const { spec } =
    await kube.find<Service>(TYPES.services, API_SERVICE, { signal, timeoutMs: READ_MS }) ?? {};
  if (!spec?.ports[0]) return undefined;
  const address = spec.clusterIP;
  const port = spec.ports[0].port;
  const works = (origin: Origin) => persistently(() => connects(origin, address, port));
  if (await works(pod)) return [];
  const isOptional = config.cluster.proxy?.disabled && !context.hasPassed && !context.isTrial;
  if (isOptional || !await counts(context, () => works({ signal }))) return undefined;
  const detail = `a pod cannot connect to the Service kubernetes at ${address}, port ${port}`;
  if (!await connects({ signal }, address, port)) return failure("pods.noService", detail);
  return failure(
    "pods.noService",
    `${detail}, although this node can`,
    "check the firewall of the nodes, net.ipv4.ip_forward, and cluster.network.podSubnets",
  );
});

/** Returns the first name server of a pod, and the full name of the API server's Service. */
export function dnsQuestion(resolvConf: string): { server: string | undefined; name: string } {
  const search = /^search\s+(.*)/m.exec(resolvConf)?.[1]?.split(/\s+/) ?? [];
  const suffix = search.find((domain) => domain.startsWith("svc.")) ?? "svc";
  return {
    server: /^nameserver\s+(\S+)/m.exec(resolvConf)?.[1],
    name: `kubernetes.default.${suffix}`,
  };
}

export const dnsProbe: Probe = fromPod(async (context, pod) => {
  const { kube, config, node, signal } = context;
  const { server, name } = dnsQuestion(pod.resolvConf);
  if (server === undefined) return failure("pods.noDns", "a pod gets no name server");
  const isFound = (reply: { readonly answers: number } | undefined) => (reply?.answers ?? 0) > 0;
  const ask = (origin: Origin, at: string) =>
    persistently(() => resolve(origin, at, name), isFound);
  const reply = await ask(pod, server);
  if (isFound(reply)) return [];
  const dns = { namespace: "kube-system", name: server.includes(":") ? "kube-dns-v6" : "kube-dns" };
  const [service, endpoints] = await Promise.all([
    kube.find<Service>(TYPES.services, dns, { signal, timeoutMs: READ_MS }),
    kube.find<Endpoints>(TYPES.endpoints, dns, { signal, timeoutMs: READ_MS }),
  ]);
  const isExpected = service || context.isTrial ||
    isControlPlane(config) && !config.cluster.coreDNS?.disabled;
  const worksOnNode = async () => isFound(await ask({ signal }, server));
  if (!isExpected || !await counts(context, worksOnNode)) return undefined;
  const detail = `a pod cannot resolve ${name}: ${server} ${
    reply ? `answers ${reply.status}` : "does not answer"
  }`;
  if (!service) {
    return failure("pods.noDns", `${detail}, and there is no Service ${dns.name}`, MISSING);
  }
  const { clusterIP } = service.spec;
  if (clusterIP !== server && isFound(await resolve(pod, clusterIP, name))) {
    const remedy = `set machine.kubelet.clusterDNS to ${clusterIP}, or start the server`;
    return failure(
      "pods.noDns",
      `${detail}, but the Service ${dns.name} at ${clusterIP} does`,
      remedy,
    );
  }
  if (reply) return failure("pods.noDns", detail, WRONG_ANSWER);
  const subsets = endpoints?.subsets ?? [];
  const ready = subsets.flatMap(({ addresses = [] }) => addresses);
  const all = [...ready, ...subsets.flatMap(({ notReadyAddresses = [] }) => notReadyAddresses)];
  // A reboot drains the node, so CoreDNS may be unable to start until the node is uncordoned.
  if (context.isTrial && ready.length === 0 && node.spec?.unschedulable) return undefined;
  if (context.isTrial && await areOnDeadNodes(context, all.map(({ ip }) => ip))) return undefined;
  if (ready.length > 0) return failure("pods.noDns", detail);
  return failure(
    "pods.noDns",
    `${detail}, because the Service ${dns.name} has no ready pod`,
    NO_PODS,
  );
});

const MISSING =
  "a control plane creates it again within a minute, unless cluster.coreDNS is disabled";
const WRONG_ANSWER = "all nodes need the same cluster.network.dnsDomain as CoreDNS: see " +
  '"kubectl -n kube-system get configmap coredns -o yaml", and the log of CoreDNS';
const NO_PODS = 'compare its selector with "kubectl -n kube-system get pods -l k8s-app=kube-dns"';

/** Returns whether all of these pods are on other machines that are off. */
async function areOnDeadNodes(
  { node, peers, signal }: ProbeContext,
  pods: readonly string[],
): Promise<boolean> {
  const sizes = (node.spec?.podCIDRs ?? []).map((subnet) => parseCidr(subnet));
  const known = await peers();
  const hosts = pods.slice(0, MAX_PEERS).map((ip) => {
    const size = sizes.find(({ address }) => address.includes(":") === ip.includes(":"));
    return size && known.find(({ address }) => isInNetwork(ip, { ...size, address }))?.host;
  });
  const areOff = hosts.map(async (host) => host !== undefined && !await isOn(host, signal));
  return hosts.length > 0 && (await Promise.all(areOff)).every(Boolean);
}
