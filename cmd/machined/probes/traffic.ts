/** The probes that send packets from the probe pod. */
import { isControlPlane } from "$lib/config/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { type Endpoints, selectorText, TYPES } from "$lib/kube/mod.ts";
import { advice, explaining, type ProblemCode } from "$lib/problems/mod.ts";
import { POLICIES_NAME } from "../kubernetes/manifests/network_policies.ts";
import { bypassedFilters } from "./bridge_filter.ts";
import {
  failure,
  type PodNetwork,
  type Probe,
  type ProbeContext,
  type ProbeResult,
  READ_MS,
} from "./context.ts";
import { connects, type Origin, persistently, ping, resolve } from "./packets.ts";
import { hasPlainFlannel, isOn, listGateways, peerOfPod, SMALL_PING_BYTES } from "./peers.ts";
import { examineProxy } from "./proxy.ts";
import { explainDnsSilence, explainServiceSilence, type ServiceFault } from "./service_faults.ts";
import { API_SERVICE, hasPolicy, MAX_PEERS, type Service } from "./targets.ts";

/** Returns a probe that applies only if the probe pod runs. */
export function fromPod(
  probe: (context: ProbeContext, pod: PodNetwork & Origin) => Promise<ProbeResult>,
): Probe {
  return async (context) => {
    const pod = await context.pod();
    if (!pod?.isRunning || !pod.network) return undefined;
    return await probe(context, { ...pod.network, signal: context.signal });
  };
}

/**
 * Returns whether to report that the probe pod gets no answer. Outside of a trial, that can be
 * intended. So the path must not have a NetworkPolicy, and with a pod network other than flannel,
 * it must have worked before.
 *
 * @param target the Service whose pods were called
 */
export async function counts(context: ProbeContext, target?: Service): Promise<boolean> {
  if (context.isTrial) return true;
  const isSelected = await hasPolicy(context, target);
  if (isSelected ?? await mayEnforcePolicies(context)) {
    context.skip(isSelected ? "policy" : "unknownPolicies");
    return false;
  }
  if (context.hasPassed || await hasPlainFlannel()) return true;
  context.skip("neverWorked");
  return false;
}

/** flannel ignores NetworkPolicies, unless kube-network-policies runs on the node, too. */
async function mayEnforcePolicies({ pods }: ProbeContext): Promise<boolean> {
  if (!await hasPlainFlannel()) return true;
  return (await pods()).some(({ metadata, spec }) =>
    metadata.namespace === "kube-system" &&
    spec?.containers?.some(({ name }) => name === POLICIES_NAME)
  );
}

/**
 * Returns whether to report that only pods get no answer, while the node gets one. Other pod
 * networks than flannel have their own kinds of policies, which look just like that.
 */
async function countsForPodsOnly(context: ProbeContext): Promise<boolean> {
  if (context.isTrial || await hasPlainFlannel()) return true;
  context.skip("onlyPods");
  return false;
}

/**
 * Checks that pods reach hosts outside of the cluster. It pings the default gateway, so it needs no
 * internet access.
 */
export const egressProbe: Probe = fromPod(async (context, pod) => {
  const { signal } = context;
  const address = (await listGateways()).find(({ isDefault }) => isDefault)?.address;
  // Pods may be blocked from link-local addresses, to protect the metadata service of a cloud.
  if (!address || address.startsWith("169.254.")) return undefined;
  if (!await hasPlainFlannel() || !await exists("/sys/class/net/flannel.1")) return undefined;
  const answers = async (from: Origin) =>
    await ping(from, address, SMALL_PING_BYTES) === "answered";
  if (!await answers({ signal })) return undefined;
  if (await persistently(() => answers(pod))) return [];
  if (!await counts(context)) return undefined;
  const detail = `the gateway ${address} responds to this node, but not to its pods`;
  return failure("pods.noEgress", detail);
});

export async function serviceProbe(context: ProbeContext): Promise<ProbeResult> {
  const called = await callApiService(context);
  // This comes second, because the probe pod may be the one that creates the bridge.
  const bypassed = await bypassedFilters(context);
  if (bypassed.length > 0) return [...bypassed, ...called ?? []];
  return called;
}

const callApiService: Probe = fromPod(async (context, pod) => {
  const { kube, config, signal } = context;
  const { spec } =
    await kube.find<Service>(TYPES.services, API_SERVICE, { signal, timeoutMs: READ_MS }) ?? {};
  if (!spec?.ports[0]) return undefined;
  const address = spec.clusterIP;
  const port = spec.ports[0].port;
  if (await persistently(() => connects(pod, address, port))) return [];
  const isOptional = config.cluster.proxy?.disabled && !context.hasPassed && !context.isTrial;
  if (isOptional) return context.skip("neverWorked");
  if (!await counts(context)) return undefined;
  const detail = `a test pod cannot connect to the kubernetes Service at ${address}, port ${port}`;
  if (!await connects({ signal }, address, port)) {
    if (context.isTrial) return failure("pods.noService", detail);
    const call = { signal, timeoutMs: READ_MS };
    const endpoints = await kube.find<Endpoints>(TYPES.endpoints, API_SERVICE, call);
    const fault = await explainServiceSilence({ signal }, endpoints);
    return await serviceFailure(context, "pods.noService", detail, fault);
  }
  if (!await countsForPodsOnly(context)) return undefined;
  return failure(
    "pods.noService",
    `${detail}, although the node itself can`,
    advice("service.passPods"),
  );
});

/** Returns the problem for a silent Service. If its endpoints answer, it examines the proxy. */
async function serviceFailure(
  context: ProbeContext,
  code: ProblemCode,
  detail: string,
  { finding, remedy }: ServiceFault,
): Promise<ProbeResult> {
  if (remedy) return failure(code, `${detail}; ${finding}`, remedy);
  const proxy = await examineProxy(context);
  return failure(code, `${detail}; ${finding}, and ${proxy.finding}`, proxy.remedy);
}

/** Returns the first name server of a pod, and the full name of the API server's Service. */
export function dnsQuestion(resolvConf: string): { server: string | undefined; name: string } {
  const search = /^search\s+(.*)/m.exec(resolvConf)?.[1]?.split(/\s+/) ?? [];
  const suffix = search.find((domain) => domain.startsWith("svc.")) ?? "svc";
  return {
    server: /^nameserver\s+(\S+)/m.exec(resolvConf)?.[1],
    name: `kubernetes.default.${suffix}`,
  };
}

/** Returns the cluster's DNS Service for the IP family of a pod's name server. */
export function dnsService(server: string): Service["metadata"] {
  return { namespace: "kube-system", name: server.includes(":") ? "kube-dns-v6" : "kube-dns" };
}

export const dnsProbe: Probe = fromPod(async (context, pod) => {
  const { kube, config, node, signal } = context;
  const { server, name } = dnsQuestion(pod.resolvConf);
  if (server === undefined) return failure("pods.noDns", "pods have no DNS server configured");
  const isFound = (reply: { readonly answers: number } | undefined) => (reply?.answers ?? 0) > 0;
  const ask = (origin: Origin, at: string) =>
    persistently(() => resolve(origin, at, name), isFound);
  const reply = await ask(pod, server);
  if (isFound(reply)) return [];
  const dns = dnsService(server);
  const [service, endpoints] = await Promise.all([
    kube.find<Service>(TYPES.services, dns, { signal, timeoutMs: READ_MS }),
    kube.find<Endpoints>(TYPES.endpoints, dns, { signal, timeoutMs: READ_MS }),
  ]);
  const isExpected = service || context.isTrial ||
    isControlPlane(config) && !config.cluster.coreDNS?.disabled;
  if (!isExpected) return undefined;
  const detail = `a test pod cannot resolve ${name}: ${server} ${
    reply ? `returns ${reply.status}` : "does not respond"
  }`;
  if (!service) {
    return failure(
      "pods.noDns",
      `${detail}, and the ${dns.name} Service does not exist`,
      advice("dns.awaitService"),
    );
  }
  const { clusterIP } = service.spec;
  if (clusterIP !== server && isFound(await resolve(pod, clusterIP, name))) {
    const remedy = advice("dns.setClusterDns", { address: clusterIP });
    return failure(
      "pods.noDns",
      `${detail}, but the ${dns.name} Service at ${clusterIP} can resolve the name`,
      remedy,
    );
  }
  if (reply && isControlPlane(config) && !config.cluster.coreDNS?.disabled) {
    return failure("pods.noDns", detail, advice("dns.editCorefile"));
  }
  if (reply) return failure("pods.noDns", detail, advice("dns.compareDomain"));
  const subsets = endpoints?.subsets ?? [];
  const ready = subsets.flatMap(({ addresses = [] }) => addresses);
  const all = [...ready, ...subsets.flatMap(({ notReadyAddresses = [] }) => notReadyAddresses)];
  // A reboot drains the node, so CoreDNS may be unable to start until the node is uncordoned.
  if (context.isTrial && ready.length === 0 && node.spec?.unschedulable) return undefined;
  if (context.isTrial && await areOnDeadNodes(context, all.map(({ ip }) => ip))) return undefined;
  if (ready.length > 0) {
    if (!await counts(context, service)) return undefined;
    const worksOnNode = isFound(await resolve({ signal }, server, name));
    if (worksOnNode && !await countsForPodsOnly(context)) return undefined;
    if (context.isTrial) return failure("pods.noDns", detail);
    const fault = await explainDnsSilence(pod, endpoints, name);
    return await serviceFailure(context, "pods.noDns", detail, fault);
  }
  const hasOtherSelector = all.length === 0 && isControlPlane(config) &&
    !config.cluster.coreDNS?.disabled && selectorOf(service) !== DNS_SELECTOR;
  const selection = hasOtherSelector ? `; its selector is ${selectorOf(service)}` : "";
  return failure(
    "pods.noDns",
    `${detail}, because the ${dns.name} Service has no ready pods${selection}`,
    hasOtherSelector
      ? advice("dns.restoreSelector", { service: dns.name })
      : advice("dns.compareSelector"),
  ).map((one) => hasOtherSelector ? explaining(one, "cluster:pods.noDns") : one);
});

const DNS_SELECTOR = "k8s-app=kube-dns";

function selectorOf({ spec: { selector = {} } }: Service): string {
  return selectorText({ matchLabels: selector });
}

/** Returns whether all of these pods are on other machines that are off. */
async function areOnDeadNodes(
  { node, peers, signal }: ProbeContext,
  pods: readonly string[],
): Promise<boolean> {
  const known = await peers();
  const hosts = pods.slice(0, MAX_PEERS).map((ip) => peerOfPod(node, known, ip)?.host);
  const areOff = hosts.map(async (host) => host !== undefined && !await isOn(host, signal));
  return hosts.length > 0 && (await Promise.all(areOff)).every(Boolean);
}
