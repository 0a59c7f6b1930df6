/** Reads what works on a running node, for the trials of releases and of configurations. */
import {
  hasRisk,
  isControlPlane,
  type MachineConfig,
  type PlannedChange,
  tunnelPeers,
} from "$lib/config/mod.ts";
import { type ControllerEngine, find, type StateReader } from "$lib/cosi/mod.ts";
import { checkHealth } from "$lib/etcd/mod.ts";
import { kubeReader } from "$lib/health/mod.ts";
import { membersOf } from "$lib/kube/mod.ts";
import {
  currentProblems,
  Endpoint,
  KUBERNETES_ENDPOINT,
  type NetworkStatus,
} from "$lib/resources/mod.ts";
import type { Latest, ServiceManager } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { HealthyParts } from "../config/state.ts";
import type { ConfigStore } from "../config/store.ts";
import type { EtcdParts } from "../etcd/access.ts";
import { hostNames, ownNodeName } from "../identity/names.ts";
import { changedComponents } from "../kubernetes/control_plane/leaders.ts";
import {
  hostPrograms,
  type ProgramDeps,
  programFault,
} from "../kubernetes/control_plane/programs.ts";
import {
  changedWorkloads,
  isRolledOut,
  readWorkload,
  workloadFault,
} from "../kubernetes/manifests/workloads.ts";
import { ownKube } from "../kubernetes/node/node.ts";
import type { ProbedMachine } from "../probes/context.ts";
import { fieldsOf, risksEviction } from "./effects.ts";
import { connectedPeers, neededConnections, peerEndpoints } from "./connections.ts";
import { reachesGateway } from "./gateway.ts";
import { type HealthDeps, healthyParts } from "./health.ts";
import { answeringHosts, silentHosts } from "./hosts.ts";
import { probesFor } from "./probing.ts";
import { measurePods } from "./user_pods.ts";

/** The parts of a machine that the checks read. */
export interface CheckedMachine {
  readonly config: Pick<ConfigStore, "running">;
  readonly services: Pick<ServiceManager, "list" | "waitUp">;
  readonly runtime: {
    readonly state: StateReader;
    readonly controllers: Pick<ControllerEngine, "idle">;
    readonly network: Latest<NetworkStatus>;
  };
  readonly identity: { readonly fault: string | undefined };
  readonly containers: { readonly cri: ProgramDeps["cri"] };
  readonly etcd: Pick<EtcdParts, "access">;
}

/** Returns the health checks of a real node, for the trials of releases and of configurations. */
export function nodeHealth(machine: CheckedMachine): HealthDeps {
  const { config, services, runtime: { state, network }, etcd: { access } } = machine;
  const programs = hostPrograms(machine);
  return {
    services,
    ownKube: (atEndpoint) => ownKube(machine, atEndpoint),
    reachesGateway,
    silentHosts: (groups) => silentHosts(groups, network.value),
    async programFault(name, signal) {
      const running = config.running.value?.config;
      return running && await programFault(programs, { name, config: running }, signal);
    },
    workloadFault: (name, signal) =>
      readWorkload({ state, kube: () => access.kube() }, name, signal).then(
        (workload) => {
          const running = config.running.value?.config;
          return workload && workloadFault(workload, Date.now(), running && ownNodeName(running));
        },
        (error) => ({ text: `${name} cannot be checked: ${messageOf(error)}` }),
      ),
    async checkEtcd(signal) {
      using etcd = await access.local();
      await checkHealth(etcd, { signal });
    },
    certificateFault: () => machine.identity.fault,
    problems: () => currentProblems(state, { unconfirmed: true }),
  };
}

export type MeasuredMachine = CheckedMachine & ProbedMachine & {
  readonly log: (line: string) => void;
  readonly etcd: { readonly controlPlaneNames: { read(): Promise<readonly string[]> } };
};

/** Timeout for measuring the baseline. It is short because a client is waiting. */
const BASELINE_MS = 5_000;
/** Timeout for listing pods. Tenants can make the list very large. */
const PODS_MS = 20_000;

export function endpointOf({ config }: Pick<CheckedMachine, "config">): string {
  return config.running.value?.config.cluster.controlPlane.endpoint ?? "";
}

export function measureHealth(health: HealthDeps): Promise<HealthyParts> {
  return healthyParts(health, AbortSignal.timeout(BASELINE_MS));
}

/**
 * Returns what works now and is at risk from a change, except for the probes.
 *
 * @param health the result of `measureHealth()`
 * @param client the address of the host that has sent the change
 */
export async function measureNode(
  machine: MeasuredMachine,
  health: Promise<HealthyParts>,
  plan: readonly PlannedChange[],
  client: string | undefined,
): Promise<HealthyParts> {
  const running = machine.config.running.value?.config;
  const signal = AbortSignal.timeout(BASELINE_MS);
  const covering = probesFor(plan);
  const risksPods = covering.includes("userPods") ||
    plan.some(({ effect }) => effect.when === "reboot");
  const risksLockout = running && plan.some((change) => affectsFirewall(running, change));
  const [parts, hosts, connections, addons] = await Promise.all([
    health,
    plan.some(affectsNetwork) ? measureHosts(machine, client) : {},
    risksLockout ? measureConnections(machine, running, client) : [],
    measureAddons(machine, changedWorkloads(plan), signal),
  ]);
  // Without Kubernetes, nothing is known about pods.
  const userPods = risksPods && parts.node !== undefined
    ? await measurePods(machine, AbortSignal.timeout(PODS_MS))
    : undefined;
  return {
    ...parts,
    hosts,
    connections,
    ...addons,
    userPods,
    down: machine.services.list().filter(({ up }) => !up).map(({ id }) => id),
    certificate: machine.identity.fault === undefined,
    endpoint: endpointOf(machine),
    fields: fieldsOf(plan),
    elected: changedComponents(plan),
    risksEndpoint: covering.includes("endpoint"),
    risksEviction: risksEviction(plan),
  };
}

async function reportedControlPlanes({ runtime }: CheckedMachine): Promise<readonly string[]> {
  return (await find(runtime.state, Endpoint, KUBERNETES_ENDPOINT))?.addresses ?? [];
}

async function measureHosts(machine: MeasuredMachine, client: string | undefined) {
  const controlPlanes = [
    ...await reportedControlPlanes(machine),
    ...await machine.etcd.controlPlaneNames.read(),
  ];
  return await answeringHosts({ network: machine.runtime.network.value, client, controlPlanes });
}

async function measureConnections(
  machine: MeasuredMachine,
  running: MachineConfig,
  client: string | undefined,
) {
  const hasEtcd = machine.services.list().some(({ id, up }) => id === "etcd" && up);
  const listsNodes = isControlPlane(running) && hasEtcd;
  return neededConnections(running, {
    client,
    peers: await connectedPeers(),
    controlPlanes: await reportedControlPlanes(machine),
    workers: listsNodes ? await workersOf(machine.etcd).catch(() => []) : [],
    own: hostNames(running).addresses,
    links: Object.keys(machine.runtime.network.value?.links ?? {}),
    endpoints: peerEndpoints(running),
  });
}

/** Splits add-ons by whether all their pods run as configured. Omits those without a manifest. */
async function measureAddons(
  machine: CheckedMachine,
  names: readonly string[],
  signal: AbortSignal,
) {
  const deps = { state: machine.runtime.state, kube: () => machine.etcd.access.kube() };
  const rolledOut = await Promise.all(
    names.map((name) =>
      readWorkload(deps, name, signal).then(
        (workload) => workload && isRolledOut(workload),
        () => false,
      )
    ),
  );
  return {
    workloads: names.filter((_, i) => rolledOut[i] === true),
    uncheckedWorkloads: names.filter((_, i) => rolledOut[i] === false),
  };
}

/**
 * Returns whether a change can affect the network. Only such a trial requires other hosts to
 * answer; otherwise a client that goes offline would roll back any change.
 */
function affectsNetwork({ path }: PlannedChange): boolean {
  return hasRisk(path.join("."), "network");
}

/**
 * Returns whether a change can lock out other hosts. Besides new firewall rules, it can move a
 * WireGuard interface to a port that is already closed.
 */
function affectsFirewall({ machine }: MachineConfig, { path }: PlannedChange): boolean {
  return path[1] === "network" &&
    (path[2] === "firewall" || !!machine.network?.firewall && tunnelPeers(machine).length > 0);
}

async function workersOf({ access }: Pick<EtcdParts, "access">): Promise<readonly string[]> {
  using kube = await access.kube();
  return membersOf(await kubeReader(kube, AbortSignal.timeout(BASELINE_MS)).nodes()).workers;
}
