/**
 * Follows a failed call of a pod to the Service that it has called. A pod that cannot reach its
 * database is often healthy itself, and advice to change it would be wrong.
 */
import {
  cutText,
  type Endpoints,
  ENDPOINTS_FIELDS,
  type KubeCall,
  type KubeClient,
  type KubeService,
  NAME_FIELDS,
  type Pod,
  selectorText,
  selects,
  TYPES,
} from "$lib/kube/mod.ts";
import { NamespaceCache } from "./namespace_cache.ts";

export interface CallFault {
  readonly text: string;
  /** The name of the Service, if that is at fault and not the pod that has called it. */
  readonly service?: string;
}

/** How programs report that a name is unknown, and that nothing listens at an address. */
const NOT_RESOLVED =
  /no such host|bad address|(not|unable to|failed to) resolve|not known|ENOTFOUND|UnknownHost/i;
const REFUSED = /refused/i;

const MAX_SERVICES = 250;
const SERVICE_FIELDS = {
  metadata: NAME_FIELDS,
  spec: { clusterIP: true, selector: true },
} as const;
/** How many pods of a Service are asked, and at how many ports. */
const MAX_TRIED = 3;
const CONNECT_MS = 1_000;

/**
 * Returns the Service that a message names by its address or as a host. Those of the pod itself do
 * not count, because their names are in the messages of its start.
 */
export function calledService(
  pod: Pod,
  message: string,
  services: readonly KubeService[],
): KubeService | undefined {
  const words = message.split(/[^\w.-]+/);
  return services.find(({ metadata: { name, namespace }, spec: { clusterIP, selector } }) => {
    if (!selector || selects({ matchLabels: selector }, pod.metadata.labels)) return false;
    const asHost = new RegExp(`(//|@|['"]|lookup |host:? |ENOTFOUND )${name}([:/'"]| on |$)`);
    const isAddress = (word: string) =>
      word === clusterIP && word !== "None" || `${word}.`.startsWith(`${name}.${namespace}.`);
    return asHost.test(message) || words.some(isAddress);
  });
}

/** Returns why a pod cannot resolve the names of Services, if its own spec is the reason. */
export function dnsFault({ spec = {} }: Pod): string | undefined {
  const { hostNetwork, dnsPolicy } = spec;
  if (dnsPolicy === "Default") return "its dnsPolicy is Default instead of ClusterFirst";
  if (!hostNetwork || dnsPolicy !== "ClusterFirst") return undefined;
  return "it has hostNetwork, and its dnsPolicy is not ClusterFirstWithHostNet";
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

/** The Services that one request has read. It looks only in the namespace of the failing pod. */
export class CalledServices {
  readonly #lists = new NamespaceCache((namespace) => this.#list(namespace));
  readonly #faults = new Map<string, Promise<CallFault | undefined>>();

  constructor(readonly kube: Pick<KubeClient, "list" | "find">, readonly call: KubeCall) {}

  /** Returns why the call in a message of a pod has failed, or undefined if that is not known. */
  async explain(pod: Pod, message: string): Promise<CallFault | undefined> {
    const dns = NOT_RESOLVED.test(message) ? dnsFault(pod) : undefined;
    if (dns === undefined && !REFUSED.test(message)) return undefined;
    const { namespace = "" } = pod.metadata;
    const service = calledService(pod, message, await this.#lists.get(namespace));
    if (!service) return undefined;
    if (dns !== undefined) return { text: `the pod does not use the cluster's DNS: ${dns}` };
    const key = `${namespace}/${service.metadata.name}`;
    const fault = this.#faults.get(key) ?? this.#findFault(service);
    this.#faults.set(key, fault);
    return await fault;
  }

  async #list(namespace: string): Promise<readonly KubeService[]> {
    const select = { namespace, limit: `${MAX_SERVICES}` };
    const call = { ...this.call, fields: SERVICE_FIELDS };
    return (await this.kube.list<KubeService>(TYPES.services, select, call)).items;
  }

  async #findFault({ metadata, spec }: KubeService): Promise<CallFault | undefined> {
    const { namespace, name } = metadata;
    const subject = `the Service ${namespace}/${name}`;
    const call = { ...this.call, fields: ENDPOINTS_FIELDS };
    const { subsets = [] } = await this.kube.find<Endpoints>(TYPES.endpoints, metadata, call) ?? {};
    if (subsets.length === 0) {
      const labels = cutText(selectorText({ matchLabels: spec.selector ?? {} }));
      return { text: `${subject} selects ${labels}, which no running pod has`, service: name };
    }
    const { addresses = [], ports = [] } = subsets.find((one) => one.addresses) ?? {};
    // The workload of those pods is reported with its own reason.
    if (addresses.length === 0) return { text: `${subject} has no ready pod` };
    const tcp = ports.filter(({ protocol }) => protocol === "TCP").slice(0, MAX_TRIED);
    for (const { port } of tcp) {
      const tries = addresses.slice(0, MAX_TRIED).map(({ ip }) => isRefused(ip, port));
      if ((await Promise.all(tries)).includes(false)) continue;
      return {
        text: `the pods of ${subject} do not listen on its targetPort ${port}`,
        service: name,
      };
    }
    return undefined;
  }
}
