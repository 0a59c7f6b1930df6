/**
 * Finds out whether flannel, kube-proxy and CoreDNS run as the manifests of this node say.
 * Kubernetes may start their first new pod on any node, so only its API knows.
 */
import type { PlannedChange } from "$lib/config/mod.ts";
import { sameValue, type StateReader } from "$lib/cosi/mod.ts";
import { type KubePod, podReady } from "$lib/health/mod.ts";
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import { Manifest } from "$lib/resources/mod.ts";
import { lastOutput } from "$lib/service/mod.ts";
import { type ProgramFault, STARTED_MS } from "../control_plane/programs.ts";

/** The add-ons by the name of their DaemonSet or Deployment, and the fields that configure them. */
export const ADDONS: Readonly<Record<string, { readonly field: string; readonly off: string }>> = {
  "kube-flannel": { field: "cluster.network.cni", off: "name: none" },
  "kube-proxy": { field: "cluster.proxy", off: "disabled: true" },
  "coredns": { field: "cluster.coreDNS", off: "disabled: true" },
};

/** What the configuration sets in a container. */
export interface Container {
  readonly name: string;
  readonly image?: string;
  readonly command?: readonly string[];
  readonly args?: readonly string[];
}

interface ContainerState {
  readonly running?: { readonly startedAt: string };
  readonly waiting?: { readonly reason?: string; readonly message?: string };
  readonly terminated?: {
    readonly exitCode: number;
    readonly containerID?: string;
    readonly message?: string;
  };
}

export interface ContainerStatus {
  readonly state?: ContainerState;
  readonly lastState?: ContainerState;
}

/** The parts of a pod that are read here. */
export type Pod = KubePod & {
  readonly spec?: { readonly containers?: readonly Container[] };
  readonly status?: {
    readonly hostIP?: string;
    readonly containerStatuses?: readonly ContainerStatus[];
  };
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
  return (await client.list<Pod>(TYPES.pods, select, { signal })).items;
}

/**
 * Returns whether Kubernetes would start a new pod after a change. It does not while a pod is not
 * ready, nor if another program has taken over a field of the manifest.
 */
export function isRolledOut({ wanted, pods }: Workload): boolean {
  return pods.every(podReady) && pods.some((pod) => runs(pod, wanted));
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
  const isOld = (pod: Pod) => pod.spec?.nodeName === node && !runs(pod, wanted);
  const awaitsOwn = node !== undefined && pods.length <= FEW_PODS && pods.some(isOld);
  const current = pods.filter((pod) => runs(pod, wanted)).map((pod) => {
    const [status] = pod.status?.containerStatuses ?? [];
    const state: ContainerState = status?.state ?? {};
    return { pod, state, exit: state.terminated ?? status?.lastState?.terminated };
  });
  const works = current.some(({ pod, state: { running } }) =>
    podReady(pod) && running && Math.abs(nowMs - Date.parse(running.startedAt)) >= STARTED_MS
  );
  if (works && !awaitsOwn) return undefined;
  for (const { pod, state: { waiting }, exit } of current) {
    const name = `${wanted.name} on ${pod.spec?.nodeName}`;
    if (waiting?.reason?.includes("Image")) {
      return { text: `${name} gets no image: ${waiting.message}`, isPulling: true };
    }
    if (!exit) continue;
    const output = lastOutput(exit.message?.trimEnd().split("\n").at(-1) ?? "");
    return { text: `${name} exits with code ${exit.exitCode}${output}`, exit: exit.containerID };
  }
  return { text: `${wanted.name} is starting` };
}

function runs({ spec }: Pod, wanted: Container): boolean {
  const found = spec?.containers?.[0] as Container | undefined;
  const line = (one?: Container) => [...one?.command ?? [], ...one?.args ?? []];
  return found?.image === wanted.image && sameValue(line(found), line(wanted));
}
