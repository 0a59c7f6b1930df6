/** Reads what the pods of this node need, and objects to a change that takes it away. */
import {
  isControlPlane,
  type MachineConfig,
  type PreflightResult,
  refusal,
  warning,
} from "$lib/config/mod.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import {
  isOver,
  type KubeClient,
  KubeError,
  NOT_ENDED,
  type Pod,
  POD_METADATA_FIELDS,
  TYPES,
} from "$lib/kube/mod.ts";
import { limitItems, messageOf } from "$lib/text/mod.ts";
import { exemptHint, exemptNamespaces, SkippedObjects, skippedText } from "$lib/workloads/mod.ts";
import type { SkippedObject } from "$proto/cluster/cluster_pb.ts";
import { boundedText } from "../config/refusals.ts";
import { isStatic, readySandboxes } from "../containers/stop_pods.ts";
import { type KubeMachine, type OwnKube, ownKube } from "../kubernetes/node/node.ts";
import { listPods } from "../kubernetes/node/node_pods.ts";
import { MIRROR } from "../kubernetes/node/pod_specs.ts";
import type { Request } from "../trial/request.ts";
import { checksWorkloads } from "../trial/user_pods.ts";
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

const READ_MS = 10_000;
/** An API server that is down gets less time, because the change may be the repair. */
const CONTACT_MS = 5_000;
const MAX_NAMED = 5;
/** Each claim needs two requests, so a namespace gets only this many. */
const MAX_CLAIMS = 250;

/** How long one large namespace may take, out of `READ_MS`. */
export const SLOW_MS = 3_000;

const SECCOMP_FIELDS = { seccompProfile: { localhostProfile: true } } as const;
const CONTAINER_FIELDS = {
  volumeMounts: { name: true, subPath: true, subPathExpr: true },
  securityContext: SECCOMP_FIELDS,
} as const;
const POD_FIELDS = {
  metadata: POD_METADATA_FIELDS,
  spec: {
    runtimeClassName: true,
    securityContext: { ...SECCOMP_FIELDS, sysctls: { name: true } },
    volumes: { name: true, hostPath: true, persistentVolumeClaim: { claimName: true } },
    containers: CONTAINER_FIELDS,
    initContainers: CONTAINER_FIELDS,
  },
  status: { phase: true },
} as const;

type Reader = Pick<KubeClient, "list" | "find">;

type PodMachine = KubeMachine & {
  readonly containers: { readonly cri: Pick<Cri, "listPodSandbox"> };
};

/** Asks Kubernetes only if the change takes something away. Without an answer, it only warns. */
export async function checkPodNeeds(
  { running, next: { config: next } }: Request,
  machine: PodMachine,
): Promise<PreflightResult[]> {
  const removals = running && findRemovals(running.config, next);
  if (!removals || !checksWorkloads(next)) return [];
  try {
    const skipped = new SkippedObjects();
    const pods = await readAboutPods(
      machine,
      ({ kube, node }, signal) => readNeeds(kube, node, removals, signal, skipped),
    );
    return impactOn([...pods, ...staticNeeds(next)], removals, skipped.list());
  } catch (error) {
    return [warning(
      `cannot tell whether pods depend on anything that this change removes: ${messageOf(error)}`,
    )];
  }
}

/**
 * Calls `read` once the API server has responded. Returns nothing if only static pods run.
 *
 * @throws {Error} if the API server doesn't respond in time
 */
export async function readAboutPods<T>(
  machine: PodMachine,
  read: (own: OwnKube, signal: AbortSignal) => Promise<T[]>,
): Promise<T[]> {
  const signal = AbortSignal.timeout(READ_MS);
  // A node that has not joined a cluster yet runs only static pods, and has no API server to ask.
  const sandboxes = await readySandboxes(machine.containers.cri, signal).catch(() => []);
  if (sandboxes.every(isStatic)) return [];
  using own = await ownKube(machine);
  await own.kube.version({ signal, timeoutMs: CONTACT_MS });
  return await read(own, signal);
}

/** @param skipped the pods that could not be checked, which only cause a warning */
export function impactOn(
  pods: readonly PodNeeds[],
  removals: Removals,
  skipped: readonly SkippedObject[] = [],
): PreflightResult[] {
  const conflicts = pods.flatMap((pod) => findConflict(removals, pod) ?? []);
  const certain = conflicts.filter(({ isCertain }) => isCertain);
  const lines = (some: readonly Conflict[]) =>
    limitItems(some.map(({ pod, text }) => `${pod.name} ${text}`), MAX_NAMED);
  const unchecked = skipped.map((one) => `not fully checked: ${skippedText(one)}`);
  const uncertain = lines(conflicts.filter(({ isCertain }) => !isCertain));
  const warnings = [...uncertain, ...limitItems(unchecked, MAX_NAMED)].map(warning);
  const harms = lines(certain);
  if (harms.length === 0) return warnings;
  const namespace = certain[0]?.pod.namespace;
  const exemption = namespace === undefined ? "" : `; ${exemptHint(namespace)}`;
  const hint = `If that is intended, add --skip-workload-check${exemption}.`;
  const message = boundedText(`Cannot apply the configuration: ${[...harms, hint].join("\n")}`);
  return [refusal(message, "skipWorkloadCheck", harms), ...warnings];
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
  skipped: SkippedObjects = new SkippedObjects(),
): Promise<PodNeeds[]> {
  const pods = await listPods(kube, node, signal, {
    fields: POD_FIELDS,
    terms: NOT_ENDED,
    keep: (pod) => isOver(pod) || pod.metadata.annotations?.[MIRROR] ? undefined : pod,
    exempt: await exemptNamespaces(kube, { signal }),
    skipped,
    slowMs: SLOW_MS,
  });
  const losesMounts = removals.volumes.length + removals.kubeletMounts.length > 0;
  const claims = losesMounts
    ? await readClaims(kube, pods, signal, skipped)
    : new Map<string, UsedPath>();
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
  skipped: SkippedObjects,
): Promise<Map<string, UsedPath>> {
  const paths = new Map<string, UsedPath>();
  const byNamespace = Map.groupBy(pods, ({ metadata }) => metadata.namespace ?? "");
  await Promise.all([...byNamespace].map(async ([namespace, group]) => {
    const names = group.flatMap(({ spec }) => spec?.volumes ?? [])
      .flatMap(({ persistentVolumeClaim }) => persistentVolumeClaim?.claimName ?? []);
    const distinct = [...new Set(names)];
    const skip = (reason: string) =>
      skipped.addIncomplete(namespace, `PersistentVolumeClaims in ${namespace}`, reason);
    if (distinct.length > MAX_CLAIMS) skip(`pods on this node use more than ${MAX_CLAIMS} claims`);
    for (const name of distinct.slice(0, MAX_CLAIMS)) {
      const path = await readClaim(kube, { namespace, name }, signal).catch((error) => {
        // A pod can name a claim that the node may not read, and that its kubelet can't use either.
        if (!(error instanceof KubeError) || error.status >= 500) skip(messageOf(error));
      });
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
  const call = { signal, fields: { spec: { volumeName: true } } } as const;
  const claim = await kube
    .find<{ spec?: { volumeName?: string } }>(TYPES.persistentVolumeClaims, place, call);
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
    name: `static pod ${metadata?.name}`,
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
    name: `static pod ${name}`,
    paths: (program?.extraVolumes ?? []).map(({ hostPath }) => ({ path: hostPath })),
  }));
  return [...own, ...ofControlPlane];
}
