/**
 * Computes what other labels and taints of nodes would do to pods. It follows the rules in
 * https://kubernetes.io/docs/concepts/scheduling-eviction/. It ignores resources, and the affinity
 * between the pods of different workloads.
 */
import { create } from "@bufbuild/protobuf";
import {
  eachObject,
  isOver,
  type KubeCall,
  type KubeClient,
  type KubeNode,
  ownerOf,
  type Pod,
  type PodSpec,
  type Requirement,
  selects,
  type Taint,
  TYPES,
} from "$lib/kube/mod.ts";
import {
  type NodeEdit,
  type PlacementEffect,
  PlacementEffectSchema,
} from "$proto/cluster/cluster_pb.ts";
import { eachOutside, exemptNamespaces } from "./exempt.ts";
import { interleave } from "./skipped.ts";
import { eachWorkload, type PodTemplate, summarize, workloadId } from "./workload.ts";

/** The properties of a node that decide whether a pod may run on it. */
export interface Place {
  readonly name: string;
  readonly labels: Readonly<Record<string, string>>;
  readonly taints: readonly Taint[];
}

/** Kubernetes sets these taints while a node is cordoned, down or short of a resource. */
const TEMPORARY = "node.kubernetes.io/";
/** So many workloads fit into the answer. */
const MAX_EFFECTS = 2_000;

/**
 * Returns the workloads whose pods the edits would evict, or would leave without any node.
 * It ignores exempt namespaces.
 */
export async function predictPlacement(
  kube: Pick<KubeClient, "list">,
  edits: readonly NodeEdit[],
  call: KubeCall,
): Promise<PlacementEffect[]> {
  const exempt = await exemptNamespaces(kube, call);
  const before: Place[] = [];
  for await (const { metadata, spec } of eachObject<KubeNode>(kube, TYPES.nodes, {}, call)) {
    const taints = (spec?.taints ?? []).filter(({ key }) => !key.startsWith(TEMPORARY));
    before.push({ name: metadata.name, labels: metadata.labels ?? {}, taints });
  }
  const after = before.map((place) => edited(place, edits.find(({ node }) => node === place.name)));
  const effects = new Map<string, PlacementEffect>();
  const effectOn = (workload: string) => {
    const effect = effects.get(workload) ?? create(PlacementEffectSchema, { workload });
    effects.set(workload, effect);
    return effect;
  };
  // The controller of a DaemonSet also deletes a pod whose node no longer has the right labels.
  const deselected = new Map<string, readonly string[]>();
  for await (const object of eachWorkload(kube, exempt, call)) {
    const workload = summarize(object, 0);
    const spec = object.spec.template.spec ?? {};
    if (workload.kind === "DaemonSet") {
      const lost = before.filter((place, at) => matches(place, spec) && !matches(after[at]!, spec));
      deselected.set(workloadId(workload), lost.map(({ name }) => name));
    }
    const room = (places: readonly Place[]) => roomFor(object.spec.template, places);
    const isStranded = room(after) < Math.min(workload.wanted, room(before));
    if (isStranded) effectOn(workloadId(workload)).stranded = true;
  }
  for await (const pod of eachOutside<Pod>(exempt, kube, TYPES.pods, call)) {
    const owner = ownerOf(pod);
    const at = before.findIndex(({ name }) => name === pod.spec?.nodeName);
    if (at < 0 || isOver(pod) || owner.startsWith("Node ")) continue;
    const { name } = before[at]!;
    const stays = (place: Place) => tolerates(pod.spec!, place, ["NoExecute"]);
    const isEvicted = !stays(after[at]!) || deselected.get(owner)?.includes(name);
    if (stays(before[at]!) && isEvicted) effectOn(owner).evictedFrom.push(name);
  }
  const namespaceOf = ({ workload }: PlacementEffect) => workload.split(/[ /]/)[1] ?? "";
  return interleave([...effects.values()], namespaceOf).slice(0, MAX_EFFECTS);
}

/** Returns a node after an edit. */
export function edited(place: Place, edit: Pick<NodeEdit, "labels" | "taints"> | undefined): Place {
  const labels = { ...place.labels };
  let { taints } = place;
  for (const text of edit?.labels ?? []) {
    const [key = "", value] = text.split(/=(.*)/);
    if (value === undefined) delete labels[key];
    else labels[key] = value;
  }
  for (const text of edit?.taints ?? []) {
    const [key = "", rest] = text.split(/=(.*)/);
    const [value, effect = ""] = rest?.split(":") ?? [];
    taints = taints.filter((one) => one.key !== key);
    if (rest !== undefined) taints = [...taints, { key, value, effect }];
  }
  return { name: place.name, labels, taints };
}

/** Returns how many pods of a workload fit on these nodes, if its pods have to avoid each other. */
export function roomFor({ metadata, spec = {} }: PodTemplate, places: readonly Place[]): number {
  const usable = places.filter((place) => admits(place, spec));
  if (usable.length === 0) return 0;
  const rules = spec.affinity?.podAntiAffinity?.requiredDuringSchedulingIgnoredDuringExecution ??
    [];
  const limits = rules
    .filter(({ labelSelector }) => labelSelector && selects(labelSelector, metadata?.labels))
    .map(({ topologyKey }) => new Set(usable.map(({ labels }) => labels[topologyKey])))
    // A node without the label is in no zone, so the rule does not limit the pods on it.
    .map((zones) => zones.has(undefined) ? Infinity : zones.size);
  return Math.min(...limits);
}

/** Whether a new pod may run on a node. */
export function admits(place: Place, spec: PodSpec): boolean {
  // A pod that names its node does not pass the scheduler, which alone respects NoSchedule.
  if (spec.nodeName) {
    return spec.nodeName === place.name && matches(place, spec) &&
      tolerates(spec, place, ["NoExecute"]);
  }
  return matches(place, spec) && tolerates(spec, place, ["NoSchedule", "NoExecute"]);
}

function tolerates({ tolerations = [] }: PodSpec, place: Place, effects: string[]): boolean {
  return place.taints.filter(({ effect }) => effects.includes(effect)).every((taint) =>
    tolerations.some(({ key, operator, value = "", effect }) => {
      const hasValue = operator === "Exists" || value === (taint.value ?? "");
      return (!effect || effect === taint.effect) && (!key || key === taint.key) && hasValue;
    })
  );
}

/** Whether a node meets the node selector and the required node affinity of a pod. */
function matches({ name, labels }: Place, { nodeSelector = {}, affinity }: PodSpec): boolean {
  if (Object.entries(nodeSelector).some(([key, value]) => labels[key] !== value)) return false;
  const required = affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution;
  return required?.nodeSelectorTerms.some(({ matchExpressions = [], matchFields = [] }) =>
    matchExpressions.every((one) => meets(labels[one.key], one)) &&
    matchFields.every((one) => meets(name, one))
  ) ?? true;
}

function meets(value: string | undefined, { operator, values = [] }: Requirement): boolean {
  if (value === undefined) return operator === "NotIn" || operator === "DoesNotExist";
  const results: Readonly<Record<string, boolean>> = {
    In: values.includes(value),
    NotIn: !values.includes(value),
    Exists: true,
    Gt: Number(value) > Number(values[0]),
    Lt: Number(value) < Number(values[0]),
  };
  return results[operator] ?? false;
}
