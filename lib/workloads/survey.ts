/**
 * Extends a list of workloads for `talosctl why`: with the failing objects of all other kinds, the
 * top-level controller of each, and the failures that follow from others.
 */
import { create } from "@bufbuild/protobuf";
import { type Pod, podFailure, quotable, TYPES, workloadId } from "$lib/kube/mod.ts";
import {
  type FailingPod,
  OwnerSchema,
  type Workload,
  Workload_Symptom as Symptom,
} from "$proto/cluster/cluster_pb.ts";
import { calledServices, closedPort, dnsFault, indexServices, missingService } from "./calls.ts";
import type { Evidence } from "./evidence.ts";
import { explain, type Unavailable } from "./explain.ts";
import { claimNames } from "./explain_pod.ts";
import { workloadTimes } from "./history.ts";
import type { FoundOwner, Owners } from "./owners.ts";
import { PodGroups } from "./pod_groups.ts";
import { Scan } from "./scan.ts";
import { podTraits } from "./selection.ts";
import {
  emptyService,
  isEmpty,
  type LabeledWorkload,
  lacksAddress,
  readServices,
  refusingService,
  selectsLabels,
  type ServiceState,
  shouldHaveEndpoints,
  targetsOtherPorts,
} from "./services.ts";
import { interleave } from "./skipped.ts";
import { repeatedWarnings, stuckClaims } from "./stuck.ts";
import { STUCK_MS, type Suspect } from "./suspect.ts";
import { type PodTemplate } from "./workload.ts";

/** In a cluster with more pods, those of Deployments are only read if the Deployment lacks some. */
const MAX_SCANNED_PODS = 1_000;
/** The API server reads all Events to find the warnings, which a tenant can make slow. */
const WARNINGS_MS = 5_000;
/** How many objects with the same minor symptom are reported for one namespace. */
const MAX_ALIKE = 10;
/** How many Services of one namespace each check compares with its workloads. */
const MAX_COMPARED_SERVICES = 100;
/** How many Services with a doubtful target port get a connection attempt. */
const MAX_TRIED_SERVICES = 20;
const MAX_LABELS_MEMORY = 32 * 1024 * 1024;
/** An operator can take this long to create the first pod for a new object. */
const OPERATOR_MS = 600_000;

export class Survey {
  /** The optional checks that have run. */
  readonly checked: string[] = [];
  readonly #groups: PodGroups;
  readonly #labeled;
  readonly #warnings: Promise<Suspect[]>;
  readonly #closedPorts = new Map<ServiceState, Promise<number | undefined>>();
  readonly #failingServices = new Map<ServiceState, Workload>();
  #workloadsIn = new Map<string, LabeledWorkload[]>();
  #suspectsIn = new Map<string, Suspect[]>();
  #services = new Map<string, ServiceState>();
  #others: Suspect[] = [];

  private constructor(readonly scan: Scan, exempt: readonly string[], readonly nowMs: number) {
    this.#groups = new PodGroups(scan, nowMs);
    this.#labeled = scan.collector<LabeledWorkload>("workloads", MAX_LABELS_MEMORY);
    this.#warnings = this.#readWarnings(exempt);
  }

  /** Reads the Jobs and the pods. The caller then adds each workload. */
  static async start(scan: Scan, exempt: readonly string[], nowMs: number): Promise<Survey> {
    const survey = new Survey(scan, exempt, nowMs);
    const { metadata } = await scan.kube
      .list(TYPES.pods, { limit: "1" }, { ...scan.call, fields: {} });
    const isSmall = (metadata.remainingItemCount ?? 0) < MAX_SCANNED_PODS;
    await survey.#groups.read(isSmall ? undefined : "!pod-template-hash");
    if (isSmall) survey.checked.push("restarts");
    return survey;
  }

  addWorkload({ kind, namespace, name, wanted }: Workload, template: PodTemplate): void {
    const { labels } = podTraits(namespace, template);
    const ports = (template.spec?.containers ?? []).flatMap(({ ports = [] }) => ports)
      .flatMap(({ containerPort }) => containerPort ?? []);
    this.#labeled.add(namespace, { kind, namespace, name, wanted, labels, ports });
  }

  hasRecurringFailure(workload: Workload): boolean {
    return this.#groups.recurring.has(workloadId(workload));
  }

  /** Returns the suspects other than the Deployments, StatefulSets and DaemonSets in `known`. */
  async findOthers(known: readonly Suspect[]): Promise<Suspect[]> {
    const services = await readServices(this.scan);
    const claims = await stuckClaims(this.scan, this.nowMs);
    const pending = services.flatMap((service) => lacksAddress(service, this.nowMs));
    const warnings = await this.#warnings;
    this.#others = distinct([...this.#groups.suspects(), ...claims, ...pending, ...warnings]);
    this.#services = indexServices(services);
    this.#workloadsIn = Map.groupBy(this.#labeled.items(), ({ namespace }) => namespace);
    this.#suspectsIn = Map.groupBy([...known, ...this.#others], (one) => one.workload.namespace);
    const empty = Map.groupBy(services.filter(isEmpty), ({ metadata }) => metadata.namespace);
    for (const [namespace, ofNamespace] of empty) {
      const workloads = this.#workloadsIn.get(namespace) ?? [];
      ofNamespace.slice(0, MAX_COMPARED_SERVICES)
        .filter((service) => shouldHaveEndpoints(service, workloads, this.nowMs))
        .slice(0, MAX_ALIKE).forEach((service) => this.#causeOfOutage(service));
    }
    await this.#tryTargetPorts(services.filter((service) => !isEmpty(service)));
    return [...this.#others, ...this.#failingServices.values().map((workload) => ({ workload }))];
  }

  /** Fills in why a suspect fails, or leaves its `failing` empty if it doesn't. */
  async explain(suspect: Suspect, evidence: Evidence, owners: Owners): Promise<void> {
    const { workload, details, controller, eventsOf } = suspect;
    const { namespace, failing: [failure] } = workload;
    const chain = await owners.chain(namespace, controller);
    const top = chain.at(-1);
    const owner = top && { kind: top.kind, name: top.metadata.name, resource: top.resource };
    if (owner) workload.owner = create(OwnerSchema, owner);
    if (isOutdated(suspect, chain)) {
      workload.failing = [];
    } else if (details) {
      const follow = (failure: FailingPod, pod?: Pod) => this.#follow(details, failure, pod);
      const options = { withRecurring: true, follow };
      const dated = typeof details.source === "string" ? details : withTimesOf(top, details);
      const explained = await explain(dated, workload, evidence, this.nowMs, options);
      const readyNodes = [...workload.readyNodes, ...explained.readyNodes];
      Object.assign(workload, explained, { readyNodes });
    } else if (failure && eventsOf) {
      const event = await evidence.event(namespace, eventsOf);
      if (!event) return;
      failure.reason = quotable(
        failure.vague ? event.message : `${failure.reason}; ${event.message}`,
      );
      failure.vague = false;
    }
  }

  /** Returns the entries to add to the list of workloads, once all suspects are explained. */
  failures(): Workload[] {
    // Without an owner, the object that a warning is about wasn't found.
    const isConfirmed = ({ symptom, owner }: Workload) => symptom !== Symptom.WARNINGS || owner;
    const others = this.#others.map(({ workload }) => workload)
      .filter((workload) => workload.failing.length > 0 && isConfirmed(workload));
    return [...others, ...this.#failingServices.values()];
  }

  /** Its failure doesn't fail the request, because a warning alone is never a serious problem. */
  async #readWarnings(exempt: readonly string[]): Promise<Suspect[]> {
    const { kube, call } = this.scan;
    const signal = AbortSignal.any([AbortSignal.timeout(WARNINGS_MS), call.signal ?? []].flat());
    const scan = new Scan(kube, { ...call, signal }, { exempt });
    const suspects = await repeatedWarnings(scan, this.nowMs).catch(() => undefined);
    if (suspects && scan.skipped.list().length === 0) this.checked.push("warnings");
    return suspects ?? [];
  }

  /** Connects only to Services whose ports look wrong, because applications log each connection. */
  async #tryTargetPorts(services: readonly ServiceState[]): Promise<void> {
    const namespaceOf = ({ metadata }: ServiceState) => metadata.namespace;
    const doubtful = [...Map.groupBy(services, namespaceOf)].flatMap(([namespace, ofNamespace]) =>
      ofNamespace.slice(0, MAX_COMPARED_SERVICES)
        .filter((service) => targetsOtherPorts(service, this.#workloadsIn.get(namespace) ?? []))
    );
    const tried = interleave(doubtful, namespaceOf).slice(0, MAX_TRIED_SERVICES);
    await Promise.all(tried.map(async (service) => {
      const port = await this.#closedPort(service);
      if (port === undefined) return;
      this.#failingServices.set(service, refusingService(service, port, this.nowMs));
    }));
  }

  #closedPort(service: ServiceState): Promise<number | undefined> {
    const tried = this.#closedPorts.get(service) ?? closedPort(service);
    this.#closedPorts.set(service, tried);
    return tried;
  }

  /** Adds the claim or the Service that a failing pod is waiting for. */
  async #follow({ pods }: Unavailable, failure: FailingPod, pod?: Pod): Promise<FailingPod> {
    const { namespace, labels } = pods;
    const claims = pod && failure.node === "" ? claimNames(pod) : [];
    const claim = this.#suspectsIn.get(namespace)?.find(({ workload }) =>
      workload.kind === "PersistentVolumeClaim" && claims.includes(workload.name)
    );
    if (claim) {
      // A new claim is only worth reporting if a pod is waiting for it.
      for (const state of claim.workload.failing) state.starting = false;
      return { ...failure, dependsOn: workloadId(claim.workload) };
    }
    // The name and tag of an image look like a host and a port.
    if (pod && podFailure(pod).stage === "pull") return failure;
    const isLocal = ({ metadata }: ServiceState) => metadata.namespace === namespace;
    // The names of a pod's own Services are in its startup messages.
    const called = calledServices(namespace, failure.reason, this.#services)
      .filter((service) =>
        !isLocal(service) || !selectsLabels(service, pod?.metadata.labels ?? labels)
      );
    const adding = (text: string) => ({ ...failure, reason: `${failure.reason}; ${text}` });
    const dns = pod && called.length > 0 ? dnsFault(pod, failure.reason) : undefined;
    if (dns) return adding(`the pod does not use the cluster's DNS: ${dns}`);
    for (const service of called) {
      const { namespace, name } = service.metadata;
      const cause = service.targets.length === 0
        ? this.#causeOfOutage(service)
        : this.#failingServices.get(service);
      if (cause) return { ...failure, dependsOn: workloadId(cause) };
      // A tenant's message must not lead to advice about another namespace.
      if (!isLocal(service) || !service.spec.selector || !/refused/i.test(failure.reason)) continue;
      const port = await this.#closedPort(service);
      if (port === undefined) continue;
      const text = `the pods behind Service ${namespace}/${name} are not listening on targetPort`;
      return { ...adding(`${text} ${port}`), service: name };
    }
    const missing = pod && missingService(failure.reason, this.#services);
    if (!missing || this.scan.excludes(missing.namespace)) return failure;
    // With a search domain, `example.com` also looks like a Service in the namespace `com`.
    if (missing.namespace !== namespace && !this.#workloadsIn.has(missing.namespace)) {
      return failure;
    }
    // An installation can create the Service a moment after the pod.
    const starting = failure.starting && failure.ageSeconds * 1_000 < STUCK_MS;
    return { ...adding(`Service ${missing.namespace}/${missing.name} does not exist`), starting };
  }

  /** Returns the failing workload behind a Service, or else reports the Service if it is empty. */
  #causeOfOutage(service: ServiceState): Workload | undefined {
    const { namespace } = service.metadata;
    const behind = this.#suspectsIn.get(namespace)
      ?.find(({ details }) => details && selectsLabels(service, details.pods.labels));
    if (behind || !isEmpty(service)) return behind?.workload;
    const entry = this.#failingServices.get(service) ??
      emptyService(service, this.#workloadsIn.get(namespace) ?? [], this.nowMs);
    this.#failingServices.set(service, entry);
    return entry;
  }
}

/** Keeps one suspect for each object, and only the latest of those with the same minor symptom. */
function distinct(suspects: readonly Suspect[]): Suspect[] {
  const lastSeen = ({ lastSeenMs = Number.MAX_SAFE_INTEGER }: Suspect) => lastSeenMs;
  const latestFirst = suspects.toSorted((a, b) => lastSeen(b) - lastSeen(a));
  const firsts = [...Map.groupBy(latestFirst, ({ workload }) => workloadId(workload)).values()]
    .flatMap(([first]) => first ?? []);
  const alike = Map.groupBy(firsts, ({ workload }) => `${workload.namespace} ${workload.symptom}`);
  return [...alike.values()].flatMap((group) =>
    group.filter(({ workload }, at) => at < MAX_ALIKE || workload.symptom === Symptom.UNAVAILABLE)
  );
}

/** Whether the objects in `chain` show that a recorded failure no longer matters. */
function isOutdated({ workload, lastSeenMs }: Suspect, chain: readonly FoundOwner[]): boolean {
  if (lastSeenMs === undefined) return false;
  const isLater = (time = "") => Date.parse(time) > lastSeenMs;
  const isOver = ({ metadata, spec, status }: FoundOwner) =>
    metadata.deletionTimestamp || spec?.suspend === true || spec?.replicas === 0 ||
    isLater(status?.lastSuccessfulTime);
  if (chain.some(isOver)) return true;
  if (workload.symptom !== Symptom.WARNINGS) return false;
  // A controller writes a new status when it recovers. A Deployment reports for its ReplicaSets.
  const [object, parent] = chain;
  const writes = (object?.metadata.managedFields ?? []).filter(({ subresource }) => subresource);
  return parent?.kind === "Deployment" ||
    writes.some(({ time = "" }) => Date.parse(time) > lastSeenMs + STATUS_DELAY_MS);
}

/** A controller writes the status that belongs to a warning within this time. */
const STATUS_DELAY_MS = 2_000;

/** Takes the times of creation and of the last edit from the top-level controller of some pods. */
function withTimesOf(top: FoundOwner | undefined, details: Unavailable): Unavailable {
  if (!top) return details;
  const times = workloadTimes({ metadata: top.metadata });
  const isFirst = details.times.createdMs - times.createdMs < OPERATOR_MS;
  return isFirst ? details : { ...details, times };
}
