/** Refuses kubelet reservations and limits that leave too little for the node's pods. */
import { isDeepStrictEqual } from "node:util";
import { type PreflightResult, refusal, warning } from "$lib/config/mod.ts";
import {
  isOver,
  type KubeClient,
  type KubeNode,
  NOT_ENDED,
  POD_METADATA_FIELDS,
  TYPES,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { exemptNamespaces, SkippedObjects } from "$lib/workloads/mod.ts";
import { boundedText } from "../config/refusals.ts";
import {
  allocatable,
  requested,
  type Reservations,
  reservationsOf,
  type Resource,
  RESOURCES,
} from "../kubernetes/kubelet/allocatable.ts";
import { listPods } from "../kubernetes/node/node_pods.ts";
import type { Machine } from "../machine.ts";
import { fieldsOf } from "../trial/effects.ts";
import type { Request } from "../trial/request.ts";
import { checksWorkloads } from "../trial/user_pods.ts";
import { readAboutPods, SLOW_MS } from "./pod_needs.ts";

const CONTAINER_FIELDS = { restartPolicy: true, resources: { requests: true } } as const;
const POD_FIELDS = {
  metadata: POD_METADATA_FIELDS,
  spec: {
    containers: CONTAINER_FIELDS,
    initContainers: CONTAINER_FIELDS,
    resources: { requests: true },
    overhead: true,
  },
  status: { phase: true },
} as const;
const NODE_FIELDS = { status: { capacity: true } } as const;

const MIB = 2 ** 20;

/** Kubernetes counts CPUs in thousandths, so a smaller difference is a rounding error. */
const PRECISION = 0.0005;

/** A resource of which the pods request more than the new settings leave. */
interface Shortage {
  readonly resource: Resource;
  readonly requested: number;
  readonly allocatable: number;
}

/**
 * A kubelet that restarts kills the pods that no longer fit, and a rollback doesn't bring them
 * back. If Kubernetes doesn't respond, this only warns.
 */
export async function checkReservations(
  request: Request,
  machine: Machine,
): Promise<PreflightResult[]> {
  const { running, next } = request;
  if (!running || !checksWorkloads(next.config)) return [];
  const before = reservationsOf(running.config, machine.host.platform);
  const after = reservationsOf(next.config, machine.host.platform);
  if (isDeepStrictEqual(before, after)) return [];
  try {
    const shortages = await readAboutPods(
      machine,
      ({ kube, node }, signal) => findShortages(kube, node, { before, after }, signal),
    );
    return shortageResults(shortages, request);
  } catch (error) {
    return [warning(
      `cannot tell whether the pods fit into the kubelet's new limits: ${messageOf(error)}`,
    )];
  }
}

/**
 * Considers only the resources that shrink, so that a node that is overfull can be repaired in
 * steps. Pods that are exempt or cannot be read don't count.
 */
async function findShortages(
  kube: Pick<KubeClient, "list" | "find">,
  name: string,
  { before, after }: { readonly before: Reservations; readonly after: Reservations },
  signal: AbortSignal,
): Promise<Shortage[]> {
  const node = await kube.find<KubeNode>(TYPES.nodes, { name }, { signal, fields: NODE_FIELDS });
  const capacity = node?.status?.capacity ?? {};
  const shrinking = RESOURCES.filter((resource) =>
    allocatable(capacity, after, resource) < allocatable(capacity, before, resource)
  );
  if (shrinking.length === 0) return [];
  const pods = await listPods(kube, name, signal, {
    fields: POD_FIELDS,
    terms: NOT_ENDED,
    keep: (pod) => isOver(pod) ? undefined : pod,
    exempt: await exemptNamespaces(kube, { signal }),
    skipped: new SkippedObjects(),
    slowMs: SLOW_MS,
  });
  return shrinking.map((resource) => ({
    resource,
    requested: requested(pods, resource),
    allocatable: allocatable(capacity, after, resource),
  })).filter((one) => one.requested > one.allocatable + PRECISION);
}

/** The harm is certain only for an immediate change, because pods can move before a reboot. */
function shortageResults(
  shortages: readonly Shortage[],
  { plan, mode }: Pick<Request, "plan" | "mode">,
): PreflightResult[] {
  if (shortages.length === 0) return [];
  const fields = fieldsOf(plan).filter((field) => field.startsWith("machine.kubelet.extra"));
  const harm = `${fields.join(", ")}: the kubelet would evict running pods, because ` +
    shortages.map(shortageText).join(", and ");
  if (mode !== "immediate") return [warning(harm)];
  const message = `Cannot apply the configuration: ${harm}\nLeave more room for pods, or drain ` +
    "the node first. To skip this check, add --skip-workload-check.";
  return [refusal(boundedText(message), "skipWorkloadCheck", [harm])];
}

function shortageText({ resource, requested, allocatable }: Shortage): string {
  if (resource === "pods") return `the node has ${requested} pods but would allow ${allocatable}`;
  const format = (amount: number) =>
    resource === "cpu" ? `${Math.round(amount * 1_000)}m` : `${Math.round(amount / MIB)}Mi`;
  return `they request ${format(requested)} of ${resource} but ${format(allocatable)} would be ` +
    "allocatable";
}
