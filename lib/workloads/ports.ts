/** Lists the ports at which hosts outside of the cluster reach pods. */
import { createHash } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import {
  type EndpointSlice,
  IDENTITY_FIELDS,
  isOver,
  type KubeCall,
  type KubeClient,
  type KubeService,
  lastCrashMs,
  MAX_NAME_LENGTH,
  type Metadata,
  NAME_FIELDS,
  type NamespaceShares,
  NOT_ENDED,
  ownerOf,
  type Pod,
  podFields,
  podReady,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import {
  type PublishedPort,
  PublishedPort_Kind as Kind,
  PublishedPortSchema,
  type SkippedObject,
} from "$proto/cluster/cluster_pb.ts";
import { exemptNamespaces } from "./exempt.ts";
import { Scan } from "./scan.ts";
import { interleave } from "./skipped.ts";

export interface PortList {
  readonly ports: PublishedPort[];
  /** How many more ports there are. */
  readonly omitted: number;
  /** The namespaces whose ports could not all be read. */
  readonly skipped?: SkippedObject[];
}

/** These limits keep the answer small, and one tenant from filling it. */
const MAX_PORTS = 500;
const MAX_OF_NAMESPACE = 200;
const MAX_BACKENDS = 100;
const MAX_ADDRESSES = 4;
const MAX_MEMORY = 32 * 1024 * 1024;
/** A pod that has crashed in this time can do so again at any moment. */
const CRASH_MS = 10 * 60_000;

/** The field manager with which control planes apply the manifests of the configuration. */
const MANIFEST_MANAGER = "talos";
const SERVICE_LABEL = "kubernetes.io/service-name";

const CONTAINER_FIELDS = {
  name: true,
  image: true,
  restartPolicy: true,
  ports: true,
  readinessProbe: {},
} as const;

const FIELDS = {
  service: {
    metadata: { ...IDENTITY_FIELDS, managedFields: { manager: true, subresource: true } },
    spec: true,
    status: { loadBalancer: { ingress: { ip: true, hostname: true } } },
  },
  slice: {
    metadata: { ...NAME_FIELDS, labels: { [SERVICE_LABEL]: true } },
    endpoints: {
      conditions: { ready: true },
      nodeName: true,
      targetRef: { kind: true, name: true },
    },
  },
  pod: podFields({
    restartPolicy: true,
    containers: CONTAINER_FIELDS,
    initContainers: CONTAINER_FIELDS,
  }),
  policy: { metadata: IDENTITY_FIELDS },
} as const;

/** A pod behind a Service. Both are given as `namespace/name`. */
interface Endpoint {
  readonly pod: string;
  readonly service: string;
}

/** Some of the ready pods behind the ports of one Service, or behind one host port. */
interface Backends {
  isReady: boolean;
  /** The nodes on which one of them has crashed lately. */
  readonly crashedOn: Set<string>;
  readonly nodes: Set<string>;
  /** The result of `templateOf()` for each pod. */
  readonly templates: Set<string>;
}

interface FoundPort {
  readonly port: PublishedPort;
  readonly backends: Backends;
  /** Identifies the spec of the Service. Empty for a host port. */
  readonly spec: string;
}

/** Returns the published ports, except those of exempt namespaces. */
export async function readPorts(kube: Pick<KubeClient, "list">, call: KubeCall): Promise<PortList> {
  const scan = new Scan(kube, call, { exempt: await exemptNamespaces(kube, call) });
  const found = new FoundPorts(scan);
  for await (const service of scan.each<KubeService>(TYPES.services, FIELDS.service)) {
    found.addService(service);
  }
  if (found.hasPorts) {
    const slices = scan.each<EndpointSlice>(TYPES.endpointSlices, FIELDS.slice);
    for await (const slice of slices) found.addSlice(slice);
  }
  for await (const pod of scan.each<Pod>(TYPES.pods, FIELDS.pod, NOT_ENDED)) found.addPod(pod);
  if (found.hasPorts) {
    const policies = scan.each<{ metadata: Metadata }>(TYPES.networkPolicies, FIELDS.policy);
    for await (const { metadata } of policies) found.addPolicy(metadata);
  }
  return { ...found.list(), skipped: scan.skipped.list() };
}

/** Collects the ports. It needs the objects in the order of its methods, and keeps none of them. */
class FoundPorts {
  readonly #byNamespace = new Map<string, FoundPort[]>();
  /** By `namespace/name` of a Service, or by the owner, the protocol and the number of a port. */
  readonly #backends = new Map<string, Backends>();
  readonly #endpoints: NamespaceShares<Endpoint>;
  /** The endpoints by pod. It is built once all slices have been added. */
  #served: Map<string, Endpoint[]> | undefined;
  /** A digest of the network policies of each namespace that has some. */
  readonly #policies = new Map<string, string>();
  #omitted = 0;

  constructor(readonly scan: Scan) {
    this.#endpoints = scan.collector("endpoints", MAX_MEMORY);
  }

  get hasPorts(): boolean {
    return this.#byNamespace.size > 0;
  }

  addService(service: KubeService): void {
    const { namespace, name, deletionTimestamp } = service.metadata;
    if (deletionTimestamp !== undefined) return;
    const key = `${namespace}/${name}`;
    if (service.isTruncated) this.scan.skipped.addTruncated(namespace, `Service ${key}`);
    const ports = servicePorts(service);
    if (ports.length === 0) return;
    const spec = specRevision(service);
    for (const port of ports) this.#add(key, port, spec);
  }

  addSlice({ metadata, endpoints, isTruncated }: EndpointSlice): void {
    const { namespace = "", name, labels } = metadata;
    const service = `${namespace}/${labels?.[SERVICE_LABEL]}`;
    const backends = this.#backends.get(service);
    if (!backends) return;
    if (isTruncated) {
      this.scan.skipped.addTruncated(namespace, `EndpointSlice ${namespace}/${name}`);
    }
    for (const { conditions, nodeName, targetRef } of endpoints ?? []) {
      if (conditions?.ready === false) continue;
      backends.isReady = true;
      if (nodeName) addLimited(backends.nodes, nodeName);
      const pod = targetRef?.kind === "Pod" ? targetRef.name : undefined;
      if (pod === undefined || pod.length > MAX_NAME_LENGTH) continue;
      this.#endpoints.add(namespace, { pod: `${namespace}/${pod}`, service });
    }
  }

  addPod(pod: Pod): void {
    const { namespace = "", name } = pod.metadata;
    this.#served ??= Map.groupBy(this.#endpoints.items(), ({ pod }) => pod);
    const services = this.#served.get(`${namespace}/${name}`)?.map(({ service }) => service);
    for (const service of new Set(services)) addBackend(this.#backends.get(service)!, pod);
    const node = pod.spec?.nodeName;
    // The pod of a Job ends by itself.
    const runsForever = (pod.spec?.restartPolicy ?? "Always") === "Always";
    if (!node || !runsForever || isOver(pod) || !podReady(pod)) return;
    if (pod.isTruncated) this.scan.skipped.addTruncated(namespace, `Pod ${namespace}/${name}`);
    for (const port of hostPorts(pod)) {
      const key = `${port.owner} ${port.protocol} ${port.port}`;
      if (!this.#backends.has(key)) this.#add(key, port, "");
      const backends = this.#backends.get(key);
      if (!backends) continue;
      backends.isReady = true;
      addLimited(backends.nodes, node);
      addBackend(backends, pod);
    }
  }

  addPolicy({ namespace = "", uid, generation }: Metadata): void {
    if (!this.#byNamespace.has(namespace)) return;
    this.#policies.set(namespace, digest([this.#policies.get(namespace), uid, generation]));
  }

  list(): PortList {
    const all = [...this.#byNamespace.values()].flat();
    const ports = interleave(all, ({ port }) => port.namespace).slice(0, MAX_PORTS)
      .map((found) => this.#complete(found));
    return { ports, omitted: this.#omitted + all.length - ports.length };
  }

  #add(key: string, port: PublishedPort, spec: string): void {
    const ports = this.#byNamespace.get(port.namespace) ?? [];
    if (ports.length >= MAX_OF_NAMESPACE) {
      this.#omitted++;
      return;
    }
    const backends = this.#backends.get(key) ??
      { isReady: false, crashedOn: new Set(), nodes: new Set(), templates: new Set() };
    this.#backends.set(key, backends);
    ports.push({ port, backends, spec });
    this.#byNamespace.set(port.namespace, ports);
  }

  #complete({ port, backends, spec }: FoundPort): PublishedPort {
    const nodes = [...backends.nodes].sort();
    const policies = this.#policies.get(port.namespace);
    // No policy applies between a node and its own pods. So a node port can have answered only
    // because a pod was on that node.
    const places = policies !== undefined && !port.local ? nodes : [];
    return {
      ...port,
      ready: backends.isReady,
      crashedOn: [...backends.crashedOn].sort(),
      nodes: port.local ? nodes : [],
      revision: digest([spec, [...backends.templates].sort(), policies, places]),
    };
  }
}

/** Returns the node ports of a Service, and its ports at other addresses than its cluster IP. */
function servicePorts({ metadata, spec, status }: KubeService): PublishedPort[] {
  const { namespace, name } = metadata;
  const ingress = status?.loadBalancer?.ingress ?? [];
  const addresses = [
    ...ingress.flatMap(({ ip, hostname }) => ip ?? hostname ?? []),
    ...spec.externalIPs ?? [],
  ].slice(0, MAX_ADDRESSES);
  const local = spec.externalTrafficPolicy === "Local";
  return (spec.ports ?? []).flatMap(({ port, nodePort, protocol = "TCP" }) => {
    if (!isKnownProtocol(protocol)) return [];
    const owner = `Service ${namespace}/${name}`;
    const shared = { owner, namespace, local, protocol: protocol.toLowerCase() };
    const balancerPort = spec.type === "LoadBalancer" ? port : 0;
    const ports = [
      ...nodePort ? [{ kind: Kind.NODE_PORT, port: nodePort, balancerPort }] : [],
      ...addresses.length > 0 ? [{ kind: Kind.LOAD_BALANCER, port, addresses }] : [],
    ];
    return ports.map((fields) => create(PublishedPortSchema, { ...shared, ...fields }));
  });
}

/** With `hostNetwork`, Kubernetes makes each declared port of a container a host port. */
function hostPorts(pod: Pod): PublishedPort[] {
  const { containers = [], initContainers = [] } = pod.spec ?? {};
  const sidecars = initContainers.filter(({ restartPolicy }) => restartPolicy === "Always");
  const declared = [...containers, ...sidecars].flatMap(({ ports = [] }) => ports);
  return declared.flatMap(({ hostPort, hostIP = "", protocol = "TCP" }) => {
    const isLoopback = hostIP.startsWith("127.") || hostIP === "::1";
    if (!hostPort || isLoopback || !isKnownProtocol(protocol)) return [];
    return create(PublishedPortSchema, {
      kind: Kind.HOST_PORT,
      owner: portOwner(pod),
      namespace: pod.metadata.namespace ?? "",
      protocol: protocol.toLowerCase(),
      port: hostPort,
      local: true,
    });
  });
}

/** The owner of a static pod is its Node, which says nothing about the port. */
function portOwner(pod: Pod): string {
  const owner = ownerOf(pod);
  return workloadId(
    owner.kind === "Node" ? { ...owner, kind: "Pod", name: pod.metadata.name } : owner,
  );
}

/** The firewall has no rules for SCTP. */
function isKnownProtocol(protocol: string): boolean {
  return protocol === "TCP" || protocol === "UDP";
}

/**
 * Identifies the spec that a user has given a Service. If only a manifest of the configuration
 * writes it, an edit is part of a run, which must keep the port working.
 */
function specRevision({ metadata, spec }: KubeService): string {
  const editors = (metadata.managedFields ?? []).filter(({ subresource }) => !subresource);
  const isFromManifest = editors.length > 0 &&
    editors.every(({ manager }) => manager === MANIFEST_MANAGER);
  return digest([metadata.uid, isFromManifest || spec]);
}

function addBackend(backends: Backends, pod: Pod): void {
  addLimited(backends.templates, templateOf(pod));
  const hasCrashed = Date.now() - (lastCrashMs(pod) ?? -Infinity) < CRASH_MS;
  if (hasCrashed) addLimited(backends.crashedOn, pod.spec?.nodeName ?? "");
}

/** Returns a text that is the same for all pods of a template that has a readiness probe. */
function templateOf(pod: Pod): string {
  const { metadata, spec } = pod;
  const { labels = {}, annotations = {}, uid } = metadata;
  const hash = labels["pod-template-hash"] ?? labels["controller-revision-hash"] ??
    annotations["kubernetes.io/config.hash"];
  // The image is the part of a running pod that users edit.
  return digest([hash ?? uid, spec?.containers?.map(({ image }) => image), unprobedStarts(pod)]);
}

/**
 * Returns when the containers of a pod without a readiness probe have started. Such a pod is ready
 * before it listens, so a closed port after its restart says nothing about a change. The probe of
 * one container does not cover the ports that another one declares.
 */
function unprobedStarts({ spec, status }: Pod): (string | undefined)[] {
  const { containers = [] } = spec ?? {};
  const unprobed = containers.filter(({ readinessProbe }) => readinessProbe === undefined);
  const hasProbe = unprobed.length < containers.length;
  if (hasProbe && unprobed.every(({ ports = [] }) => ports.length === 0)) return [];
  return (status?.containerStatuses ?? []).map(({ state }) => state?.running?.startedAt);
}

function addLimited(set: Set<string>, value: string): void {
  if (set.size < MAX_BACKENDS) set.add(value);
}

function digest(values: readonly unknown[]): string {
  return createHash("sha256").update(JSON.stringify(values)).digest("hex").slice(0, 10);
}
