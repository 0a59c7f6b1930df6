/** Tries the node ports and host ports of a cluster before a run, and again after changes. */
import { pollUntil, retry, systemClock } from "$lib/clock/mod.ts";
import { firewallOf } from "$lib/config/mod.ts";
import {
  type ChangedNodes,
  chooseTargets,
  type FirewallChange,
  hasLeft,
  isKeptForOthers,
  isStillRequired,
  type PortTarget,
} from "$lib/rollout/ports.ts";
import { isTalos } from "$lib/diagnosis/mod.ts";
import { answers, type NodeState } from "$lib/rollout/state.ts";
import { quoted } from "$lib/text/mod.ts";
import { skippedTextWithHint, workloadId } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { type ConnectAttempt, InspectService } from "$proto/inspect/inspect_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf } from "../client/errors.ts";
import { callFault } from "./cluster.ts";
import type { GateDeps, RunIntent } from "./measure.ts";
import { lostPortsError, uncheckedLines, unreadPortsError } from "./port_texts.ts";
import { POLL_MS, readApiServerStartMs, readStates } from "./state.ts";
import type { Step } from "./step.ts";

/** A port that has answered. */
export interface OpenPort extends PortTarget {
  /** The host that has connected to it, and the address that this host has used. */
  readonly from: string;
  readonly source: string;
}

/** The waits of the check in milliseconds. */
export interface PortTimes {
  /** How long a port may stay closed after the last thing that explains it has ended. */
  readonly graceMs: number;
  readonly pollMs: number;
  /** A new pod of kube-proxy is ready before it has written its rules. */
  readonly proxyStartMs: number;
}

const TIMES: PortTimes = { graceMs: 12_000, pollMs: POLL_MS, proxyStartMs: 5_000 };
/** The longest wait for a DaemonSet such as kube-proxy, or for an API server. */
const UPDATE_MS = 3 * 60_000;
/** After an API server has restarted, kube-proxy can take this long to watch it again. */
const RECONNECT_MS = 90_000;
const CALL_MS = 20_000;
const READ_ATTEMPTS = 3;
/** How many nodes are asked to connect, if the first ones cannot. */
const MAX_SOURCES = 3;

export class PortCheck {
  #required: readonly OpenPort[] = [];
  /** The nodes before the run. */
  #states: readonly NodeState[] = [];
  /** The DaemonSets in kube-system that were incomplete before the run, or that are stuck. */
  #incomplete: readonly string[] = [];
  /** The last known revisions of the DaemonSets in kube-system, if the run can change them. */
  #revisions: ReadonlyMap<string, string> | undefined;

  constructor(
    readonly deps: GateDeps,
    readonly times: PortTimes = TIMES,
    readonly currentStates: () => Promise<NodeState[]> = () => readStates(deps.members()),
    readonly apiServerStartMs = readApiServerStartMs,
  ) {}

  /**
   * Finds out which ports answer before the first step.
   *
   * @throws {Error} if some of them cannot be read
   */
  async measure(
    plan: RunIntent & { readonly steps: readonly Step[] },
    states: readonly NodeState[],
  ): Promise<void> {
    const fields = [...plan.edits.values()].flatMap((edit) => edit.fields);
    const hasSteps = fields.length > 0 || plan.isBroad;
    const hasKubernetes = states.some(({ listed }) => listed !== undefined);
    if (!this.deps.checksWorkloads || !hasSteps || !hasKubernetes) return;
    const list = await this.#readPorts().catch((error) => this.#handleUnread(error));
    if (!list) return;
    const [skipped] = list.skipped ?? [];
    if (skipped) throw unreadPortsError(skippedTextWithHint(skipped));

    const changed = { hosts: plan.steps.map(({ host }) => host), firewalls: firewallsOf(plan) };
    const hasOtherNode = states.filter(answers).length > 1;
    const targets = hasOtherNode ? chooseTargets(list.ports, states, changed) : [];
    for (const line of uncheckedLines(list, targets, hasOtherNode)) this.deps.wait.say(line);
    const open = await this.#findOpen(targets, states);

    this.#states = states;
    this.#required = open.filter((port) => !isKeptForOthers(port, port.source, changed));
    if (this.#required.length === 0) return;
    const daemonSets = await this.#readDaemonSets();
    this.#incomplete = daemonSets?.filter(isStarting).map(workloadId) ?? [];
    const changesAddOns = plan.isBroad || fields.some((field) => field.startsWith("cluster."));
    if (changesAddOns) this.#revisions = daemonSets && revisionsOf(daemonSets);
  }

  /**
   * Connects to each required port, and keeps trying those that do not answer. Call it when the
   * rest of the cluster works.
   *
   * @param host limits the check to the ports on this host
   * @throws {Error} if a port no longer answers, and nothing that is still starting explains it
   */
  async verify(host?: string): Promise<void> {
    let lost = this.#required.filter((port) => host === undefined || port.host === host);
    if (lost.length === 0) return;
    const { waiting, wait: { signal } } = this.deps;
    const { graceMs, pollMs } = this.times;
    if (host === undefined) await this.#awaitAddOns();
    const isOpenOrExplained = async () => {
      lost = await this.#findLost(lost);
      if (lost.length === 0) return true;
      const cause = await this.#findTemporaryCause();
      const [symptom] = lostPortsError(lost).message.split("\n");
      waiting(`waiting: ${symptom}${cause ? `, and ${cause}` : ""}`);
      return cause !== undefined;
    };
    // The grace period starts again for as long as there is a temporary cause.
    const grace = { pauseMs: pollMs, times: 1 + graceMs / pollMs, limitMs: graceMs, signal };
    const isSettled = async () => !await pollUntil(isOpenOrExplained, grace) || lost.length === 0;
    await pollUntil(isSettled, { pauseMs: pollMs, limitMs: UPDATE_MS, signal });
    waiting("");
    if (lost.length > 0) throw lostPortsError(lost);
  }

  /** A port whose own pods are starting needs no cause here: `isStillRequired()` exempts it. */
  async #findTemporaryCause(): Promise<string | undefined> {
    const controlPlanes = this.deps.members().filter(({ isControlPlane }) => isControlPlane);
    const [daemonSets, ...startTimes] = await Promise.all([
      this.#readDaemonSets(),
      ...controlPlanes.map(this.apiServerStartMs),
    ]);
    const starting = daemonSets?.filter(isStarting).map(workloadId)
      .find((id) => !this.#incomplete.includes(id));
    if (starting) return `${starting} is still starting`;
    const hasRestarted = startTimes.some((ms) => Date.now() - ms < RECONNECT_MS);
    return hasRestarted ? "an API server has just restarted" : undefined;
  }

  #readPorts() {
    const { cluster, wait: { signal } } = this.deps;
    return retry(() => cluster.ports(), {
      isRetriable: (error) => failureOf("", error).status !== "Unimplemented",
      times: READ_ATTEMPTS,
      pauseMs: POLL_MS,
      signal,
    });
  }

  /** Only warns if the control planes lack the method or are down; the run may be the repair. */
  #handleUnread(error: unknown): undefined {
    this.deps.wait.signal.throwIfAborted();
    const reason = callFault(error);
    // A control plane gives this status only if its API server is ready.
    if (failureOf("", error).status === "Aborted") throw unreadPortsError(reason);
    this.deps.wait.say(`not checked: node ports and host ports, because ${reason}`);
  }

  /** Returns the targets that answer another node. */
  async #findOpen(
    targets: readonly PortTarget[],
    states: readonly NodeState[],
  ): Promise<OpenPort[]> {
    // Control planes come first, because a worker can lie about the result.
    const sources = states.filter((state) => answers(state) && !isTalos(state))
      .sort((a, b) => Number(!a.isControlPlane) - Number(!b.isControlPlane))
      .slice(0, MAX_SOURCES);
    const open: OpenPort[] = [];
    let untried = targets;
    for (const { name: from } of sources) {
      const others = untried.filter(({ host }) => host !== from);
      const attempts = await this.#connect(from, others);
      if (!attempts) continue;
      untried = untried.filter((target) => !others.includes(target));
      for (const [index, target] of others.entries()) {
        const attempt = attempts[index];
        if (attempt?.connected) open.push({ ...target, from, source: attempt.source });
      }
    }
    return open;
  }

  /** Returns the ports that do not answer, although they still have to. */
  async #findLost(ports: readonly OpenPort[]): Promise<OpenPort[]> {
    const groups = [...Map.groupBy(ports, ({ from }) => from)];
    const results = await Promise.all(groups.map(async ([from, group]) => {
      const attempts = await this.#connect(from, group);
      return attempts ? group.filter((_, index) => !attempts[index]?.connected) : [];
    }));
    const silent = results.flat();
    if (silent.length === 0) return [];
    const [list, now] = await Promise.all([
      this.#readPorts().catch(() => undefined),
      this.currentStates(),
    ]);
    // Without the list, nothing shows that the user has changed a port.
    const isComplete = list !== undefined && !list.skipped?.length;
    const published = isComplete ? list.ports : silent.map(({ port }) => port);
    const states = { before: this.#states, now };
    return silent.filter((port) => isStillRequired(port, published))
      .filter(({ host, address }) => !hasLeft(states, host, address))
      // A firewall may not admit the new address of the node that connects.
      .filter(({ from, source }) => !hasLeft(states, from, source));
  }

  /** Lets a node connect to the targets. Returns undefined, after a note, if it cannot. */
  async #connect(
    from: string,
    targets: readonly PortTarget[],
  ): Promise<readonly ConnectAttempt[] | undefined> {
    const { members, wait: { say, signal } } = this.deps;
    if (targets.length === 0) return [];
    const member = members().find(({ name }) => name === from);
    try {
      if (!member) throw new Error("the node has left the cluster");
      return await connectFrom(member.client(), targets);
    } catch (error) {
      signal.throwIfAborted();
      const { status, reason } = failureOf("", error);
      const cause = status === "Unimplemented"
        ? "the node does not support this check"
        : quoted(reason);
      say(`warning: cannot probe other nodes' ports from ${from}: ${cause}`);
      return undefined;
    }
  }

  /**
   * Waits until the DaemonSets of kube-system that the run has changed have replaced their pods.
   * Until then, the old kube-proxy of a node keeps its ports open.
   */
  async #awaitAddOns(): Promise<void> {
    const known = this.#revisions;
    if (!known) return;
    const { waiting, wait: { signal } } = this.deps;
    const isChanged = (workload: Workload) => known.get(workloadId(workload)) !== workload.revision;
    let daemonSets: Workload[] | undefined;
    await pollUntil(async () => {
      daemonSets = await this.#readDaemonSets() ?? daemonSets;
      const busy = daemonSets?.filter(isChanged).find(isStarting);
      waiting(busy ? `waiting: ${workloadId(busy)} is replacing its pods` : "");
      return !busy;
    }, { pauseMs: POLL_MS, limitMs: UPDATE_MS, signal });
    if (!daemonSets?.some(isChanged)) return;
    this.#revisions = revisionsOf(daemonSets);
    this.#incomplete = daemonSets.filter(isChanged).filter(isStarting).map(workloadId)
      .concat(this.#incomplete);
    await systemClock.sleep(this.times.proxyStartMs, signal);
  }

  async #readDaemonSets(): Promise<Workload[] | undefined> {
    const list = await this.deps.cluster.workloads({}).catch(() => undefined);
    return list?.workloads
      .filter(({ kind, namespace }) => kind === "DaemonSet" && namespace === "kube-system");
  }
}

/** Lets the client's node connect to each target. The results are in the same order. */
export async function connectFrom(
  client: Client,
  targets: readonly PortTarget[],
): Promise<readonly ConnectAttempt[] | undefined> {
  const request = { targets: targets.map(({ address, port }) => ({ address, port: port.port })) };
  const [answer] = await client.unary(InspectService.method.connect, request, {
    timeoutMs: CALL_MS,
  });
  return answer?.message.attempts;
}

function isStarting({ updating, ready, wanted }: Workload): boolean {
  return updating || ready < wanted;
}

function revisionsOf(workloads: readonly Workload[]): Map<string, string> {
  return new Map(workloads.map((workload) => [workloadId(workload), workload.revision]));
}

function firewallsOf({ edits }: RunIntent): ChangedNodes["firewalls"] {
  const firewalls = new Map<string, FirewallChange>();
  for (const [host, { parsed }] of edits) {
    if (!parsed) continue;
    const before = firewallOf(parsed.before.machine);
    firewalls.set(host, { before, after: firewallOf(parsed.after.machine) });
  }
  return firewalls;
}
