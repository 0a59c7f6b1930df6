/** Reduces a Deployment, StatefulSet or DaemonSet to what they have in common. */
import { createHash } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import {
  type Condition,
  IDENTITY_FIELDS,
  type LabelSelector,
  type MaybeTruncated,
  type Metadata,
  type OwnerReference,
  type PodSpec,
  PROBE_NAME,
  PROBE_NAMESPACE,
  probeSeconds,
  toUint32,
  TYPES,
} from "$lib/kube/mod.ts";
import { type Workload, WorkloadSchema } from "$proto/cluster/cluster_pb.ts";
import type { Scan } from "./scan.ts";

const KINDS = {
  Deployment: TYPES.deployments,
  StatefulSet: TYPES.statefulSets,
  DaemonSet: TYPES.daemonSets,
} as const;

export interface PodTemplate {
  readonly metadata?: { readonly labels?: Readonly<Record<string, string>> };
  readonly spec?: PodSpec;
}

/** The parts of the three kinds that are read here. */
export interface WorkloadObject extends MaybeTruncated {
  readonly kind: keyof typeof KINDS;
  readonly metadata: Metadata & { readonly namespace: string };
  readonly spec: {
    readonly replicas?: number;
    readonly ordinals?: { readonly start?: number };
    readonly selector?: LabelSelector;
    readonly template: PodTemplate;
    readonly volumeClaimTemplates?: readonly { readonly metadata: { readonly name: string } }[];
    readonly updateStrategy?: {
      readonly type?: string;
      readonly rollingUpdate?: { readonly partition?: number };
    };
  };
  readonly status?: {
    readonly replicas?: number;
    readonly readyReplicas?: number;
    readonly updatedReplicas?: number;
    readonly desiredNumberScheduled?: number;
    readonly currentNumberScheduled?: number;
    readonly updatedNumberScheduled?: number;
    readonly numberReady?: number;
    readonly conditions?: readonly Condition[];
  };
}

/** The annotations that count the templates of a Deployment and of a DaemonSet. */
const REVISIONS = ["deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"];

const FIELDS = {
  metadata: {
    ...IDENTITY_FIELDS,
    ownerReferences: true,
    annotations: Object.fromEntries(REVISIONS.map((name) => [name, true] as const)),
    managedFields: { subresource: true, time: true },
  },
  spec: {
    replicas: true,
    ordinals: true,
    selector: { matchLabels: true },
    // The revision and the dry run need all of the template.
    template: true,
    volumeClaimTemplates: { metadata: { name: true } },
    updateStrategy: true,
  },
  status: true,
} as const;

/** The field has 32 bits, and Kubernetes accepts larger products. */
const MAX_PROBE_SECONDS = 86_400;

/** Yields the workloads, except those that are being deleted and those that our probes create. */
export async function* eachWorkload(scan: Scan): AsyncGenerator<WorkloadObject, void> {
  for (const [kind, type] of Object.entries(KINDS)) {
    for await (const object of scan.each<WorkloadObject>(type, FIELDS)) {
      const { namespace, name, deletionTimestamp } = object.metadata;
      const isProbe = namespace === PROBE_NAMESPACE && name.startsWith(`${PROBE_NAME}-`);
      // The items of a list have no kind.
      if (!deletionTimestamp && !isProbe) yield { ...object, kind: kind as keyof typeof KINDS };
    }
  }
}

/** Whether `eachWorkload()` yields the objects of this kind. */
export function isWorkloadType({ apiVersion, kind }: OwnerReference): boolean {
  return apiVersion === "apps/v1" && Object.hasOwn(KINDS, kind);
}

export function hasUnavailableReplicas({ ready, wanted }: Workload): boolean {
  return ready < wanted;
}

/** A Deployment keeps its old pods while the new ones fail, so an update counts too. */
export function mayBeFailing(workload: Workload): boolean {
  return hasUnavailableReplicas(workload) || workload.updating;
}

/** Returns the whole seconds from a time in milliseconds until now. An invalid time gives 0. */
export function secondsSince(timeMs: number, nowMs: number): number {
  return toUint32((nowMs - timeMs) / 1_000);
}

/** Returns what the object alone says about a workload. */
export function summarize(object: WorkloadObject, nowMs: number): Workload {
  const { kind, metadata, spec, status = {} } = object;
  const isDaemonSet = kind === "DaemonSet";
  const identity = JSON.stringify([metadata.uid, spec.template]);
  return create(WorkloadSchema, {
    kind,
    namespace: metadata.namespace,
    name: metadata.name,
    revision: createHash("sha256").update(identity).digest("hex").slice(0, 10),
    wanted: (isDaemonSet ? status.desiredNumberScheduled : spec.replicas) ?? 0,
    ready: (isDaemonSet ? status.numberReady : status.readyReplicas) ?? 0,
    updating: isUpdating(object),
    canUndo: REVISIONS.some((name) => Number(metadata.annotations?.[name]) > 1),
    ageSeconds: secondsSince(Date.parse(metadata.creationTimestamp ?? ""), nowMs),
    // A truncated template may have lost its slowest probe.
    probeSeconds: object.isTruncated
      ? MAX_PROBE_SECONDS
      : Math.min(probeSeconds(spec.template.spec), MAX_PROBE_SECONDS),
  });
}

/** The reasons of the condition `Progressing` of a Deployment that is not being rolled out. */
const AT_REST = ["NewReplicaSetAvailable", "DeploymentPaused"];

function isUpdating({ kind, spec, status = {} }: WorkloadObject): boolean {
  if (kind === "Deployment") {
    const reason = status.conditions?.find(({ type }) => type === "Progressing")?.reason;
    return reason !== undefined && !AT_REST.includes(reason);
  }
  if (spec.updateStrategy?.type === "OnDelete") return false;
  if (kind === "DaemonSet") {
    return (status.updatedNumberScheduled ?? 0) < (status.currentNumberScheduled ?? 0);
  }
  const partition = spec.updateStrategy?.rollingUpdate?.partition ?? 0;
  return (status.updatedReplicas ?? 0) < (status.replicas ?? 0) - partition;
}
