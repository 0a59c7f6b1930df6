/** Probes the program that implements Services on this node, whichever it is. */
import { pollUntil } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { KubeError, nodeAddress, type Pod, PROBE_NAMESPACE, TYPES } from "$lib/kube/mod.ts";
import { type Advice, advice } from "$lib/problems/mod.ts";
import { apiServerIps, clusterNetwork, localApiPort } from "../config/cluster_network.ts";
import { containerName, findListener, isFrozen } from "../containers/running.ts";
import { failure, type ProbeContext, type ProbeResult } from "./context.ts";
import { refusalResult } from "./control_plane.ts";
import { findLostRight, PROXY_RIGHT } from "./idle_programs.ts";
import { ProbeObjects } from "./objects.ts";
import { connects } from "./packets.ts";
import { hasPlainFlannel } from "./peers.ts";

/** Time limit for kube-proxy to install the rules of a new Service. It writes once a second. */
const NEW_SERVICE_MS = 8_000;

/**
 * Creates a Service for this node's API server, and connects to it. An existing Service would prove
 * nothing, because its rules stay in the kernel when kube-proxy stops working.
 */
export async function newServiceProbe(context: ProbeContext): Promise<ProbeResult> {
  const { config, kube, node, signal } = context;
  const address = nodeAddress(node);
  if (!isControlPlane(config)) return await healthProbe(context);
  if (!address || !await hasProxy(context)) return undefined;
  const port = localApiPort(config);
  if (!await connects({ signal }, address, port)) return undefined;
  await using objects = new ProbeObjects(context, [TYPES.services, TYPES.endpointSlices]);
  const { labels, place } = objects;
  const inside = { namespace: PROBE_NAMESPACE };
  const addressType = address.includes(":") ? "IPv6" : "IPv4";
  let clusterIp: string;
  try {
    clusterIp = (await kube.create<{ spec: { clusterIP: string } }>(TYPES.services, inside, {
      metadata: { ...place, labels },
      spec: { ipFamilies: [addressType], ports: [{ port }] },
    }, { signal })).spec.clusterIP;
    await kube.create(TYPES.endpointSlices, inside, {
      metadata: { ...place, labels: { ...labels, "kubernetes.io/service-name": place.name } },
      addressType,
      endpoints: [{ addresses: [address], nodeName: node.metadata.name }],
      ports: [{ name: "", port }],
    }, { signal });
  } catch (error) {
    if (!(error instanceof KubeError) || error.status === 503) throw error;
    return refusalResult(error.detail, false, "Service");
  }
  const works = () => connects({ signal, limitMs: 300 }, clusterIp, port);
  if (await pollUntil(works, { pauseMs: 100, limitMs: NEW_SERVICE_MS, signal })) return [];
  const detail = `a new Service is still unreachable from this node after ${
    NEW_SERVICE_MS / 1_000
  } s`;
  const lost = await findLostRight(context, config.cluster.proxy?.disabled ? [] : [PROXY_RIGHT]);
  if (lost) return failure("pods.staleServices", `${detail}: ${lost.cause}`, lost.remedy);
  if (context.isTrial) return failure("pods.staleServices", detail);
  const { finding, remedy } = await examineProxy(context);
  return failure("pods.staleServices", `${detail}: ${finding}`, remedy);
}

/** Without our kube-proxy, a cluster may have no Services on purpose, or none yet. */
async function hasProxy({ config, isTrial, hasPassed, signal }: ProbeContext): Promise<boolean> {
  if (isTrial || hasPassed || !config.cluster.proxy?.disabled) return true;
  const [address] = apiServerIps(clusterNetwork(config));
  return address !== undefined && await connects({ signal }, address, 443);
}

/** The port at which load balancers ask the proxy of a node for its health. */
const HEALTH_PORT = 10256;
const HEALTH_MS = 5_000;

type ProxyHealth = "absent" | "silent" | "failing" | "healthy";

/** Asks the proxy whether its rules are up to date. */
export async function proxyHealth(stopped: AbortSignal): Promise<ProxyHealth> {
  if (!await connects({ signal: stopped }, "127.0.0.1", HEALTH_PORT)) return "absent";
  const signal = AbortSignal.any([stopped, AbortSignal.timeout(HEALTH_MS)]);
  const response = await fetch(`http://127.0.0.1:${HEALTH_PORT}/livez`, { signal })
    .catch(() => undefined);
  await response?.body?.cancel();
  stopped.throwIfAborted();
  if (!response) return "silent";
  return response.status === 503 ? "failing" : "healthy";
}

/** Workers use this probe, because they may not create a Service. */
async function healthProbe(context: ProbeContext): Promise<ProbeResult> {
  const health = await proxyHealth(context.signal);
  if (health === "healthy") return [];
  if (health === "absent" && !await hasLostProxy(context)) return undefined;
  const { finding, remedy } = await examineProxy(context, health);
  return failure("pods.staleServices", finding, remedy);
}

/**
 * Returns whether this worker has had kube-proxy, and nothing has replaced it. Its old rules stay,
 * so existing Services still work. Other pod networks than flannel can bring their own proxy.
 */
async function hasLostProxy(context: ProbeContext): Promise<boolean> {
  if (context.isTrial || !context.hasPassed) return false;
  return await hasPlainFlannel() && await lacksProxyPod(context);
}

/** Returns whether the configuration enables kube-proxy, but this node has no pod of it. */
async function lacksProxyPod({ config, pods }: ProbeContext): Promise<boolean> {
  return !config.cluster.proxy?.disabled && !(await pods()).some(isProxyPod);
}

function isProxyPod({ metadata }: Pod): boolean {
  return metadata.namespace === "kube-system" && metadata.labels?.["k8s-app"] === "kube-proxy";
}

/** Returns whether kube-proxy runs on this node. Users can disable ours and deploy their own. */
export async function runsProxy({ pods, signal }: ProbeContext): Promise<boolean> {
  return await connects({ signal }, "127.0.0.1", HEALTH_PORT) || (await pods()).some(isProxyPod);
}

/** Says what is wrong with the proxy. It advises a restart only if its process is frozen. */
export async function examineProxy(
  context: ProbeContext,
  knownHealth?: ProxyHealth,
): Promise<{ readonly finding: string; readonly remedy: Advice }> {
  const health = knownHealth ?? await proxyHealth(context.signal);
  if (health === "absent" && await lacksProxyPod(context)) {
    return { finding: "this node has no kube-proxy pod", remedy: advice("proxy.schedule") };
  }
  const finding = `the Service proxy on this node ${HEALTH_TEXTS[health]}`;
  const frozen = health === "silent" ? await frozenProxy(context) : undefined;
  if (frozen === undefined) return { finding, remedy: advice("proxy.findCause") };
  return { finding, remedy: advice("proxy.restart", { container: frozen }) };
}

const HEALTH_TEXTS: Readonly<Record<ProxyHealth, string>> = {
  absent: `is not listening on port ${HEALTH_PORT}`,
  silent: "is not responding to its health check",
  failing: "cannot update its forwarding rules",
  healthy: "reports that it is healthy",
};

/** Returns the name of the proxy's container if its process is frozen. */
async function frozenProxy({ machine, signal }: ProbeContext): Promise<string | undefined> {
  const proxy = await findListener(machine.containers, HEALTH_PORT, signal).catch(() => undefined);
  if (!proxy || !await isFrozen(machine.containers.pods, proxy, signal)) return undefined;
  return containerName(proxy);
}
