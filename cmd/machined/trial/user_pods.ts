/** Checks that the user's pods that were ready before a change are ready again after it. */
import type { MachineConfig } from "$lib/config/mod.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import {
  containersOf,
  lastCrashMs,
  ownerOf,
  type Pod,
  podFailure,
  podFields,
  probeSeconds,
  quotable,
  readySinceMs,
  restartCount,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import { STABLE_SECONDS } from "$lib/rollout/mod.ts";
import { lastOutput, type LogStore } from "$lib/service/mod.ts";
import { messageOf, quoted } from "$lib/text/mod.ts";
import {
  exemptHint,
  exemptNamespaces,
  FLAPPING_MS,
  interleave,
  PROBE_FIELDS,
  type ProbeFailures,
  probesPassingMs,
  SkippedObjects,
  skippedTextWithHint,
} from "$lib/workloads/mod.ts";
import type { SkippedObject } from "$proto/cluster/cluster_pb.ts";
import { ContainerState } from "$proto/runtime/runtime_pb.ts";
import type { PodBaseline, RequiredPod } from "../config/state.ts";
import { lastError } from "../kubernetes/control_plane/pod_faults.ts";
import { isAddonPod } from "../kubernetes/manifests/kube_proxy.ts";
import { type KubeMachine, ownKube } from "../kubernetes/node/node.ts";
import { listPods } from "../kubernetes/node/node_pods.ts";
import type { Regression } from "./health.ts";
import { FAILING_PROBE } from "./verdict.ts";

type PodMachine = KubeMachine & {
  readonly containers: { readonly cri: Pick<Cri, "listContainers"> };
  readonly logs?: Pick<LogStore, "batches">;
  readonly probeFailures?: ProbeFailures;
};

/** A snapshot of this node's pods, excluding exempt namespaces. */
export interface NodePods {
  readonly pods: readonly Pod[];
  /** The IDs of the running containers. Kubernetes shows old ones until the kubelet reports. */
  readonly running: ReadonlySet<string>;
  /** The extended resources that the node has available, such as `nvidia.com/gpu`. */
  readonly resources: readonly string[];
  readonly nowMs: number;
  readonly probeFailures?: ProbeFailures | undefined;
  /** Namespaces for which `pods` is incomplete. */
  readonly skipped?: readonly SkippedObject[];
}

/** A pod is required only if it has been ready for this long. */
const READY_MS = 120_000;
/** A container that has restarted during the trial must stay up for this long. */
const RUNNING_MS = 15_000;
/** Maximum time that a trial watches pods, unless one of their probes fails. */
const MAX_WATCH_MS = 35_000;
/** The kubelet needs about this long to report the result of a probe. */
const REPORT_MS = 2_000;
/** The baseline is saved on STATE or in META, so it has a limit. */
const MAX_PODS = 250;
/** The `k8s-app` labels of add-ons that have their own checks, like our flannel and kube-proxy. */
const ADD_ONS = ["kube-dns", "kube-network-policies"];

const POD_FIELDS = podFields({
  restartPolicy: true,
  volumes: { hostPath: { path: true } },
  ...PROBE_FIELDS,
});
/** How long one large namespace may take. A check during the trial has only a few seconds. */
const SLOW_MS = 2_000;

const SKIP_HINT = "if that is intended, add --skip-workload-check";

export function checksWorkloads(config: MachineConfig | undefined): boolean {
  return config?.machine.features?.workloadCheck !== false;
}

/**
 * @param baseline selects the pods to keep. Default: those that a new baseline requires
 * @throws {Error} if Kubernetes or containerd does not answer
 */
async function readNodePods(
  machine: PodMachine,
  signal: AbortSignal,
  baseline?: PodBaseline,
): Promise<NodePods> {
  using own = await ownKube(machine);
  const exempt = await exemptNamespaces(own.kube, { signal });
  const skipped = new SkippedObjects();
  const isNeeded = (pod: Pod) =>
    baseline ? baseline.pods.some((one) => isSamePod(one, pod)) : isRequired(pod, Date.now());
  const [pods, node, { containers }] = await Promise.all([
    listPods(own.kube, own.node, signal, {
      fields: POD_FIELDS,
      terms: baseline ? [] : ["status.phase=Running"],
      // Truncation may have dropped the fields that make this pod required.
      keep: (pod) => isNeeded(pod) || !baseline && pod.isTruncated ? pod : undefined,
      exempt,
      skipped,
      slowMs: SLOW_MS,
    }),
    own.kube.find<{ status?: { allocatable?: object } }>(TYPES.nodes, { name: own.node }, {
      signal,
    }),
    machine.containers.cri.listContainers({}, { signal }),
  ]);
  // Probe failures come from the kubelet's log, whose latest lines may still be in the pipe.
  await machine.logs?.batches.flush();
  const running = containers.filter(({ state }) => state === ContainerState.CONTAINER_RUNNING);
  const resources = Object.entries(node?.status?.allocatable ?? {})
    .filter(([name, amount]) => name.includes("/") && amount !== "0").map(([name]) => name);
  return {
    pods,
    skipped: skipped.list(),
    running: new Set(running.map(({ id }) => id)),
    resources,
    nowMs: Date.now(),
    probeFailures: machine.probeFailures,
  };
}

/** Returns the baseline of the pods. If some cannot be read, `unchecked` says why. */
export async function measurePods(
  machine: PodMachine & { readonly log: (line: string) => void },
  signal: AbortSignal,
): Promise<PodBaseline> {
  try {
    return podBaseline(await readNodePods(machine, signal));
  } catch (error) {
    machine.log(`cannot list the pods on this node: ${messageOf(error)}`);
    return { pods: [], resources: [], watchMs: 0, unchecked: messageOf(error) };
  }
}

/** Returns a reason to refuse the change if the baseline is missing some pods. */
export function uncheckedPodsFault(baseline: PodBaseline | undefined): string | undefined {
  if (baseline?.unchecked === undefined) return undefined;
  return `cannot check all pods on this node: ${baseline.unchecked}; to continue without this ` +
    "check, add --skip-workload-check";
}

/**
 * Returns the pods that a trial requires. Omits Jobs, static pods, our add-ons, and pods that have
 * not been ready for two minutes or have restarted in the last ten.
 */
export function podBaseline(node: NodePods): PodBaseline {
  const { pods, resources, nowMs, probeFailures = new Map(), skipped = [] } = node;
  const candidates = pods.filter((pod) => isRequired(pod, nowMs));
  // The namespaces take turns, so that no tenant can push the others past the limit.
  const required = interleave(candidates, ({ metadata }) => metadata.namespace ?? "")
    .slice(0, MAX_PODS);
  const slowest = Math.max(0, ...required.map(({ spec }) => probeSeconds(spec)));
  return {
    pods: required.map((pod) => ({
      uid: pod.metadata.uid ?? "",
      generation: pod.metadata.generation ?? 0,
      restarts: restartCount(pod),
      daemonSet: daemonSetOf(pod),
      ...probesPassingMs(pod, probeFailures, nowMs) < FLAPPING_MS && { isFlapping: true },
    })),
    resources,
    watchMs: slowest === 0 ? 0 : Math.min(slowest * 1_000 + REPORT_MS, MAX_WATCH_MS),
    ...candidates.length > MAX_PODS && { omitted: candidates.length - MAX_PODS },
    ...skipped[0] && { unchecked: skippedTextWithHint(skipped[0]) },
  };
}

function isRequired(pod: Pod, nowMs: number): boolean {
  const isSteady = nowMs - (readySinceMs(pod) ?? nowMs) >= READY_MS &&
    nowMs - (lastCrashMs(pod) ?? -Infinity) >= STABLE_SECONDS * 1_000;
  return isSteady && isOfUser(pod);
}

function isOfUser(pod: Pod): boolean {
  const { namespace, labels } = pod.metadata;
  // Talos' flannel and kube-proxy count as the user's, because they can depend on settings that
  // ours don't, such as the KubePrism port.
  const isAddOn = namespace === "kube-system" &&
    (ADD_ONS.includes(labels?.["k8s-app"] ?? "") || isAddonPod(pod));
  const runsForever = (pod.spec?.restartPolicy ?? "Always") === "Always";
  return runsForever && !isAddOn && ownerOf(pod).kind !== "Node";
}

/** Returns the DaemonSet of a pod with the revision of its template, if it belongs to one. */
function daemonSetOf(pod: Pod): string | undefined {
  const owner = ownerOf(pod);
  const revision = pod.metadata.labels?.["controller-revision-hash"];
  return owner.kind === "DaemonSet" ? `${workloadId(owner)} ${revision}` : undefined;
}

/** Returns the part of a baseline that survives a drain and a reboot. */
export function afterReboot(baseline: PodBaseline): PodBaseline {
  return { ...baseline, pods: baseline.pods.filter(({ daemonSet }) => daemonSet !== undefined) };
}

/** A pod that does not work as before. */
export interface PodLoss {
  readonly pod: Pod;
  readonly reason: string;
  /** Whether the kubelet has terminated the pod permanently. */
  readonly isFinal: boolean;
  /** The restart count, if a container has exited. Distinguishes one exit from the next. */
  readonly restarts?: number;
}

/**
 * Returns the required pods that are not ready. A pod is ignored once it is being deleted,
 * as by a drain or a taint, or if the user has changed it.
 */
export function lostPods(baseline: PodBaseline, now: NodePods): PodLoss[] {
  return now.pods.flatMap((pod): PodLoss[] => {
    const was = baseline.pods.find((one) => isSamePod(one, pod));
    if (!was) return [];
    if (pod.status?.phase === "Failed" && pod.status.reason !== undefined) {
      return [{ pod, reason: podFailure(pod).reason, isFinal: true }];
    }
    if (pod.metadata.deletionTimestamp !== undefined) return [];
    const restarts = restartCount(pod);
    const crashMs = restarts > was.restarts ? lastCrashMs(pod) : undefined;
    const exit = crashMs === undefined ? {} : { restarts };
    if (readySinceMs(pod) === undefined) {
      return [{ pod, reason: podFailure(pod).reason, isFinal: false, ...exit }];
    }
    if (crashMs !== undefined && now.nowMs - crashMs < RUNNING_MS) {
      return [{ pod, reason: "a container has restarted", isFinal: false, ...exit }];
    }
    const isStale = containersOf(pod).some(({ state, containerID = "" }) =>
      state?.running && !now.running.has(containerID.replace(/^.*\/\//, ""))
    );
    return isStale ? [{ pod, reason: "its containers are not running yet", isFinal: false }] : [];
  });
}

/** Returns a required pod that is still ready, although a probe has started to fail. */
export function findFailingProbe(baseline: PodBaseline, now: NodePods): Pod | undefined {
  const { pods, probeFailures = new Map(), nowMs } = now;
  return pods.find((pod) =>
    probesPassingMs(pod, probeFailures, nowMs) === 0 &&
    baseline.pods.some((one) => isSamePod(one, pod) && !one.isFlapping)
  );
}

/** A DaemonSet replaces a failed pod, so its next pod with the same template counts, too. */
function isSamePod({ uid, generation, daemonSet }: RequiredPod, pod: Pod): boolean {
  if (uid === pod.metadata.uid) return generation === (pod.metadata.generation ?? 0);
  return daemonSet !== undefined && daemonSet === daemonSetOf(pod);
}

/**
 * Returns the regressions of the user's pods, and of the devices that they can request.
 *
 * @param baseline undefined if the trial does not check them
 */
export async function podRegressions(
  machine: PodMachine,
  baseline: PodBaseline | undefined,
  signal: AbortSignal,
): Promise<Regression[]> {
  if (!baseline || !checksWorkloads(machine.config.running.value?.config)) return [];
  if (baseline.pods.length + baseline.resources.length === 0) return [];
  let now: NodePods;
  try {
    now = await readNodePods(machine, signal, baseline);
  } catch (error) {
    return [unreadPods(messageOf(error))];
  }
  const missing = baseline.resources.filter((name) => !now.resources.includes(name))
    .map((name): Regression => {
      const progress = `the node no longer offers ${name}`;
      return { layer: "userPod", id: name, text: `${progress}; ${SKIP_HINT}`, progress };
    });
  const lost = lostPods(baseline, now).toSorted((a, b) => Number(b.isFinal) - Number(a.isFinal));
  // One pod is enough for a verdict, and more would make its cause hard to read.
  if (lost[0]) {
    const evictedPods = lost.filter(({ isFinal }) => isFinal)
      .map(({ pod: { metadata } }) => `${metadata.namespace}/${metadata.name}`);
    return [{ ...await podRegression(lost[0], lost.length - 1), evictedPods }];
  }
  // A required pod that isn't listed was deleted, unless its namespace wasn't read completely.
  const [skipped] = now.skipped ?? [];
  const isSeen = (one: RequiredPod) => now.pods.some((pod) => isSamePod(one, pod));
  if (skipped && !baseline.pods.every(isSeen)) {
    return [...missing, unreadPods(skippedTextWithHint(skipped))];
  }
  const failing = findFailingProbe(baseline, now);
  if (missing.length > 0 || !failing) return missing;
  const { namespace, name } = failing.metadata;
  const text = `pod ${namespace}/${name} is still ready, but one of its probes is failing`;
  return [{ layer: "userPod", id: FAILING_PROBE, text }];
}

function unreadPods(reason: string): Regression {
  const text = `cannot list the pods on this node: ${reason}`;
  return { layer: "node", id: "pods", text, progress: "Kubernetes is not responding yet" };
}

async function podRegression(loss: PodLoss, others: number): Promise<Regression> {
  const { pod, reason, isFinal, restarts } = loss;
  const name = `${pod.metadata.namespace}/${pod.metadata.name}`;
  const more = others > 0 ? ` (and ${others} more)` : "";
  const report = quoted(`${reason}${await outputOf(pod)}`);
  const progress = `pod ${name}${more} is no longer ready: ${report}`;
  return {
    layer: "userPod",
    id: "userPods",
    text: `${progress}; ${SKIP_HINT}; ${exemptHint(pod.metadata.namespace)}`,
    progress,
    isFinal,
    ...restarts !== undefined && { attempt: `${restarts}`, error: workloadId(ownerOf(pod)) },
  };
}

/** Returns the last error that an exited container printed, as a message suffix. */
async function outputOf(pod: Pod): Promise<string> {
  const { log, stage } = podFailure(pod);
  if (!log || stage !== "exit") return "";
  const { namespace, name, uid } = pod.metadata;
  const run = containersOf(pod).find((one) => one.name === log.container)?.restartCount ?? 0;
  const path = `/var/log/pods/${namespace}_${name}_${uid}/${log.container}/${run}.log`;
  return lastOutput(quotable(await lastError(path)));
}
