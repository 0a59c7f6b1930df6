/** Links failing pods to the claims and Services that they are waiting for. */
import { excerptLine, type Pod, podFailure, quotable, workloadId } from "$lib/kube/mod.ts";
import {
  type FailingPod,
  type Workload,
  Workload_Symptom as Symptom,
} from "$proto/cluster/cluster_pb.ts";
import { calledServices, closedPort, dnsFault, indexServices, missingService } from "./calls.ts";
import { claimNames } from "./explain_pod.ts";
import type { Scan } from "./scan.ts";
import type { PodTraits } from "./selection.ts";
import {
  type ApiService,
  emptyService,
  hostOf,
  isEmpty,
  type LabeledWorkload,
  refusingService,
  selectsLabels,
  type ServiceState,
  shouldHaveEndpoints,
  targetsOtherPorts,
  unavailableApis,
} from "./services.ts";
import { interleave } from "./skipped.ts";
import { MAX_ALIKE, STUCK_MS, type Suspect } from "./suspect.ts";

/** How many Services of one namespace each check compares with its workloads. */
const MAX_COMPARED_SERVICES = 100;
/** How many Services with a doubtful target port get a connection attempt. */
const MAX_TRIED_SERVICES = 20;
const CLAIM = "PersistentVolumeClaim";

interface Objects {
  readonly services: readonly ServiceState[];
  readonly labeled: readonly LabeledWorkload[];
  readonly suspects: readonly Suspect[];
}

/** Looks up what a failure depends on. It never changes the entries that it is given. */
export class Dependencies {
  /** The Services that are a problem even if no pod is known to call them. */
  readonly brokenServices: Workload[] = [];
  #apis: readonly ApiService[] = [];
  readonly #closedPorts = new Map<ServiceState, Promise<number | undefined>>();
  readonly #byHost;
  readonly #servicesIn;
  readonly #workloadsIn;
  readonly #suspectsIn;

  private constructor(readonly scan: Scan, objects: Objects, readonly nowMs: number) {
    this.#byHost = indexServices(objects.services);
    this.#servicesIn = Map.groupBy(objects.services, ({ metadata }) => metadata.namespace);
    this.#workloadsIn = Map.groupBy(objects.labeled, ({ namespace }) => namespace);
    this.#suspectsIn = Map.groupBy(objects.suspects, ({ workload }) => workload.namespace);
  }

  static async find(scan: Scan, objects: Objects, nowMs: number): Promise<Dependencies> {
    const found = new Dependencies(scan, objects, nowMs);
    found.brokenServices.push(...found.#emptyServices(), ...await found.#refusingServices());
    if (objects.suspects.length > 0) found.#apis = await unavailableApis(scan);
    return found;
  }

  /** Returns the failure with the claim or the Service that its pod is waiting for. */
  async link(
    { namespace, labels }: PodTraits,
    failure: FailingPod,
    pod?: Pod,
  ): Promise<FailingPod> {
    const claims = pod && failure.node === "" ? claimNames(pod) : [];
    const claim = this.#suspectsIn.get(namespace)
      ?.find(({ workload }) => workload.kind === CLAIM && claims.includes(workload.name));
    if (claim) return { ...failure, dependsOn: workloadId(claim.workload) };
    // The name and tag of an image look like a host and a port.
    if (pod && podFailure(pod).stage === "pull") return failure;
    const isLocal = ({ metadata }: ServiceState) => metadata.namespace === namespace;
    // The names of a pod's own Services are in its startup messages.
    const isOwn = (service: ServiceState) =>
      isLocal(service) && selectsLabels(service, pod?.metadata.labels ?? labels);
    // A program has survived the earlier errors in its log.
    const messages = [failure.reason, excerptLine(failure.excerpt), failure.notes].join("\n");
    const called = calledServices(namespace, messages, this.#byHost).filter((one) => !isOwn(one));
    const notes = quotable([failure.reason, failure.notes].filter(Boolean).join("; "));
    const causedBy = (reason: string) => ({ ...failure, reason, notes });
    const dns = pod && called.length > 0 ? dnsFault(pod, messages) : undefined;
    if (dns) return causedBy(`the pod does not use the cluster's DNS: ${dns}`);
    for (const service of called) {
      const dependsOn = this.#causeOfOutage(service);
      if (dependsOn) return { ...failure, dependsOn };
      // A tenant's message must not lead to advice about another namespace.
      if (!isLocal(service) || !service.spec.selector || !/refused/i.test(messages)) continue;
      const port = await this.#closedPort(service);
      if (port === undefined) continue;
      const text = `the pods behind ${serviceId(service)} are not listening on targetPort ${port}`;
      return { ...causedBy(text), service: service.metadata.name };
    }
    const missing = pod && missingService(messages, this.#byHost);
    if (!missing) return this.#withUnreadyServices(failure, namespace, isOwn);
    if (this.scan.excludes(missing.namespace)) return failure;
    // With a search domain, `example.com` also looks like a Service in the namespace `com`.
    if (missing.namespace !== namespace && !this.#workloadsIn.has(missing.namespace)) {
      return failure;
    }
    // An installation can create the Service a moment after the pod.
    const starting = failure.starting && failure.ageSeconds * 1_000 < STUCK_MS;
    return { ...causedBy(`Service ${missing.namespace}/${missing.name} does not exist`), starting };
  }

  /** Returns the linked entries, followed by the Services that are broken, or needed but empty. */
  withCauses(entries: readonly Workload[]): Workload[] {
    const needed = new Set(entries.flatMap(({ failing }) => failing.map((one) => one.dependsOn)));
    // A new claim is only worth reporting if a pod is waiting for it.
    const withAwaitedClaim = (entry: Workload) =>
      entry.kind === CLAIM && needed.has(workloadId(entry))
        ? { ...entry, failing: entry.failing.map((one) => ({ ...one, starting: false })) }
        : entry;
    const unreported = needed.difference(new Set(this.brokenServices.map(workloadId)));
    const empty = [...this.#servicesIn.values()].flat()
      .filter((service) => isEmpty(service) && unreported.has(serviceId(service)))
      .map((service) => emptyService(service, this.#workloadsBeside(service), this.nowMs));
    const linked = entries.map(withAwaitedClaim).map((entry) => this.#withApis(entry));
    return [...linked, ...this.brokenServices, ...empty];
  }

  /** A running pod's log isn't read, so it may be calling any Service in its namespace. */
  #withUnreadyServices(
    failure: FailingPod,
    namespace: string,
    isOwn: (service: ServiceState) => boolean,
  ): FailingPod {
    const names = (this.#servicesIn.get(namespace) ?? []).slice(0, MAX_COMPARED_SERVICES)
      .filter((one) => one.endpoints > 0 && one.targets.length === 0 && !isOwn(one))
      .map(({ metadata }) => metadata.name);
    if (failure.container === "" || names.length === 0) return failure;
    const note = `Services in this namespace with no ready endpoints: ${names.join(", ")}`;
    return { ...failure, notes: quotable([failure.notes, note].filter(Boolean).join("; ")) };
  }

  /** Adds the unavailable APIs that a workload serves, or the server of one in a warning. */
  #withApis(entry: Workload): Workload {
    const [failure] = entry.failing;
    if (!failure) return entry;
    const serverOf = ({ spec }: ApiService) => {
      const service = spec?.service && this.#byHost.get(hostOf(spec.service));
      return service && this.#causeOfOutage(service);
    };
    if (entry.symptom !== Symptom.WARNINGS) {
      const served = this.#apis.filter((api) => serverOf(api) === workloadId(entry));
      return { ...entry, apiServices: served.map(({ metadata }) => metadata.name) };
    }
    const named = this.#apis.find(({ spec }) => spec?.group && failure.reason.includes(spec.group));
    return { ...entry, failing: [{ ...failure, dependsOn: (named && serverOf(named)) ?? "" }] };
  }

  #emptyServices(): Workload[] {
    return [...this.#servicesIn.values()].flatMap((services) =>
      services.filter(isEmpty).slice(0, MAX_COMPARED_SERVICES)
        .filter((one) => shouldHaveEndpoints(one, this.#workloadsBeside(one), this.nowMs))
        .slice(0, MAX_ALIKE).filter((one) => !this.#suspectBehind(one))
        .map((one) => emptyService(one, this.#workloadsBeside(one), this.nowMs))
    );
  }

  /** Connects only to Services whose ports look wrong, because applications log each connection. */
  async #refusingServices(): Promise<Workload[]> {
    const doubtful = [...this.#servicesIn.values()].flatMap((services) =>
      services.filter((one) => !isEmpty(one)).slice(0, MAX_COMPARED_SERVICES)
        .filter((one) => targetsOtherPorts(one, this.#workloadsBeside(one)))
    );
    const tried = interleave(doubtful, ({ metadata }) => metadata.namespace);
    const entries = await Promise.all(
      tried.slice(0, MAX_TRIED_SERVICES).map(async (service) => {
        const port = await this.#closedPort(service);
        return port === undefined ? [] : [refusingService(service, port, this.nowMs)];
      }),
    );
    return entries.flat();
  }

  #closedPort(service: ServiceState): Promise<number | undefined> {
    const tried = this.#closedPorts.get(service) ?? closedPort(service);
    this.#closedPorts.set(service, tried);
    return tried;
  }

  /** Returns the ID of the failing workload behind a Service, or its own if it is at fault. */
  #causeOfOutage(service: ServiceState): string | undefined {
    const behind = service.targets.length === 0 ? this.#suspectBehind(service) : undefined;
    if (behind) return workloadId(behind.workload);
    const id = serviceId(service);
    const isBroken = isEmpty(service) || this.brokenServices.some((one) => workloadId(one) === id);
    return isBroken ? id : undefined;
  }

  #suspectBehind(service: ServiceState): Suspect | undefined {
    return this.#suspectsIn.get(service.metadata.namespace)
      ?.find(({ details }) => details && selectsLabels(service, details.pods.labels));
  }

  #workloadsBeside({ metadata }: ServiceState): LabeledWorkload[] {
    return this.#workloadsIn.get(metadata.namespace) ?? [];
  }
}

function serviceId({ metadata: { namespace, name } }: ServiceState): string {
  return workloadId({ kind: "Service", namespace, name });
}
