/** Decides what happens to the objects of the manifests that a run takes back, and does it. */
import { retry } from "$lib/clock/mod.ts";
import { KUBERNETES_VERSION, programOptions } from "$lib/config/mod.ts";
import {
  FIELD_MANAGER,
  type KubeCall,
  type KubeClient,
  type KubeObject,
  type Metadata,
  type ResourceType,
} from "$lib/kube/mod.ts";
import { printable, shellWord } from "$lib/text/mod.ts";
import { POLL_MS } from "./state.ts";

/** An object in the cluster that only the manifests of this run have. */
export interface AddedObject {
  readonly type: ResourceType;
  readonly kind: string;
  readonly place: { readonly name: string; readonly namespace?: string };
  /**
   * `delete`: the run has created it. `name`: the same, but it may hold data. `release`: another
   * client has created it, and the run has added fields. `report`: it is older than the run, which
   * may have replaced its values.
   */
  readonly action: "delete" | "name" | "release" | "report";
}

interface StoredObject {
  readonly metadata: Metadata;
  readonly spec?: { readonly persistentVolumeClaimRetentionPolicy?: { whenDeleted?: string } };
}

/** The built-in kinds that a run never deletes, in the order in which the user can delete them. */
const KEPT_KINDS = [
  "PersistentVolumeClaim",
  "PersistentVolume",
  "Node",
  "CustomResourceDefinition",
  "Namespace",
];
/** These objects can refuse the deletion of others, so they go first. */
const ADMISSION_GROUP = "admissionregistration.k8s.io";
/** Kubernetes rounds its times down to seconds. */
const SECOND_MS = 1_000;
/** An API server needs a moment to forget a webhook. */
const ATTEMPTS = 5;

function groupOf(apiVersion: string): string {
  return apiVersion.includes("/") ? apiVersion.split("/")[0]! : "";
}

/** Identifies an object of a manifest, whichever version of its API that uses. */
export function objectKey({ apiVersion, kind, metadata }: KubeObject): string {
  return JSON.stringify([
    groupOf(apiVersion),
    kind,
    metadata.namespace || "default",
    metadata.name,
  ]);
}

/**
 * Looks up the objects of manifests, and leaves out those that the run has not touched.
 *
 * @param startMs when the first control plane got the manifests, by its own clock
 * @returns the objects in the order for their deletion
 */
export async function findAdded(
  kube: Pick<KubeClient, "typeOf" | "find">,
  objects: readonly KubeObject[],
  startMs: number,
  call: KubeCall,
): Promise<AddedObject[]> {
  const { apiVersions } = programOptions("kube-apiserver", KUBERNETES_VERSION);
  const builtIn = new Set(["", ...[...apiVersions].map(groupOf)]);
  const added: AddedObject[] = [];
  for (const { apiVersion, kind, metadata } of objects.toReversed()) {
    const group = groupOf(apiVersion);
    // Nodes apply an object with a removed beta version in the current one.
    const type = await kube.typeOf(apiVersion, kind, call) ??
      (group === "" ? undefined : await kube.typeOf(`${group}/v1`, kind, call));
    if (!type) continue;
    const { name } = metadata;
    const place = type.namespaced ? { name, namespace: metadata.namespace || "default" } : { name };
    const stored = await kube.find<StoredObject>(type, place, call);
    if (!stored) continue;
    const deletesClaims =
      stored.spec?.persistentVolumeClaimRetentionPolicy?.whenDeleted === "Delete";
    const mayHoldData = !builtIn.has(group) || KEPT_KINDS.includes(kind) || deletesClaims;
    const action = actionFor(stored.metadata, startMs, mayHoldData);
    if (action) added.push({ type, kind, place, action });
  }
  return added.sort((a, b) => deletionRank(a) - deletionRank(b));
}

function deletionRank({ type, kind }: AddedObject): number {
  return groupOf(type.apiVersion) === ADMISSION_GROUP ? -2 : KEPT_KINDS.indexOf(kind);
}

/** Returns undefined if no node has written the object since `startMs`. */
export function actionFor(
  { creationTimestamp = "", managedFields = [] }: Omit<Metadata, "name">,
  startMs: number,
  mayHoldData: boolean,
): AddedObject["action"] | undefined {
  const isInRun = (timeMs: number) => timeMs > startMs - SECOND_MS;
  const writers = managedFields.filter(({ subresource }) => !subresource);
  const createdMs = Date.parse(creationTimestamp);
  // An object with nothing but a name, such as most namespaces, has no manager.
  const applied = writers.find(({ manager }) => manager === FIELD_MANAGER);
  const appliedMs = applied ? Date.parse(applied.time ?? "") : createdMs;
  if (!isInRun(appliedMs)) return undefined;
  const hasOtherCreator = writers.some(({ manager, time = "" }) => {
    const writtenMs = Date.parse(time);
    return manager !== FIELD_MANAGER && writtenMs < appliedMs && writtenMs <= createdMs + SECOND_MS;
  });
  if (hasOtherCreator) return "release";
  if (!isInRun(createdMs)) return "report";
  return mayHoldData ? "name" : "delete";
}

/** Deletes an object, or removes the fields that only a manifest has set in it. */
export async function removeAdded(
  kube: Pick<KubeClient, "apply" | "delete">,
  { type, kind, place, action }: AddedObject,
  call: KubeCall,
): Promise<void> {
  const empty = { apiVersion: type.apiVersion, kind, metadata: place };
  const remove = action === "release"
    ? () => kube.apply(empty, { ...call, manager: FIELD_MANAGER })
    // By default, the pods of a Job would stay.
    : () => kube.delete(type, place, { ...call, propagationPolicy: "Background" });
  await retry<unknown>(remove, { times: ATTEMPTS, pauseMs: POLL_MS, signal: call.signal });
}

/** Returns a name such as `ResourceQuota shop/compute`. */
export function addedName({ kind, place: { namespace, name } }: AddedObject): string {
  return printable(`${kind} ${namespace ? `${namespace}/` : ""}${name}`);
}

export function deleteCommand({ type, place: { namespace, name } }: AddedObject): string {
  const group = groupOf(type.apiVersion);
  const object = `${type.plural}${group && `.${group}`}/${name}`;
  const scope = namespace ? ["-n", namespace] : [];
  return ["kubectl", ...scope, "delete", "--ignore-not-found", object].map(shellWord).join(" ");
}
