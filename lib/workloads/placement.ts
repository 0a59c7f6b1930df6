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
  type NodeSelector,
  NOT_ENDED,
  ownerOf,
  type Pod,
  POD_METADATA_FIELDS,
  type PodSpec,
  type Requirement,
  selects,
  type Taint,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import {
  type NodeEdit,
  type PlacementEffect,
  PlacementEffectSchema,
} from "$proto/cluster/cluster_pb.ts";
import { exemptNamespaces } from "./exempt.ts";
import {
  type PinnedVolumes,
  readPinnedVolumes,
  replicaAffinities,
  sharedAffinities,
} from "./pinned_volumes.ts";
import { Scan } from "./scan.ts";
import { interleave } from "./skipped.ts";
import { eachWorkload, type PodTemplate, summarize, type WorkloadObject } from "./workload.ts";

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
const MAX_MEMORY = 16 * 1024 * 1024;

const NODE_FIELDS = { metadata: { name: true, labels: true }, spec: { taints: true } } as const;
const POD_FIELDS = {
  metadata: POD_METADATA_FIELDS,
  spec: { nodeName: true, tolerations: true },
  status: { phase: true },
} as const;

/**
 * Returns the workloads whose pods the edits would evict, or would leave without any node.
 * It ignores exempt namespaces. Each check that a limit has prevented adds an entry with `skipped`.
 */
export async function predictPlacement(
  kube: Pick<KubeClient, "list">,
  edits: readonly NodeEdit[],
  call: KubeCall,
): Promise<PlacementEffect[]> {
  const scan = new Scan(kube, call, { exempt: await exemptNamespaces(kube, call) });
  const before: Place[] = [];
  const nodes = eachObject<KubeNode>(kube, TYPES.nodes, {}, { ...call, fields: NODE_FIELDS });
  for await (const { metadata, spec } of nodes) {
    const taints = (spec?.taints ?? []).filter(({ key }) => !key.startsWith(TEMPORARY));
    before.push({ name: metadata.name, labels: metadata.labels ?? {}, taints });
  }
  const after = before.map((place) => edited(place, edits.find(({ node }) => node === place.name)));
  const { stranded, deselected } = await placeWorkloads(scan, before, after);
  const evictions = await findEvictions(scan, before, after, deselected);

  const effects = new Map<string, PlacementEffect>();
  const effectOn = (workload: string) => {
    const effect = effects.get(workload) ?? create(PlacementEffectSchema, { workload });
    effects.set(workload, effect);
    return effect;
  };
  for (const { id, partly } of stranded) Object.assign(effectOn(id), { stranded: true, partly });
  for (const { owner, node } of evictions) effectOn(owner).evictedFrom.push(node);
  const namespaceOf = ({ workload }: PlacementEffect) => workload.split(/[ /]/)[1] ?? "";
  const all = interleave([...effects.values()], namespaceOf);
  for (const effect of all.slice(MAX_EFFECTS)) {
    scan.skipped.addIncomplete(namespaceOf(effect), effect.workload, "too many affected workloads");
  }
  const unchecked = scan.skipped.list().map((skipped) =>
    create(PlacementEffectSchema, { skipped })
  );
  return [...all.slice(0, MAX_EFFECTS), ...unchecked];
}

/**
 * Returns the workloads that would have no room left, and the nodes that each DaemonSet would no
 * longer select. Its controller deletes the pods there.
 */
async function placeWorkloads(scan: Scan, before: readonly Place[], after: readonly Place[]) {
  const volumes = await readPinnedVolumes(scan);
  const stranded = scan.collector<{ id: string; partly: boolean }>("workloads", MAX_MEMORY);
  const deselected = scan.collector<[string, readonly string[]]>("DaemonSets", MAX_MEMORY);
  for await (const object of eachWorkload(scan)) {
    const workload = summarize(object, 0);
    const { namespace, wanted } = workload;
    const id = workloadId(workload);
    if (object.isTruncated) {
      if (wanted > 0) scan.skipped.addTruncated(namespace, id);
      continue;
    }
    const spec = object.spec.template.spec ?? {};
    if (workload.kind === "DaemonSet") {
      const lost = before.filter((place, at) => matches(place, spec) && !matches(after[at]!, spec));
      if (lost.length > 0) deselected.add(namespace, [id, lost.map(({ name }) => name)]);
    }
    const placed = placeablePods(object, wanted, volumes, after);
    if (placed < placeablePods(object, wanted, volumes, before)) {
      stranded.add(namespace, { id, partly: placed > 0 });
    }
  }
  return { stranded: stranded.items(), deselected: new Map(deselected.items()) };
}

/** Returns how many of a workload's pods have a node that admits them and has their volumes. */
function placeablePods(
  object: WorkloadObject,
  wanted: number,
  volumes: PinnedVolumes,
  places: readonly Place[],
): number {
  const { template } = object.spec;
  const canMount = (place: Place, affinities: readonly NodeSelector[]) =>
    affinities.every((affinity) => isSelected(place, affinity));
  const shared = sharedAffinities(object, volumes);
  const usable = places.filter((place) =>
    admits(place, template.spec ?? {}) && canMount(place, shared)
  );
  const cutOff = replicaAffinities(object, volumes)
    .filter((own) => !usable.some((place) => canMount(place, own)));
  return Math.min(wanted - cutOff.length, roomFor(template, usable));
}

/** Returns the owner and the node of each pod that would have to leave. */
async function findEvictions(
  scan: Scan,
  before: readonly Place[],
  after: readonly Place[],
  deselected: ReadonlyMap<string, readonly string[]>,
) {
  const evictions = scan.collector<{ owner: string; node: string }>("pods", MAX_MEMORY);
  for await (const pod of scan.each<Pod>(TYPES.pods, POD_FIELDS, NOT_ENDED)) {
    const { namespace = "", name } = pod.metadata;
    const owner = workloadId(ownerOf(pod));
    const at = before.findIndex(({ name }) => name === pod.spec?.nodeName);
    if (at < 0 || isOver(pod) || ownerOf(pod).kind === "Node") continue;
    if (pod.isTruncated) scan.skipped.addTruncated(namespace, `Pod ${namespace}/${name}`);
    const node = before[at]!.name;
    const stays = (place: Place) => tolerates(pod.spec!, place, ["NoExecute"]);
    const isEvicted = !stays(after[at]!) || deselected.get(owner)?.includes(node);
    if (stays(before[at]!) && isEvicted) evictions.add(namespace, { owner, node });
  }
  return evictions.items();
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
function matches(place: Place, { nodeSelector = {}, affinity }: PodSpec): boolean {
  if (Object.entries(nodeSelector).some(([key, value]) => place.labels[key] !== value)) {
    return false;
  }
  const required = affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution;
  return !required || isSelected(place, required);
}

/** Whether a node meets the required node affinity of a pod or a volume. */
export function isSelected(
  { name, labels }: Pick<Place, "name" | "labels">,
  { nodeSelectorTerms }: NodeSelector,
): boolean {
  return nodeSelectorTerms.some(({ matchExpressions = [], matchFields = [] }) =>
    matchExpressions.every((one) => meets(labels[one.key], one)) &&
    matchFields.every((one) => meets(name, one))
  );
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
