/**
 * Finds pods of other nodes without knowledge of the pod network, and the network policies on the
 * way to them. It reads Services and Endpoints, because a worker may not list the pods of others.
 */
import {
  eachObject,
  type Endpoints,
  ENDPOINTS_FIELDS,
  hasReason,
  type Labels,
  type LabelSelector,
  type MaybeTruncated,
  NAME_FIELDS,
  PROBE_NAMESPACE,
  selects,
  TYPES,
} from "$lib/kube/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { exemptNamespaces, outsideTerms } from "$lib/workloads/mod.ts";
import { type ProbeContext, READ_MS } from "./context.ts";
import { connects } from "./packets.ts";

/** Maximum number of other nodes that a probe contacts. */
export const MAX_PEERS = 5;
/** Maximum number of Services whose endpoints it reads to find them. */
const MAX_SERVICES = 20;
export const API_SERVICE = { namespace: "default", name: "kubernetes" } as const;

export interface Service {
  readonly metadata: { readonly name: string; readonly namespace: string };
  readonly spec: {
    readonly clusterIP: string;
    readonly ports: readonly { port: number }[];
    readonly selector?: Labels;
  };
}

const SERVICE_FIELDS = {
  metadata: NAME_FIELDS,
  spec: { clusterIP: true, ports: { port: true }, selector: true },
} as const;
const POLICY_FIELDS = { spec: { podSelector: true, policyTypes: true } } as const;

/** Returns up to `count` neighbouring items from a random place, so that all get their turn. */
export function sample<T>(items: readonly T[], count: number): T[] {
  const start = Math.floor(Math.random() * items.length);
  return [...items.slice(start), ...items.slice(0, start)].slice(0, count);
}

/** A ready pod on another node. */
export interface RemotePod {
  readonly address: string;
  readonly node: string;
  readonly service: Service;
}

/** Returns a few ready pods of other nodes, first those of kube-system and no exempt ones. */
export async function remotePods({ kube, node, signal }: ProbeContext): Promise<RemotePod[]> {
  const call = { signal, timeoutMs: READ_MS };
  const services: Service[] = [];
  const others = outsideTerms(["kube-system", ...await exemptNamespaces(kube, call)]).join();
  for (const fieldSelector of ["metadata.namespace=kube-system", others]) {
    const select = { fieldSelector, limit: `${MAX_SERVICES / 2}` };
    const page = await kube.list<Service>(TYPES.services, select, {
      ...call,
      fields: SERVICE_FIELDS,
    });
    services.push(...page.items);
  }
  const found = await Promise.all(
    services.filter(({ spec }) => spec.selector).map(async (service) => {
      const endpoints = await kube.find<Endpoints>(TYPES.endpoints, service.metadata, {
        ...call,
        fields: ENDPOINTS_FIELDS,
      });
      const pods = (endpoints?.subsets ?? []).flatMap(({ addresses = [] }) => addresses)
        .map(({ ip, nodeName = "" }) => ({ address: ip, node: nodeName, service }))
        .filter((pod) => pod.node !== "" && pod.node !== node.metadata.name);
      // A pod with the network of its host says nothing about the pod network.
      const isOnHost = pods[0] && await connects({ signal }, pods[0].address, APID_PORT);
      return isOnHost ? [] : pods.slice(0, 2);
    }),
  );
  return found.flat().slice(0, 2 * MAX_PEERS);
}

export interface NetworkPolicy extends MaybeTruncated {
  readonly spec: { readonly podSelector?: LabelSelector; readonly policyTypes?: readonly string[] };
}

/** Returns whether a policy limits what the probe pod may send. That pod has no labels. */
export function limitsProbePod({ spec }: NetworkPolicy): boolean {
  return !!spec.policyTypes?.includes("Egress") && selects(spec.podSelector ?? {});
}

/** Returns whether a policy can limit what a pod receives, of which only some labels are known. */
export function canLimitTarget({ spec }: NetworkPolicy, known: Labels = {}): boolean {
  const required = Object.entries(spec.podSelector?.matchLabels ?? {});
  const isExcluded = required.some(([key, value]) => (known[key] ?? value) !== value);
  return !!spec.policyTypes?.includes("Ingress") && !isExcluded;
}

/** Yields a namespace's policies. It has a deadline, because a tenant can create any number. */
export function eachPolicy(
  { kube, signal }: ProbeContext,
  namespace: string,
): AsyncGenerator<NetworkPolicy, void> {
  const deadline = AbortSignal.any([signal, AbortSignal.timeout(2 * READ_MS)]);
  const call = { signal: deadline, timeoutMs: READ_MS, fields: POLICY_FIELDS };
  return eachObject<NetworkPolicy>(kube, TYPES.networkPolicies, { namespace }, call);
}

/**
 * Returns false if no policy can be read at all, and true if only some of them can. Undefined if
 * the node may not read them, as in a cluster with only Talos control planes.
 */
async function mayHavePolicy(
  context: ProbeContext,
  namespace: string,
  matches: (policy: NetworkPolicy) => boolean,
): Promise<boolean | undefined> {
  let hasAny = false;
  try {
    for await (const policy of eachPolicy(context, namespace)) {
      if (policy.isTruncated || matches(policy)) return true;
      hasAny = true;
    }
    return false;
  } catch (error) {
    return hasReason(error, "Forbidden") ? undefined : hasAny;
  }
}

/**
 * Returns whether a NetworkPolicy selects the probe pod, or can select the pods of `target`.
 * Undefined if the node may not read policies.
 */
export async function hasPolicy(
  context: ProbeContext,
  target?: Service,
): Promise<boolean | undefined> {
  const limitsSender = await mayHavePolicy(context, PROBE_NAMESPACE, limitsProbePod);
  if (limitsSender || !target) return limitsSender;
  const limitsTarget = (policy: NetworkPolicy) => canLimitTarget(policy, target.spec.selector);
  return await mayHavePolicy(context, target.metadata.namespace, limitsTarget);
}
