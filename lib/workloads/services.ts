/** Reads the Services of a cluster, and finds those that lack endpoints or an external address. */
import {
  type Condition,
  condition,
  cutText,
  type EndpointSlice,
  IDENTITY_FIELDS,
  type KubeService,
  type Labels,
  type Metadata,
  selectorText,
  selects,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import { type Workload, Workload_Symptom as Symptom } from "$proto/cluster/cluster_pb.ts";
import type { Scan } from "./scan.ts";
import { podTraits } from "./selection.ts";
import { failingObject, LEFTOVER_MS, STUCK_MS, type Suspect } from "./suspect.ts";
import type { PodTemplate } from "./workload.ts";

/** A Service, with a summary of its EndpointSlices. */
export interface ServiceState extends KubeService {
  /** The number of endpoints, whether they are ready or not. */
  endpoints: number;
  /** Some of the ready endpoints. */
  readonly targets: { readonly address: string; readonly tcpPorts: readonly number[] }[];
  /** When its endpoints last changed, if they ever have. */
  changedMs?: number;
  /** Whether it selects pods that lack its named target port. They aren't counted as endpoints. */
  lacksPort?: boolean;
}

/** A Deployment, StatefulSet or DaemonSet, with the labels of its pods. */
export interface LabeledWorkload extends Pick<Workload, "kind" | "namespace" | "name" | "wanted"> {
  readonly labels: Labels;
  /** The ports that its containers declare. */
  readonly ports: readonly number[];
}

export function labeled(
  { kind, namespace, name, wanted }: Workload,
  template: PodTemplate,
): LabeledWorkload {
  const ports = (template.spec?.containers ?? []).flatMap(({ ports = [] }) => ports)
    .flatMap(({ containerPort }) => containerPort ?? []);
  return { kind, namespace, name, wanted, labels: podTraits(namespace, template).labels, ports };
}

const SERVICE_NAME = "kubernetes.io/service-name";
const EDITS = { managedFields: { subresource: true, time: true } } as const;
const SERVICE_FIELDS = {
  metadata: { ...IDENTITY_FIELDS, ...EDITS, ownerReferences: { kind: true } },
  spec: { type: true, clusterIP: true, selector: true },
  status: { loadBalancer: { ingress: { ip: true, hostname: true } } },
} as const;
const SLICE_FIELDS = {
  metadata: { ...IDENTITY_FIELDS, ...EDITS, labels: { [SERVICE_NAME]: true } },
  ports: { port: true, protocol: true },
  endpoints: { addresses: true, conditions: { ready: true } },
} as const;

const MAX_MEMORY = 32 * 1024 * 1024;
/** How many endpoints of a Service are kept, and how many ports of each. */
const MAX_TARGETS = 3;

export async function readServices(scan: Scan): Promise<ServiceState[]> {
  const collector = scan.collector<ServiceState>("Services", MAX_MEMORY);
  for await (const service of scan.each<KubeService>(TYPES.services, SERVICE_FIELDS)) {
    collector.add(service.metadata.namespace, { ...service, endpoints: 0, targets: [] });
  }
  const services = collector.items();
  const byName = new Map(services.map((one) => [hostOf(one.metadata), one]));
  for await (const slice of scan.each<EndpointSlice>(TYPES.endpointSlices, SLICE_FIELDS)) {
    const name = slice.metadata.labels?.[SERVICE_NAME] ?? "";
    const service = byName.get(hostOf({ ...slice.metadata, name }));
    if (service) addSlice(service, slice);
  }
  // A namespace that has hit a limit has Services whose endpoints weren't read.
  return services.filter(({ metadata }) => !scan.excludes(metadata.namespace));
}

/** Returns `<name>.<namespace>`. */
export function hostOf({ name, namespace }: Pick<Metadata, "name" | "namespace">): string {
  return `${name}.${namespace}`;
}

function addSlice(service: ServiceState, { metadata, ports, endpoints }: EndpointSlice): void {
  // The controller creates a placeholder for a Service without pods, and reuses it later.
  if ((metadata.generation ?? 0) > 1) {
    service.changedMs = Math.max(service.changedMs ?? 0, lastWriteMs(metadata));
  }
  if (!ports?.length && service.spec.clusterIP !== "None") {
    service.lacksPort ||= Boolean(endpoints?.length);
    return;
  }
  const tcpPorts = (ports ?? []).filter(({ protocol }) => protocol === "TCP")
    .flatMap(({ port }) => port ?? []).slice(0, MAX_TARGETS);
  for (const { addresses: [address] = [], conditions } of endpoints ?? []) {
    service.endpoints++;
    if (!address || conditions?.ready === false || service.targets.length >= MAX_TARGETS) continue;
    service.targets.push({ address: cutText(address, 64), tcpPorts });
  }
}

function lastWriteMs({ creationTimestamp, managedFields = [] }: Metadata): number {
  const edits = managedFields.filter(({ subresource }) => !subresource).map(({ time }) => time);
  return Math.max(...[creationTimestamp, ...edits].map((time) => Date.parse(time ?? "") || 0));
}

export function lacksAddress({ metadata, spec, status }: KubeService, nowMs: number): Suspect[] {
  const sinceMs = lastWriteMs(metadata);
  const isPending = spec.type === "LoadBalancer" && !status?.loadBalancer?.ingress?.length;
  if (!isPending || metadata.deletionTimestamp || nowMs - sinceMs < STUCK_MS) return [];
  const failure = { reason: "no load balancer controller has assigned an address", sinceMs };
  const workload = failingObject("Service", metadata, Symptom.NO_ADDRESS, failure, nowMs);
  return [{ workload, eventsOf: metadata.uid }];
}

/** Whether Kubernetes chooses the endpoints of a Service, and it finds none. */
export function isEmpty({ spec, endpoints }: ServiceState): boolean {
  return spec.selector !== undefined && spec.type !== "ExternalName" && endpoints === 0;
}

export function selectsLabels({ spec }: KubeService, labels: Labels | undefined): boolean {
  return spec.selector !== undefined && selects({ matchLabels: spec.selector }, labels);
}

/**
 * Whether an empty Service is a problem even if no pod is known to call it.
 *
 * @param workloads those in its namespace
 */
export function shouldHaveEndpoints(
  service: ServiceState,
  workloads: readonly LabeledWorkload[],
  nowMs: number,
): boolean {
  const { metadata, spec, changedMs } = service;
  if (metadata.deletionTimestamp) return false;
  if (service.lacksPort) return true;
  // Such a workload is either scaled to zero or reported itself.
  if (workloads.some(({ labels }) => selectsLabels(service, labels))) return false;
  // Jobs and operators have Services whose pods come and go.
  const mayBeIdle = spec.clusterIP === "None" || metadata.ownerReferences !== undefined;
  const wasEdited = lastWriteMs(metadata) > Date.parse(metadata.creationTimestamp ?? "");
  const hasLost = changedMs !== undefined && nowMs - changedMs < LEFTOVER_MS;
  if (hasLost && (wasEdited || !mayBeIdle)) return true;
  // Many Services never had pods. One that is named after a workload has a wrong selector.
  return !mayBeIdle && workloads.some(({ name, wanted }) => wanted > 0 && name === metadata.name);
}

/** Whether the workloads behind a Service declare ports, but none to which it sends traffic. */
export function targetsOtherPorts(
  service: ServiceState,
  workloads: readonly LabeledWorkload[],
): boolean {
  const targetPorts = service.targets[0]?.tcpPorts ?? [];
  if (targetPorts.length === 0) return false;
  const declared = workloads.filter(({ labels }) => selectsLabels(service, labels))
    .flatMap(({ ports }) => ports);
  return declared.length > 0 && !targetPorts.some((port) => declared.includes(port));
}

/** Returns the entry for a Service whose pods refuse connections to its target port. */
export function refusingService(
  service: ServiceState,
  port: number,
  nowMs: number,
): Workload {
  const { metadata, changedMs = 0 } = service;
  const reason =
    `the Service's pods declare different ports and are not listening on targetPort ${port}`;
  const failure = { reason, sinceMs: Math.max(changedMs, lastWriteMs(metadata)) };
  return failingObject("Service", metadata, Symptom.REFUSING, failure, nowMs);
}

/** Returns the entry for an empty Service. `workloads` are those in its namespace. */
export function emptyService(
  service: ServiceState,
  workloads: readonly LabeledWorkload[],
  nowMs: number,
): Workload {
  const { metadata, spec: { selector = {} }, changedMs = lastWriteMs(metadata) } = service;
  const selected = workloads.filter(({ labels }) => selectsLabels(service, labels));
  const [idle] = selected.every(({ wanted }) => wanted === 0) ? selected : [];
  let reason = `no running pod matches the selector ${selectorText({ matchLabels: selector })}`;
  if (service.lacksPort) reason = "targetPort does not match any named port on the Service's pods";
  else if (idle) reason = `${workloadId(idle)} is scaled to zero`;
  const failure = { reason, sinceMs: changedMs };
  return failingObject("Service", metadata, Symptom.NO_ENDPOINTS, failure, nowMs);
}

export interface ApiService {
  readonly metadata: Metadata;
  readonly spec?: {
    readonly group?: string;
    readonly service?: Pick<Metadata, "name" | "namespace">;
  };
  readonly status?: { readonly conditions?: readonly Condition[] };
}

/** Returns the unavailable APIServices. They only link failures, so an error gives none. */
export async function unavailableApis({ kube, call }: Scan): Promise<ApiService[]> {
  const fields = {
    metadata: { name: true },
    spec: { group: true, service: true },
    status: true,
  } as const;
  const select = { labelSelector: "!kube-aggregator.kubernetes.io/automanaged", limit: "250" };
  const list = await kube.list<ApiService>(TYPES.apiServices, select, { ...call, fields }).catch(
    () => undefined,
  );
  return list?.items.filter(({ status }) => !condition(status?.conditions, "Available")) ?? [];
}
