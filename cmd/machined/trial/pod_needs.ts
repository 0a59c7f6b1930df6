/** Reads what the pods of this node need, and objects to a change that takes it away. */
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import { isOver, type KubeClient, type Pod, TYPES } from "$lib/kube/mod.ts";
import { limitItems, messageOf } from "$lib/text/mod.ts";
import { exemptHint, exemptNamespaces } from "$lib/workloads/mod.ts";
import { isStatic, readySandboxes } from "../containers/stop_pods.ts";
import { type KubeMachine, ownKube } from "../kubernetes/node/node.ts";
import { listPods, MIRROR } from "../kubernetes/node/pod_specs.ts";
import {
  type Conflict,
  findConflict,
  findRemovals,
  hostPathOf,
  type PodNeeds,
  type Removals,
  type UsedPath,
  usedPaths,
} from "./removals.ts";
import { checksWorkloads } from "./user_pods.ts";

/** The effect of a change on the next start of the pods of a node. */
export interface PodImpact {
  /** One line for each pod that would lack something. */
  readonly harms: readonly string[];
  /** How to make the change in spite of the harms. */
  readonly hint: string;
  readonly warnings: readonly string[];
}

const NO_IMPACT: PodImpact = { harms: [], hint: "", warnings: [] };

const READ_MS = 10_000;
const MAX_NAMED = 5;
/** Each claim needs two requests, so a namespace gets only this many. */
const MAX_CLAIMS = 50;

type Reader = Pick<KubeClient, "list" | "find">;

type PodMachine = KubeMachine & {
  readonly containers: { readonly cri: Pick<Cri, "listPodSandbox"> };
};

/** Asks Kubernetes only if the change takes something away. Without an answer, it only warns. */
export async function podImpact(
  machine: PodMachine,
  running: MachineConfig,
  next: MachineConfig,
): Promise<PodImpact> {
  const removals = findRemovals(running, next);
  if (!removals || !checksWorkloads(next)) return NO_IMPACT;
  try {
    return impactOn([...await ownNeeds(machine, removals), ...staticNeeds(next)], removals);
  } catch (error) {
    const warning = `cannot tell whether pods use what this change removes: ${messageOf(error)}`;
    return { ...NO_IMPACT, warnings: [warning] };
  }
}

async function ownNeeds(machine: PodMachine, removals: Removals): Promise<PodNeeds[]> {
  const signal = AbortSignal.timeout(READ_MS);
  // A node that has not joined a cluster yet runs only static pods, and has no API server to ask.
  const sandboxes = await readySandboxes(machine.containers.cri, signal).catch(() => []);
  if (sandboxes.every(isStatic)) return [];
  using own = await ownKube(machine);
  return await readNeeds(own.kube, own.node, removals, signal);
}

export function impactOn(pods: readonly PodNeeds[], removals: Removals): PodImpact {
  const conflicts = pods.flatMap((pod) => findConflict(removals, pod) ?? []);
  const certain = conflicts.filter(({ isCertain }) => isCertain);
  const lines = (some: readonly Conflict[]) =>
    limitItems(some.map(({ pod, text }) => `${pod.name} ${text}`), MAX_NAMED);
  const namespace = certain[0]?.pod.namespace;
  const exemption = namespace === undefined ? "" : `; ${exemptHint(namespace)}`;
  return {
    harms: lines(certain),
    hint: `If that is intended, add --skip-workload-check${exemption}.`,
    warnings: lines(conflicts.filter(({ isCertain }) => !isCertain)),
  };
}

/**
 * Returns the needs of the pods of a node, except those of exempt namespaces. It leaves out static
 * pods, because the same change can remove them.
 */
export async function readNeeds(
  kube: Reader,
  node: string,
  removals: Removals,
  signal: AbortSignal,
): Promise<PodNeeds[]> {
  const exempt = await exemptNamespaces(kube, { signal });
  const listed = await listPods(kube, node, signal, exempt) as readonly Pod[];
  const pods = listed.filter((pod) => !isOver(pod) && !pod.metadata.annotations?.[MIRROR]);
  const losesMounts = removals.volumes.length + removals.kubeletMounts.length > 0;
  const claims = losesMounts ? await readClaims(kube, pods, signal) : new Map<string, UsedPath>();
  const handlers = removals.runtimes.length > 0 ? await readHandlers(kube, signal) : undefined;
  return pods.map(({ metadata: { namespace, name }, spec = {} }) => ({
    name: `pod ${namespace}/${name}`,
    namespace,
    paths: usedPaths(spec, (claim) => claims.get(`${namespace}/${claim}`)),
    sysctls: (spec.securityContext?.sysctls ?? []).map((sysctl) => sysctl.name),
    runtime: handlers?.get(spec.runtimeClassName ?? ""),
  }));
}

/** Returns the runtime handlers by the names of their RuntimeClasses. */
async function readHandlers(kube: Reader, signal: AbortSignal): Promise<Map<string, string>> {
  const { items } = await kube
    .list<{ metadata: { name: string }; handler: string }>(TYPES.runtimeClasses, {}, { signal });
  return new Map(items.map(({ metadata, handler }) => [metadata.name, handler]));
}

interface PersistentVolume {
  readonly spec?: {
    readonly local?: { readonly path: string };
    readonly hostPath?: { readonly path: string; readonly type?: string };
  };
}

/** Returns the paths of the claims whose volumes are on the node, by `namespace/name`. */
async function readClaims(
  kube: Reader,
  pods: readonly Pod[],
  signal: AbortSignal,
): Promise<Map<string, UsedPath>> {
  const paths = new Map<string, UsedPath>();
  const byNamespace = Map.groupBy(pods, ({ metadata }) => metadata.namespace ?? "");
  await Promise.all([...byNamespace].map(async ([namespace, group]) => {
    const names = group.flatMap(({ spec }) => spec?.volumes ?? [])
      .flatMap(({ persistentVolumeClaim }) => persistentVolumeClaim?.claimName ?? []);
    for (const name of [...new Set(names)].slice(0, MAX_CLAIMS)) {
      // A pod can name a claim that the node may not read. That must not hide the other pods.
      const path = await readClaim(kube, { namespace, name }, signal).catch(() => undefined);
      if (path) paths.set(`${namespace}/${name}`, path);
    }
  }));
  return paths;
}

async function readClaim(
  kube: Reader,
  place: { readonly namespace: string; readonly name: string },
  signal: AbortSignal,
): Promise<UsedPath | undefined> {
  const claim = await kube
    .find<{ spec?: { volumeName?: string } }>(TYPES.persistentVolumeClaims, place, { signal });
  const name = claim?.spec?.volumeName;
  if (!name) return undefined;
  const volume = await kube.find<PersistentVolume>(TYPES.persistentVolumes, { name }, { signal });
  const local = volume?.spec?.local;
  return local ? { path: local.path, kubelet: "mounts" } : hostPathOf(volume?.spec?.hostPath);
}

/** Returns the needs of the static pods that a configuration has. */
export function staticNeeds(config: MachineConfig): PodNeeds[] {
  const pods = (config.machine.pods ?? []).map((json): Partial<Pod> => JSON.parse(json));
  const own = pods.map(({ metadata, spec = {} }) => ({
    name: `the static pod ${metadata?.name}`,
    paths: usedPaths(spec),
    sysctls: (spec.securityContext?.sysctls ?? []).map((sysctl) => sysctl.name),
  }));
  if (!isControlPlane(config)) return own;
  const { apiServer, controllerManager, scheduler } = config.cluster;
  const programs = {
    "kube-apiserver": apiServer,
    "kube-controller-manager": controllerManager,
    "kube-scheduler": scheduler,
  };
  const ofControlPlane = Object.entries(programs).map(([name, program]) => ({
    name: `the static pod ${name}`,
    paths: (program?.extraVolumes ?? []).map(({ hostPath }) => ({ path: hostPath })),
  }));
  return [...own, ...ofControlPlane];
}
