/**
 * Follows a pod's failed call to the Service that it has called. A pod that cannot reach its
 * database is often healthy itself, and advice to change it would be wrong.
 */
import type { Pod } from "$lib/kube/mod.ts";
import { hostOf, type ServiceState } from "./services.ts";

/** How programs report that a name is unknown. */
const NOT_RESOLVED =
  /no such host|bad address|(not|unable to|failed to) resolve|not known|ENOTFOUND|UnknownHost/i;
/** A host name without dots, where it is clearly used as one. */
const SHORT_HOST =
  /(?<=\/\/|@|lookup |host:? |ENOTFOUND )[\w-]+(?![\w.-])|(?<![\w./-])[\w-]+(?=:\d{2,5}\b)/g;
/** A quoted name is a host only in a network error. Secrets and images often have the same name. */
const QUOTED_NAME = /(?<=['"])[\w-]+(?=['"])/g;
const SERVICE_HOST = /(?<![\w.-])([a-z][a-z\d-]{0,62})\.([a-z\d-]{1,63})\.svc\b/g;
const CONNECT_MS = 1_000;

/** Indexes Services by `<name>.<namespace>` and by their cluster IP. */
export function indexServices(services: readonly ServiceState[]): Map<string, ServiceState> {
  const byHost = services.map((one) => [hostOf(one.metadata), one] as const);
  const byAddress = services.filter(({ spec }) => spec.clusterIP && spec.clusterIP !== "None")
    .map((one) => [one.spec.clusterIP ?? "", one] as const);
  return new Map([...byHost, ...byAddress]);
}

/** Returns the Services that a message from a namespace names by their address or as a host. */
export function calledServices(
  namespace: string,
  message: string,
  index: ReadonlyMap<string, ServiceState>,
): ServiceState[] {
  const isNetworkError = NOT_RESOLVED.test(message) || /connect|refused/i.test(message);
  const quoted = isNetworkError ? message.match(QUOTED_NAME) : null;
  const short = [...message.match(SHORT_HOST) ?? [], ...quoted ?? []]
    .map((name) => hostOf({ name, namespace }));
  const qualified = message.split(/[^\w.-]+/).flatMap((word) => {
    const labels = word.split(".");
    // The name of a StatefulSet's pod comes before the name of its Service.
    return [word, labels.slice(0, 2).join("."), labels.slice(1, 3).join(".")];
  });
  return [...new Set([...short, ...qualified].flatMap((key) => index.get(key) ?? []))];
}

/** Returns a Service that a message names in full, but that doesn't exist. */
export function missingService(
  message: string,
  index: ReadonlyMap<string, ServiceState>,
): { namespace: string; name: string } | undefined {
  return [...message.matchAll(SERVICE_HOST)]
    .map(([, name = "", namespace = ""]) => ({ name, namespace }))
    .find((service) => !index.has(hostOf(service)));
}

/** Returns why a pod has failed to resolve the name of a Service, if its own spec is the reason. */
export function dnsFault({ spec = {} }: Pod, message: string): string | undefined {
  const { hostNetwork, dnsPolicy } = spec;
  if (!NOT_RESOLVED.test(message)) return undefined;
  if (dnsPolicy === "Default") return "its dnsPolicy is Default instead of ClusterFirst";
  if (!hostNetwork || dnsPolicy !== "ClusterFirst") return undefined;
  return "it uses hostNetwork, but its dnsPolicy is not ClusterFirstWithHostNet";
}

/** Returns a target port at which the ready pods of a Service refuse connections. */
export async function closedPort({ targets }: ServiceState): Promise<number | undefined> {
  for (const port of targets[0]?.tcpPorts ?? []) {
    const tries = targets.map(({ address }) => isRefused(address, port));
    if (!(await Promise.all(tries)).includes(false)) return port;
  }
  return undefined;
}

/** Silence does not count, because a NetworkPolicy can keep this node from the pod. */
async function isRefused(hostname: string, port: number): Promise<boolean> {
  try {
    (await Deno.connect({ hostname, port, signal: AbortSignal.timeout(CONNECT_MS) })).close();
    return false;
  } catch (error) {
    return error instanceof Deno.errors.ConnectionRefused;
  }
}
