/** Lists the probes and runs a round of them, for trials, `talosctl why` and `talosctl health`. */
import { unlessAborted } from "$lib/clock/mod.ts";
import { isControlPlane, type ProbeName } from "$lib/config/mod.ts";
import { condition, type KubeNode, NODE_FIELDS, TYPES } from "$lib/kube/mod.ts";
import type { SkipReason } from "$lib/problems/mod.ts";
import { exemptableNamespace, exemptHint } from "$lib/workloads/mod.ts";
import { localApiPort } from "../config/cluster_network.ts";
import { localApiUrl } from "../etcd/access.ts";
import { ownKube } from "../kubernetes/node/node.ts";
import { addressProbe } from "./address.ts";
import { apiBackendsProbe } from "./api_backends.ts";
import {
  type Probe,
  type ProbedMachine,
  type ProbeProblem,
  type ProbeResult,
  READ_MS,
} from "./context.ts";
import { admissionProbe, endpointsProbe, schedulingProbe } from "./control_plane.ts";
import { ignoredPoliciesProbe } from "./ignored_policies.ts";
import { kubeletProbe } from "./kubelet.ts";
import { readProbedPods } from "./node_pods.ts";
import { packetLossProbe } from "./packet_loss.ts";
import { flannelPeers, withNodeAddresses } from "./peers.ts";
import { hasRoom, type ProbePod, readsStaticPods } from "./pod.ts";
import { podNetworkProbe } from "./pod_network.ts";
import { newServiceProbe } from "./proxy.ts";
import { runningPodsProbe } from "./running_pods.ts";
import { podStartProbe, registriesProbe, roomProbe, staticPodsProbe } from "./runtime.ts";
import { dnsProbe, egressProbe, serviceProbe } from "./traffic.ts";
import { transportProbe } from "./transport.ts";

/** `endpoint` and `userPods` are missing here, because a trial only has to read their state. */
const TABLE: Readonly<Record<Exclude<ProbeName, "endpoint" | "userPods">, Probe>> = {
  address: addressProbe,
  room: roomProbe,
  podStart: podStartProbe,
  podNetwork: podNetworkProbe,
  egress: egressProbe,
  service: serviceProbe,
  newService: newServiceProbe,
  dns: dnsProbe,
  transport: transportProbe,
  registries: registriesProbe,
  kubelet: kubeletProbe,
  admission: admissionProbe,
  scheduling: schedulingProbe,
  endpointSlices: endpointsProbe,
  apiBackends: apiBackendsProbe,
  staticPods: staticPodsProbe,
};

export const ALL_PROBES = Object.keys(TABLE) as readonly ProbeName[];

/** The probes whose result depends on the settings of the API server that they call. */
const OF_API_SERVER: readonly AnyProbeName[] = [
  "admission",
  "apiBackends",
  "kubelet",
  "scheduling",
];

/** The probes that only `talosctl why` asks for. They never run for a trial or a rollout. */
const WHY_TABLE = {
  packetLoss: packetLossProbe,
  runningPods: runningPodsProbe,
  ignoredPolicies: ignoredPoliciesProbe,
} as const satisfies Record<string, Probe>;

export type AnyProbeName = ProbeName | keyof typeof WHY_TABLE;

const PROBE_BY_NAME: Partial<Record<AnyProbeName, Probe>> = { ...TABLE, ...WHY_TABLE };

export const PROBES_OF_WHY = Object.keys(PROBE_BY_NAME) as readonly AnyProbeName[];

/** What one probe has found, and how long it took in milliseconds. */
export interface Outcome<Name extends AnyProbeName = ProbeName> {
  readonly name: Name;
  readonly problems: readonly ProbeProblem[];
  readonly tookMs: number;
}

export interface Round<Name extends AnyProbeName = ProbeName> {
  readonly names: readonly Name[];
  readonly isTrial: boolean;
  /**
   * Whether the change concerns the API server of this node. The probes then call that very server.
   * After its restart, KubePrism still leads to another one, which may have the old settings.
   */
  readonly testsApiServer?: boolean;
  /** The probe pod, which is started only if a probe needs it. The caller removes it. */
  readonly pod: ProbePod;
  /** How long to wait for the start of the pod, in milliseconds. */
  readonly startMs: number;
  /** The probes that have passed before. */
  readonly passed?: ReadonlySet<Name>;
  /** Called as soon as a probe has a result. */
  readonly onOutcome?: (outcome: Outcome<Name>) => void;
  /** Called for each probe that has a result, or has found that it does not apply. */
  readonly onMeasured?: (name: Name) => void;
  /** Called when a probe fails in a way that can be intended. */
  readonly onSkip?: (name: Name, reason: SkipReason) => void;
  /** Called when a probe throws an error instead of returning a result. */
  readonly onError: (name: string, error: unknown) => void;
}

/** The name under which `onError` reports that the Node cannot be read. */
export const READ_NODE = "Node";

const MAX_NODES = 50;
/** Time limit for a probe, in addition to the time for starting the pod. */
const PROBE_MS = 25_000;

/**
 * Runs probes concurrently, and returns the outcomes of those that apply. No probe runs unless the
 * Node is Ready; other checks report why it is not.
 */
export async function runProbes<Name extends AnyProbeName>(
  machine: ProbedMachine,
  round: Round<Name>,
  stopped: AbortSignal,
): Promise<Outcome<Name>[]> {
  const config = machine.config.running.value?.config;
  const names = PROBES_OF_WHY.flatMap((known) => round.names.find((name) => name === known) ?? []);
  const isUp = ["cri", "kubelet"].every((id) => machine.services.status(id)?.up);
  if (!config || !isUp || names.length === 0) return [];
  const signal = AbortSignal.any([stopped, AbortSignal.timeout(round.startMs + PROBE_MS)]);
  try {
    using own = await ownKube(machine);
    const { kube, node: name } = own;
    using local = round.testsApiServer && isControlPlane(config)
      ? await machine.etcd.access.kube(localApiUrl({ localPort: localApiPort(config) }))
      : undefined;
    const call = { signal, timeoutMs: READ_MS, fields: NODE_FIELDS };
    const node = await kube.find<KubeNode>(TYPES.nodes, { name }, call);
    if (!node || !condition(node.status?.conditions, "Ready")) return [];
    const { isTrial, passed } = round;
    const listed = once(async () => {
      const list = await readProbedPods(kube, name, isTrial, signal);
      // In a trial, `roomProbe()` reports this, so that it is compared with the baseline.
      const [skipped] = isTrial ? [] : list.skipped;
      if (skipped) {
        const { object, reason } = skipped;
        const hint = exemptHint(exemptableNamespace(skipped));
        round.onError("podList", new Error(`${object}: ${reason}; ${hint}`));
      }
      return list;
    });
    const pods = async () => (await listed()).pods;
    const skippedPods = async () => (await listed()).skipped;
    const pod = once(async () => {
      const mayStart = round.pod.isStarted ||
        readsStaticPods(config) && hasRoom(node, await pods());
      return mayStart ? await round.pod.state(round.startMs, signal) : undefined;
    });
    const shared = { machine, config, node, isTrial, signal, pods, skippedPods, pod };
    const peers = once(async () => {
      const known = await flannelPeers();
      if (known.length === 0 || !isControlPlane(config)) return known;
      const { items } = await kube.list<KubeNode>(TYPES.nodes, { limit: `${MAX_NODES}` }, call);
      return withNodeAddresses(known, items);
    });
    const startMs = performance.now();
    const outcomes = await Promise.all(names.map(async (name): Promise<Outcome<Name>[]> => {
      const skip = (reason: SkipReason) => void round.onSkip?.(name, reason);
      const server = local && OF_API_SERVER.includes(name) ? local : kube;
      const hasPassed = passed?.has(name) ?? false;
      const context = { ...shared, kube: server, peers, skip, hasPassed };
      let problems: ProbeResult;
      try {
        const probe = PROBE_BY_NAME[name] as Probe;
        problems = await unlessAborted(probe(context), signal);
        round.onMeasured?.(name);
      } catch (error) {
        round.onError(name, error);
      }
      if (!problems) return [];
      const outcome = { name, problems, tookMs: performance.now() - startMs };
      round.onOutcome?.(outcome);
      return [outcome];
    }));
    return outcomes.flat();
  } catch (error) {
    round.onError(READ_NODE, error);
    return [];
  }
}

function once<T>(work: () => Promise<T>): () => Promise<T> {
  let result: Promise<T> | undefined;
  return () => result ??= work();
}
