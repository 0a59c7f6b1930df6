/** The checks of a cluster, and waiting until they pass. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import {
  condition,
  hasEnded,
  type KubeNode,
  type Pod,
  podFailure,
  podReady,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Cluster, KubeReader, Members, ServiceState } from "./cluster.ts";

export interface Check {
  /** Condition to wait for, as in "waiting for <name>". */
  readonly name: string;
  /**
   * Returns why the condition does not hold, or undefined when it does. An error is a reason too.
   */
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
    // machined shows the root causes that no other service does.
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
  // The control planes report a manifest of the pod network that cannot be applied.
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
      if (found.length === 0) return `no pod of ${component} on ${name}`;
      if (found.some(podReady)) continue;
      return withReason(`${component} on ${name} is not ready`, found);
    }
  }
  return undefined;
}

/**
 * Returns why flannel is not ready. Another pod network can have the same labels, and is not
 * checked.
 */
async function flannelFault({ kube, addons }: Cluster): Promise<string | undefined> {
  const fault = podsFault(await kube.pods("k8s-app=flannel"));
  return fault && (await addons()).includes("kube-flannel") ? fault : undefined;
}

/**
 * Returns why kube-proxy is not ready. If the node does not list it as an add-on, it counts as
 * disabled once CoreDNS, whose manifest comes later, has been applied.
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
  if (pods.length === 0) return "it has no pods";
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
 * Returns the problem of a service as text after its name, or undefined when it is running and
 * healthy.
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
 * Returns the problems of these services. Ignores those that have finished, were skipped, or have
 * no health check.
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

/** The current and the old label of control plane nodes. */
const CONTROL_PLANE_LABELS = [
  "node-role.kubernetes.io/control-plane",
  "node-role.kubernetes.io/master",
] as const;

export function isControlPlaneNode({ metadata }: KubeNode): boolean {
  return CONTROL_PLANE_LABELS.some((label) => metadata.labels?.[label] !== undefined);
}

/** Returns the internal address of a node, or an empty string. */
export function nodeAddress({ status }: KubeNode): string {
  const address = status?.addresses?.find(({ type }) => type === "InternalIP")?.address ?? "";
  // The node chooses this text. With a comma, it would name several nodes in a call.
  return /^\w[\w.:-]*$/.test(address) ? address : "";
}

/** Whether `member` is an address or the name of the node. */
export function isNode({ metadata, status }: KubeNode, member: string): boolean {
  return metadata.name === member ||
    (status?.addresses?.some(({ address }) => address === member) ?? false);
}

/** Returns the addresses of a cluster's nodes as registered in Kubernetes. */
export function membersOf(nodes: readonly KubeNode[]): Members {
  const addresses = (some: readonly KubeNode[]): string[] =>
    some.map(nodeAddress).filter((address) => address !== "");
  return {
    controlPlane: addresses(nodes.filter(isControlPlaneNode)),
    workers: addresses(nodes.filter((node) => !isControlPlaneNode(node))),
  };
}

export interface HealthOptions {
  /** Time limit for all checks together. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  /** Interval between attempts. Default: 2 seconds. */
  readonly pollMs?: number;
  readonly clock?: Clock;
}

const POLL_MS = 2_000;

/** A condition to wait for, and the reason why it does not hold yet. */
export interface WaitCondition {
  readonly name: string;
  fault(): Promise<string | undefined>;
}

/** Waits for each check of a cluster like `waitFor`. */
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
 * Waits for the conditions in order. Yields progress: `waiting for <name>: ...`, then each new
 * reason, then `OK`.
 * @throws {Error} with the last reason when the time limit is exceeded
 */
export async function* waitFor(
  awaited: readonly WaitCondition[],
  { timeoutMs, signal, pollMs = POLL_MS, clock = systemClock }: HealthOptions,
): AsyncGenerator<string, void> {
  const deadline = clock.monotonic() + timeoutMs;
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
          `Cannot confirm health: waited ${Math.round(timeoutMs / 1_000)} s, ` +
            `last for ${one.name}: ${fault}`,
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
    return text.replaceAll(/\s*\n\s*/g, " ").trim() || "it failed without a reason";
  }
}

/** Functions that return the nodes of a cluster, and the state of the called node. */
export interface MemberSources {
  readonly kube: Pick<KubeReader, "nodes">;
  /** The services of the called node. */
  readonly services: () => Promise<readonly ServiceState[]>;
}

/** Without these services a node has no Kubernetes API or cannot join it. */
const REQUIRED_SERVICES = ["etcd", "kubelet"];

/**
 * Waits until a control plane node is registered in Kubernetes, then returns all nodes. Yields
 * progress like `waitFor`. While Kubernetes does not respond, the reason includes failed services
 * of the called node.
 * @throws {Error} with the last reason when the time limit is exceeded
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
      return await withServiceProblems("Kubernetes has no such node", services);
    },
  };
  yield* waitFor([check], options);
  return members;
}

/** Puts the problems of the required services before `reason`. */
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
  /** Time limit for the first message. */
  readonly firstMs: number;
  /** Time limit for each later message. */
  readonly nextMs: number;
}

/** Past events arrive without delay. A longer pause means that there are no more. */
const PAST_EVENTS: StreamTimeouts = { firstMs: 10_000, nextMs: 1_000 };
/** Nodes keep 1,000 events. A compromised one can send new ones without a pause. */
const MAX_MESSAGES = 2_000;

/** Yields the messages of an endless stream until a timeout, at most `MAX_MESSAGES`. */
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
