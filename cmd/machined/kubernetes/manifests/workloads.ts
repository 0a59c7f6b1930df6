/**
 * Finds out whether flannel, kube-proxy and CoreDNS run as the manifests of this node say.
 * Kubernetes may start their first new pod on any node, so only its API knows.
 */
import type { PlannedChange } from "$lib/config/mod.ts";
import { sameValue, type StateReader } from "$lib/cosi/mod.ts";
import {
  COMPONENT_POD_FIELDS,
  type Container,
  exitReason,
  hasEnded,
  type KubeClient,
  type Pod,
  podFailure,
  podReady,
  quotable,
  TYPES,
} from "$lib/kube/mod.ts";
import { Manifest } from "$lib/resources/mod.ts";
import { type ProgramFault, STARTED_MS } from "../control_plane/programs.ts";

interface AddonFields {
  /** The section of the configuration for the add-on. */
  readonly field: string;
  /** The setting in that section that disables it. */
  readonly off: string;
  /** Set if no other setting changes its pods. */
  readonly hasOnlySwitch?: true;
}

/** The add-ons by the name of their DaemonSet or Deployment. */
export const ADDONS: Readonly<Record<string, AddonFields>> = {
  "kube-flannel": { field: "cluster.network.cni", off: "name: none" },
  "kube-network-policies": {
    field: "cluster.network.cni.flannel",
    off: "kubeNetworkPoliciesEnabled: false",
    hasOnlySwitch: true,
  },
  "kube-proxy": { field: "cluster.proxy", off: "disabled: true" },
  "coredns": { field: "cluster.coreDNS", off: "disabled: true" },
};

/** The container that a manifest asks for, and the pods that exist. */
export interface Workload {
  readonly wanted: Container;
  readonly pods: readonly Pod[];
}

export interface WorkloadSpec {
  readonly selector: { readonly matchLabels: Readonly<Record<string, string>> };
  readonly template: { readonly spec: { readonly containers: readonly [Container] } };
}

/** Returns the names of the workloads that a change replaces. */
export function changedWorkloads(plan: readonly PlannedChange[]): string[] {
  const paths = plan.map(({ path }) => `${path.join(".")}.`);
  return Object.entries(ADDONS)
    .filter(([, addon]) => !addon.hasOnlySwitch)
    .filter(([, { field }]) => paths.some((path) => path.startsWith(`${field}.`)))
    .map(([name]) => name);
}

/** Returns undefined if this node has no such manifest. @throws if Kubernetes does not answer */
export async function readWorkload(
  { state, kube }: { readonly state: StateReader; readonly kube: () => Promise<KubeClient> },
  name: string,
  signal: AbortSignal,
): Promise<Workload | undefined> {
  const spec = (await state.list(Manifest)).flatMap((manifest) => manifest.spec)
    .find(({ apiVersion, metadata }) =>
      apiVersion === "apps/v1" && (metadata as { name: string }).name === name
    )?.spec as WorkloadSpec | undefined;
  if (!spec) return undefined;
  using client = await kube();
  return { wanted: spec.template.spec.containers[0], pods: await podsOf(client, spec, signal) };
}

export async function podsOf(
  client: Pick<KubeClient, "list">,
  { selector }: WorkloadSpec,
  signal: AbortSignal,
): Promise<readonly Pod[]> {
  const labels = Object.entries(selector.matchLabels).map((pair) => pair.join("="));
  const select = { namespace: "kube-system", labelSelector: labels.join() };
  const call = { signal, fields: COMPONENT_POD_FIELDS };
  return (await client.list<Pod>(TYPES.pods, select, call)).items;
}

/**
 * Returns whether Kubernetes would start a new pod after a change. It does not while a pod is not
 * ready, nor if another program has taken over a field of the manifest.
 */
export function isRolledOut({ wanted, pods }: Workload): boolean {
  const active = pods.filter((pod) => !hasEnded(pod));
  return active.every(podReady) && active.some((pod) => runs(pod, wanted));
}

/** Up to this number of pods, a trial waits until the rolling update has reached its own node. */
const FEW_PODS = 10;

/**
 * Returns why no pod runs as wanted. In a large cluster one is enough, because the others can take
 * long. In a small one that of `node` has to, because the probes see only its work.
 */
export function workloadFault(
  { wanted, pods }: Workload,
  nowMs: number,
  node?: string,
): ProgramFault | undefined {
  const active = pods.filter((pod) => !hasEnded(pod));
  const isOld = (pod: Pod) => pod.spec?.nodeName === node && !runs(pod, wanted);
  const awaitsOwn = node !== undefined && active.length <= FEW_PODS && active.some(isOld);
  const current = active.filter((pod) => runs(pod, wanted));
  if (current.some((pod) => hasStarted(pod, nowMs)) && !awaitsOwn) return undefined;
  const faults = current.flatMap((pod) => podFault(wanted.name, pod) ?? []);
  // A pull or an exit can end the trial early, so it comes before a pod that only waits.
  const decisive = faults.find(({ isPulling, exit }) => isPulling || exit !== undefined);
  return decisive ?? faults[0] ?? { text: `${wanted.name} is starting` };
}

function hasStarted(pod: Pod, nowMs: number): boolean {
  const startedAt = pod.status?.containerStatuses?.[0]?.state?.running?.startedAt ?? "";
  return podReady(pod) && Math.abs(nowMs - Date.parse(startedAt)) >= STARTED_MS;
}

/** Returns undefined for a pod that only starts. */
function podFault(name: string, pod: Pod): ProgramFault | undefined {
  const { stage, reason } = podFailure(pod);
  const place = `${name} on ${pod.spec?.nodeName ?? "no node"}`;
  if (stage === "pull") return { text: `${place}: ${reason}`, isPulling: true };
  // A trial counts each exit, also while the container runs again.
  const [container] = pod.status?.containerStatuses ?? [];
  const exit = container?.state?.terminated ?? container?.lastState?.terminated;
  if (exit) {
    return { text: `${place}: ${quotable(exitReason(name, exit))}`, exit: exit.containerID };
  }
  const hasFailed = stage !== "readiness" && stage !== "scheduling";
  return hasFailed ? { text: `${place}: ${reason}` } : undefined;
}

function runs({ spec }: Pod, wanted: Container): boolean {
  const found = spec?.containers?.[0];
  const line = (one?: Container) => [...one?.command ?? [], ...one?.args ?? []];
  return found?.image === wanted.image && sameValue(line(found), line(wanted));
}
