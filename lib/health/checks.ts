/** The cluster health checks, and functions that wait for them to pass. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import {
  condition,
  hasEnded,
  isNode,
  type Members,
  membersOf,
  type Pod,
  podFailure,
  podReady,
} from "$lib/kube/mod.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";
import type { Cluster, KubeReader, ServiceState } from "./cluster.ts";

export interface Check {
  /** Condition to wait for, as in "waiting for <name>". Scripts match these lines. */
  readonly name: string;
  /** Returns why the condition isn't met, or undefined if it is. Errors also count as reasons. */
  fault(cluster: Cluster): Promise<string | undefined>;
}

/** The checks in the order in which a new cluster passes them. */
export const CHECKS: readonly Check[] = [
  { name: "etcd to be healthy", fault: (cluster) => serviceFault(cluster, "etcd", controlPlane) },
  { name: "apid to be ready", fault: apidFault },
  { name: "kubelet to be healthy", fault: (cluster) => serviceFault(cluster, "kubelet", allNodes) },
  { name: "all nodes to finish boot sequence", fault: bootFault },
  { name: "all k8s nodes to report", fault: reportFault },
  { name: "all k8s nodes to report ready", fault: readyFault },
  { name: "all control plane components to be ready", fault: controlPlaneFault },
  { name: "flannel to report ready", fault: flannelFault },
  { name: "kube-proxy to report ready", fault: proxyFault },
  { name: "coredns to report ready", fault: dnsFault },
  { name: "all k8s nodes to report schedulable", fault: schedulableFault },
];

const DNS = "k8s-app=kube-dns";
const PROXY = "k8s-app=kube-proxy";
const COMPONENTS = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] as const;

const controlPlane = ({ members }: Cluster): readonly string[] => members.controlPlane;
const allNodes = ({ members }: Cluster): string[] => [...members.controlPlane, ...members.workers];

async function serviceFault(
  cluster: Cluster,
  id: string,
  nodes: (cluster: Cluster) => readonly string[],
): Promise<string | undefined> {
  for (const node of nodes(cluster)) {
    const services = await cluster.machine.services(node);
    const problem = serviceProblem(services.find((one) => one.id === id));
    if (problem === undefined) continue;
    // machined's health message has the root causes that no other service reports.
    return [`${node}: service "${id}" ${problem}`, ...problemsOf(services, ["machined"])].join(
      "; ",
    );
  }
  return undefined;
}

async function apidFault(cluster: Cluster): Promise<string | undefined> {
  for (const node of allNodes(cluster)) await cluster.machine.ready(node);
  return undefined;
}

async function bootFault(cluster: Cluster): Promise<string | undefined> {
  for (const node of allNodes(cluster)) {
    if (await cluster.machine.booted(node)) continue;
    const services = await cluster.machine.services(node).catch(() => []);
    const reasons = problemsOf(services, services.map(({ id }) => id));
    return [`${node}: the boot sequence is still running`, ...reasons].join("; ");
  }
  return undefined;
}

async function reportFault(cluster: Cluster): Promise<string | undefined> {
  const nodes = await cluster.kube.nodes();
  const members = allNodes(cluster);
  const missing = members.filter((member) => !nodes.some((node) => isNode(node, member)));
  if (missing.length > 0) return `not registered yet: ${list(missing)}`;
  const unexpected = nodes.filter((node) => !members.some((member) => isNode(node, member)));
  if (unexpected.length === 0) return undefined;
  return `${list(unexpected.map(({ metadata }) => metadata.name))} registered unexpectedly`;
}

async function readyFault({ kube, members, machine }: Cluster): Promise<string | undefined> {
  const nodes = await kube.nodes();
  const waiting = nodes.filter(({ status }) => !condition(status?.conditions, "Ready"));
  if (waiting.length === 0) return undefined;
  const reason = waiting.flatMap(({ status }) => status?.conditions ?? [])
    .find(({ type, message }) => type === "Ready" && message)?.message;
  const what = `${list(waiting.map(({ metadata }) => metadata.name))} not ready`;
  // If a pod network manifest can't be applied, it's the control planes that report it.
  const services = await Promise.all(
    members.controlPlane.map((node) => machine.services(node).catch(() => [])),
  );
  const reasons = new Set(services.flatMap((those) => problemsOf(those, ["machined"])));
  return [reason === undefined ? what : `${what}: ${reason}`, ...reasons].join("; ");
}

async function controlPlaneFault({ members, kube }: Cluster): Promise<string | undefined> {
  const nodes = await kube.nodes();
  const pods = await kube.pods("tier=control-plane");
  for (const member of members.controlPlane) {
    const name = nodes.find((node) => isNode(node, member))?.metadata.name ?? member;
    for (const component of COMPONENTS) {
      const found = pods.filter(({ metadata, spec }) =>
        spec?.nodeName === name && metadata.labels?.["k8s-app"] === component
      );
      if (found.length === 0) return `no ${component} pod on ${name}`;
      if (found.some(podReady)) continue;
      return withReason(`${component} on ${name} is not ready`, found);
    }
  }
  return undefined;
}

/** Returns why flannel isn't ready. A user's own CNI may use the same labels, but isn't checked. */
async function flannelFault({ kube, addons }: Cluster): Promise<string | undefined> {
  const fault = podsFault(await kube.pods("k8s-app=flannel"));
  return fault && (await addons()).includes("kube-flannel") ? fault : undefined;
}

/**
 * Returns why kube-proxy isn't ready. If the node doesn't list it as an add-on, it is considered
 * disabled once the CoreDNS manifest, which comes after it, has been applied.
 */
async function proxyFault({ kube, addons }: Cluster): Promise<string | undefined> {
  const pods = await kube.pods(PROXY);
  const isDisabled = pods.length === 0 && !(await addons()).includes("kube-proxy") &&
    ((await kube.pods(DNS)).length > 0 || await kube.isWithoutDns?.());
  return isDisabled ? undefined : podsFault(pods);
}

async function dnsFault({ kube, addons }: Cluster): Promise<string | undefined> {
  const pods = await kube.pods(DNS);
  const isDisabled = pods.length === 0 && !(await addons()).includes("coredns") &&
    await kube.isWithoutDns?.();
  return isDisabled ? undefined : podsFault(pods);
}

function podsFault(pods: readonly Pod[]): string | undefined {
  if (pods.length === 0) return "no pods found";
  const active = pods.filter((pod) => !hasEnded(pod));
  const waiting = active.length === 0 ? pods : active.filter((pod) => !podReady(pod));
  if (waiting.length === 0) return undefined;
  return withReason(`${list(waiting.map(({ metadata }) => metadata.name))} not ready`, waiting);
}

/** Appends the first reason that a pod reports. */
function withReason(what: string, pods: readonly Pod[]): string {
  const failure = pods.map(podFailure).find(({ stage }) => stage !== "readiness");
  return failure === undefined ? what : `${what}: ${failure.reason}`;
}

async function schedulableFault({ kube }: Cluster): Promise<string | undefined> {
  const cordoned = (await kube.nodes()).filter(({ spec }) => spec?.unschedulable === true);
  return cordoned.length === 0
    ? undefined
    : `${list(cordoned.map(({ metadata }) => metadata.name))} cordoned`;
}

function list(names: readonly string[]): string {
  return names.toSorted().join(", ");
}

/**
 * Returns what is wrong with a service, phrased to follow its name, or undefined if it is running
 * and healthy.
 */
function serviceProblem(service: ServiceState | undefined): string | undefined {
  if (!service) return "is not registered";
  const { state, healthy, message, event = "" } = service;
  if (state !== "Running") return `is ${state}, not Running${event === "" ? "" : `: ${event}`}`;
  if (healthy === false) return `is not healthy: ${message}`;
  if (healthy === undefined) return "has no health check result yet";
  return message === "" ? undefined : `reports a problem: ${message}`;
}

/**
 * Describes what is wrong with the given services. Ignores those that have finished, were skipped,
 * or are running without a health check result.
 */
function problemsOf(services: readonly ServiceState[], ids: readonly string[]): string[] {
  return services.flatMap((service) => {
    const { id, state, healthy } = service;
    if (!ids.includes(id) || ["Finished", "Skipped"].includes(state)) return [];
    const problem = state === "Running" && healthy === undefined
      ? undefined
      : serviceProblem(service);
    return problem === undefined ? [] : [`service "${id}" ${problem}`];
  });
}

export interface HealthOptions {
  /** The timeout for all checks combined. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  /** Interval between attempts. Default: 2 seconds. */
  readonly pollMs?: number;
  readonly clock?: Clock;
}

const POLL_MS = 2_000;

/** A condition to wait for. `fault()` returns why it isn't met yet. */
export interface WaitCondition {
  readonly name: string;
  fault(): Promise<string | undefined>;
}

/** Waits for each of the cluster checks in turn. See `waitFor`. */
export function checkHealth(
  cluster: Cluster,
  { checks = CHECKS, ...options }: HealthOptions & { readonly checks?: readonly Check[] },
): AsyncGenerator<string, void> {
  return waitFor(
    checks.map(({ name, fault }) => ({ name, fault: () => fault(cluster) })),
    options,
  );
}

/**
 * Waits for the conditions in order. Yields progress lines: `waiting for <name>: ...`, then each
 * new reason, then `OK`.
 *
 * @param elapsedMs the part of `timeoutMs` that earlier checks have used
 * @throws {Error} with the last reason, on timeout
 */
export async function* waitFor(
  awaited: readonly WaitCondition[],
  { timeoutMs, signal, pollMs = POLL_MS, clock = systemClock }: HealthOptions,
  elapsedMs = 0,
): AsyncGenerator<string, void> {
  const deadline = clock.monotonic() + timeoutMs - elapsedMs;
  for (const one of awaited) {
    let lastFault = "...";
    yield `waiting for ${one.name}: ${lastFault}`;
    for (;;) {
      const fault = await faultOf(one, signal);
      if (fault === undefined) break;
      if (fault !== lastFault) yield `waiting for ${one.name}: ${fault}`;
      lastFault = fault;
      if (clock.monotonic() >= deadline) {
        throw new Error(
          `Cannot confirm health: gave up after ${formatDuration(timeoutMs)} ` +
            `while waiting for ${one.name}: ${fault}`,
        );
      }
      await clock.sleep(Math.min(pollMs, deadline - clock.monotonic()), signal);
      signal.throwIfAborted();
    }
    yield `waiting for ${one.name}: OK`;
  }
}

async function faultOf(awaited: WaitCondition, signal: AbortSignal): Promise<string | undefined> {
  signal.throwIfAborted();
  try {
    return await awaited.fault();
  } catch (error) {
    signal.throwIfAborted();
    const text = messageOf(error);
    // A reason must fit on one line.
    return text.replaceAll(/\s*\n\s*/g, " ").trim() || "the check failed without an error message";
  }
}

/** Where `findMembers` gets the cluster's nodes and the queried node's state. */
export interface MemberSources {
  readonly kube: Pick<KubeReader, "nodes">;
  /** The services on the node that is being queried. */
  readonly services: () => Promise<readonly ServiceState[]>;
}

/** Without these services a node has no Kubernetes API or cannot join it. */
const REQUIRED_SERVICES = ["etcd", "kubelet"];

/**
 * Waits until a control plane node has registered with Kubernetes, then returns all nodes. Yields
 * progress like `waitFor`. While Kubernetes is unreachable, the reason includes the queried node's
 * failed services.
 * @throws {Error} with the last reason, on timeout
 */
export async function* findMembers(
  { kube, services }: MemberSources,
  options: HealthOptions,
): AsyncGenerator<string, Members> {
  let members: Members = { controlPlane: [], workers: [] };
  const check = {
    name: "control plane nodes to register",
    async fault() {
      const answer = await kube.nodes().then(membersOf, (error: unknown) => messageOf(error));
      if (typeof answer === "string") return await withServiceProblems(answer, services);
      members = answer;
      if (members.controlPlane.length > 0) return undefined;
      return await withServiceProblems("no control plane node has registered yet", services);
    },
  };
  yield* waitFor([check], options);
  return members;
}

/** Prefixes `reason` with any problems in the required services. */
async function withServiceProblems(
  reason: string,
  services: MemberSources["services"],
): Promise<string> {
  const found = await services().catch(() => []);
  const problems = REQUIRED_SERVICES.flatMap((id) => {
    const problem = serviceProblem(found.find((service) => service.id === id));
    return problem === undefined ? [] : [`service "${id}" ${problem}`];
  });
  return [...problems, reason].join("; ");
}

/** Timeouts for reading a stream. */
export interface StreamTimeouts {
  /** How long to wait for the first message. */
  readonly firstMs: number;
  /** How long to wait for each subsequent message. */
  readonly nextMs: number;
}

/** Past events arrive without delay. A longer pause means that there are no more. */
const PAST_EVENTS: StreamTimeouts = { firstMs: 10_000, nextMs: 1_000 };
/** Nodes keep 1,000 events, but a compromised node could stream new ones forever. */
const MAX_MESSAGES = 2_000;

/** Yields messages from an endless stream until it goes quiet, up to `MAX_MESSAGES`. */
export async function* readUntilIdle<T>(
  open: (signal: AbortSignal) => AsyncIterable<T>,
  { firstMs, nextMs }: StreamTimeouts = PAST_EVENTS,
): AsyncGenerator<T> {
  const silence = new AbortController();
  const wait = (ms: number) => setTimeout(() => silence.abort(), ms);
  let timer = wait(firstMs);
  let count = 0;
  try {
    for await (const message of open(silence.signal)) {
      clearTimeout(timer);
      timer = wait(nextMs);
      yield message;
      if (++count === MAX_MESSAGES) return;
    }
  } catch (error) {
    if (!silence.signal.aborted) throw error;
  } finally {
    clearTimeout(timer);
    silence.abort();
  }
}
