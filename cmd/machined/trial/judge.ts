/** Judges the trials of a running node, by applying the health rule to its services and probes. */
import { pollUntil, systemClock, unlessAborted } from "$lib/clock/mod.ts";
import {
  isControlPlane,
  type MachineConfig,
  type PlannedChange,
  tunnelPeers,
} from "$lib/config/mod.ts";
import { type ControllerEngine, find, type StateReader } from "$lib/cosi/mod.ts";
import { checkHealth } from "$lib/etcd/mod.ts";
import { kubeReader, membersOf } from "$lib/health/mod.ts";
import {
  ConfigChange,
  type CurrentProblem,
  currentProblems,
  Endpoint,
  KUBERNETES_ENDPOINT,
  type NetworkStatus,
  type ProblemChecks,
} from "$lib/resources/mod.ts";
import type { Latest, ServiceManager } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Judge } from "./watch.ts";
import type { HealthyParts } from "../config/state.ts";
import type { Settings } from "../settings/setting.ts";
import type { ConfigStore } from "../config/store.ts";
import type { EtcdParts } from "../etcd/access.ts";
import { hostNames, ownNodeName } from "../identity/names.ts";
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
import { covers, joined, limited } from "./baseline.ts";
import { connectedPeers, lockedOut, neededConnections, peerEndpoints } from "./connections.ts";
import { reachesGateway } from "./gateway.ts";
import {
  findRegressions,
  type HealthDeps,
  healthyParts,
  type Regression,
  rollbackCause,
} from "./health.ts";
import { answeringHosts, silentHosts } from "./hosts.ts";
import { untilVerdict, type Verdict } from "./verdict.ts";
import { probesFor, Probing, type TrialProbes } from "./probing.ts";
import { fieldsOf } from "./admission.ts";
import type { ProbedMachine } from "../probes/context.ts";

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

/** Time limit for measuring the baseline before a change. It is short, because a client waits. */
const BASELINE_MS = 5_000;
/** Time limit for the calls of one check, and for the check as a whole. */
const CHECK_MS = { calls: 10_000, all: 20_000 } as const;
/** How long to wait for the controllers to pass a change on. Some also wait for other machines. */
const CONTROLLERS_MS = 10_000;
/** Maximum number of pending settings or changed fields that a message names. */
const MAX_NAMED = 3;
const PROBLEMS_MS = 3_000;
const POLL_MS = 100;
/** For this long after a change, a failing probe may still be recovering from that change. */
const SETTLE_MS = 75_000;
/** Time for a new static pod to start and to exit. */
const STATIC_PODS_MS = 4_000;
/**
 * For this long after a rollback, the baseline of the next change includes what worked before the
 * change that was rolled back.
 */
const RECOVERY_MS = 180_000;

/** Returns the judge of configurations. `totalMs` limits each trial. */
export function configJudge(
  machine: CheckedMachine & ProbedMachine & {
    readonly log: (line: string) => void;
    readonly settings: Pick<Settings, "pending">;
    readonly checks: Pick<ProblemChecks, "repeat">;
    readonly etcd: { readonly controlPlaneNames: { read(): Promise<readonly string[]> } };
  },
  totalMs: number,
): Judge {
  const { config, services, settings, runtime, identity } = machine;
  const health = nodeHealth(machine);
  const probing = new Probing(machine);
  const endpoint = () => config.running.value?.config.cluster.controlPlane.endpoint ?? "";
  const reportedPlanes = async () =>
    (await find(runtime.state, Endpoint, KUBERNETES_ENDPOINT))?.addresses ?? [];
  const hostsOf = async (client: string | undefined) => {
    const controlPlanes = [
      ...await reportedPlanes(),
      ...await machine.etcd.controlPlaneNames.read(),
    ];
    return await answeringHosts({ network: runtime.network.value, client, controlPlanes });
  };
  const connectionsOf = async (running: MachineConfig, client: string | undefined) =>
    neededConnections(running, {
      client,
      peers: await connectedPeers(),
      controlPlanes: await reportedPlanes(),
      workers: isControlPlane(running) && services.list().some(({ id, up }) => id === "etcd" && up)
        ? await workersOf(machine.etcd).catch(() => [])
        : [],
      own: hostNames(running).addresses,
      endpoints: peerEndpoints(running),
    });
  const rolledOut = async (names: readonly string[]) => {
    const deps = { state: runtime.state, kube: () => machine.etcd.access.kube() };
    const read = (name: string) => readWorkload(deps, name, AbortSignal.timeout(BASELINE_MS));
    const found = await Promise.all(names.map((name) => read(name).catch(() => undefined)));
    return names.filter((_, i) => found[i] && isRolledOut(found[i]));
  };
  const settleMs = async () => {
    const times = (await runtime.state.list(ConfigChange)).map(({ spec }) => spec.time ?? "");
    const ageMs = systemClock.now() - Math.max(0, ...times.map(Date.parse).filter(Number.isFinite));
    return SETTLE_MS - Math.abs(ageMs);
  };
  const refreshProblems = () =>
    unlessAborted(machine.checks.repeat(), AbortSignal.timeout(PROBLEMS_MS)).catch(() => {});
  const checkNode = async (baseline: HealthyParts): Promise<readonly Regression[]> => {
    const pending = settings.pending();
    // Right after a change, all settings are pending, so a long list is replaced by a count.
    const names = pending.length > MAX_NAMED ? [`${pending.length} settings`] : pending;
    const text = `not applied yet: ${names.join(", ")}`;
    const waiting: Regression[] = pending.length > 0
      ? [{ layer: "setting", id: "pending", text }]
      : [];
    const running = config.running.value?.config;
    const refused = running ? lockedOut(running, baseline.connections ?? []) : [];
    if (refused.length > 0) return refused;
    // The change may rename the node. The old Node stays Ready for a while.
    const renamed = baseline.node !== undefined && running ? { node: ownNodeName(running) } : {};
    const moved = baseline.endpoint === endpoint() ? {} : { isEndpointDown: false };
    const calls = AbortSignal.timeout(CHECK_MS.calls);
    const work = findRegressions(health, { ...baseline, ...renamed, ...moved }, calls);
    const found = await unlessAborted(work, AbortSignal.timeout(CHECK_MS.all))
      .catch((error): Regression[] => [{ layer: "service", id: "checks", text: `${error}` }]);
    // Problems are all that is left, and they may have ended already, so check them again.
    if (found[0]?.layer === "problem") await refreshProblems();
    // A pending setting may be waiting for the network or a service. Their regressions say more, so
    // they take precedence.
    return found.length > 0 ? found : waiting;
  };
  // The probes run only after the other checks have passed. They start pods, and would only repeat
  // what those checks have found.
  const check = async (baseline: HealthyParts, probes: TrialProbes, signal: AbortSignal) => {
    const found = await checkNode(baseline);
    if (found.length === 0) return await probes.regressions(signal);
    probes.reset();
    return found;
  };
  // Waits until the controllers are idle. A static pod gets its new version only at the end of a
  // chain of controllers, and an earlier check would see the old pod.
  const waitForControllers = async ({ programs }: HealthyParts, signal?: AbortSignal) => {
    const limitMs = programs?.some((name) => name !== "kubelet") ? CONTROLLERS_MS : 0;
    for (let ms = 0; ms < limitMs && !signal?.aborted; ms += POLL_MS) {
      await systemClock.sleep(POLL_MS, signal);
      if (runtime.controllers.idle) break;
    }
  };
  // Waits until the node works again, because nothing can be measured while the previous change or
  // its rollback restarts Kubernetes. Returns the milliseconds that are left for the probes to
  // recover.
  const waitForRecovery = async (known: HealthyParts) => {
    const endMs = systemClock.monotonic() + SETTLE_MS;
    const leftMs = () => endMs - systemClock.monotonic();
    await waitForControllers(known);
    // Other hosts are not checked, because the client of the previous change may have left.
    const works = async () => (await checkNode({ ...known, hosts: {} })).length === 0;
    await pollUntil(works, { pauseMs: 1_000, limitMs: leftMs() });
    return leftMs();
  };
  // The baseline of the last change that was rolled back. Programs need time to start again after a
  // rollback. A baseline from that time would require little, so the node would keep a second
  // change that is just as wrong.
  let recovering: { readonly baseline: HealthyParts; readonly untilMs: number } | undefined;
  return {
    async baseline(plan, { client, earlier }) {
      const running = config.running.value?.config;
      const covering = probesFor(plan);
      const isRecovering = systemClock.monotonic() < (recovering?.untilMs ?? 0);
      const known = earlier ??
        (isRecovering && recovering ? limited(recovering.baseline, covering) : undefined);
      const leftMs = known?.node !== undefined && !covers(known, plan)
        ? await waitForRecovery(known)
        : undefined;
      const probes = await probing.baseline(covering, leftMs ?? (earlier ? 0 : await settleMs()));
      const [parts, hosts, connections, workloads] = await Promise.all([
        healthyParts(health, AbortSignal.timeout(BASELINE_MS)),
        plan.some(affectsNetwork) ? hostsOf(client) : {},
        running && plan.some((change) => affectsFirewall(running, change))
          ? connectionsOf(running, client)
          : [],
        rolledOut(changedWorkloads(plan)),
      ]);
      const down = services.list().filter(({ up }) => !up).map(({ id }) => id);
      const certificate = identity.fault === undefined;
      const now = {
        ...parts,
        hosts,
        connections,
        workloads,
        down,
        certificate,
        endpoint: endpoint(),
        probes,
        fields: fieldsOf(plan),
        risksEndpoint: covering.includes("endpoint"),
      };
      return joined(now, known);
    },
    async verdict({ baseline, afterBoot }, onWait, signal) {
      await using probes = probing.begin(baseline.probes);
      await waitForControllers(baseline, signal);
      const verdict = await untilVerdict(
        { check: () => check(baseline, probes, signal), onWait, clock: systemClock },
        {
          totalMs,
          afterBoot,
          changesNetwork: Object.keys(baseline.hosts ?? {}).length > 0,
          risksEndpoint: baseline.risksEndpoint || baseline.endpoint !== endpoint(),
          probeMs: baseline.probes?.slowestMs,
          watchMs: baseline.probes?.failing["staticPods"] ? STATIC_PODS_MS : 0,
        },
        signal,
      );
      recovering = undefined;
      if (verdict.cause === undefined) return undefined;
      recovering = { baseline, untilMs: systemClock.monotonic() + RECOVERY_MS };
      // Add the new problems to the cause. They have details, such as a flag that was refused.
      await refreshProblems();
      const added = (await currentProblems(runtime.state, { unconfirmed: true }))
        .filter(({ id, type }) => type.failsTrial && !baseline.problems?.includes(id));
      return fullCause(verdict, added, baseline.fields);
    },
    // The wait has a limit, so that a configuration that keeps apid from starting is rolled back.
    untilApiIsUp: () => services.waitUp(["apid"], { timeoutMs: totalMs }).catch(() => {}),
  };
}

/**
 * Returns the cause of a rollback: the regressions, up to two new problems, and the changed fields.
 * A problem replaces a regression that says the same.
 */
export function fullCause(
  { cause = "", findings }: Verdict,
  added: readonly CurrentProblem[],
  fields: readonly string[] = [],
): string {
  const named = added.filter((one) => !cause.includes(rollbackCause(one))).slice(0, 2);
  const isReplaced = ({ id }: Regression) =>
    named.some(({ code, subject }) => subject === id || code.startsWith(`${id}.`));
  const own = findings?.filter((one) => !isReplaced(one)).map(({ text }) => text) ?? [cause];
  const more = fields.length > MAX_NAMED ? [`${fields.length - MAX_NAMED} more`] : [];
  const changed = [...fields.slice(0, MAX_NAMED), ...more].join(", ");
  return [...own, ...named.map(rollbackCause), ...changed ? [`changed: ${changed}`] : []].join(
    "; ",
  );
}

/**
 * Returns whether a change can affect the network. Only such a trial requires other hosts to
 * answer; otherwise a client that goes offline would roll back any change.
 */
function affectsNetwork({ path: [section, key, name] }: PlannedChange): boolean {
  return section === "machine" &&
    (key === "network" || key === "sysctls" && /^net[./]/.test(`${name}`));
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
