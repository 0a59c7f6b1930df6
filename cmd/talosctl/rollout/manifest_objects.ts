/** Compares the manifests' objects with their copies from before a rollout. */
import { retry } from "$lib/clock/mod.ts";
import { KUBERNETES_VERSION, programOptions } from "$lib/config/mod.ts";
import { sameValue } from "$lib/cosi/mod.ts";
import {
  hasReason,
  isCreatedFromManifest,
  type KubeCall,
  type KubeClient,
  KubeError,
  type KubeObject,
  REVISION_ANNOTATIONS,
  withoutField,
} from "$lib/kube/mod.ts";
import { printable, shellWord } from "$lib/text/mod.ts";
import { Dependents } from "./manifest_dependents.ts";
import {
  groupOf,
  locateObject,
  type ManifestSnapshot,
  type ObjectCopy,
  type ObjectRef,
} from "./manifest_snapshot.ts";
import { type FieldChange, fieldChanges, removalPatch } from "./object_fields.ts";
import { POLL_MS } from "./state.ts";

/**
 * - `unchanged`: it's older than the rollout, and equals its copy.
 * - `changed`: it's older, and differs from its copy.
 * - `deleted`: it existed before the rollout, and is gone.
 * - `created`: a node created it during the rollout. An undo deletes only these.
 * - `data`: like `created`, but its kind may hold data.
 * - `owner`: like `created`, but deleting it would also delete older objects or volumes.
 * - `foreign`: it's new, but nothing shows that a node created it.
 * - `unknown`: it can't be read, or it has no copy.
 */
export type ObjectState =
  | "unchanged"
  | "changed"
  | "deleted"
  | "created"
  | "data"
  | "owner"
  | "foreign"
  | "unknown";

export interface CheckedObject {
  /** The object as the manifest has it. */
  readonly manifest: KubeObject;
  readonly state: ObjectState;
  /** Undefined if it doesn't exist or can't be read. */
  readonly found?: ObjectRef & { readonly object: KubeObject };
  /** How it differs from its copy. */
  readonly changes?: readonly FieldChange[];
}

type Api = Pick<KubeClient, "typeOf" | "find" | "listMetadata">;

/** The built-in kinds that an undo never deletes, in the order for deleting them by hand. */
const KEPT_KINDS = [
  "PersistentVolumeClaim",
  "PersistentVolume",
  "Node",
  "CustomResourceDefinition",
  "Namespace",
];
/** These objects can refuse the deletion of others, so they go first. */
const ADMISSION_GROUP = "admissionregistration.k8s.io";
/** An API server needs a moment to forget a webhook. */
const ATTEMPTS = 5;

/** The fields that a comparison ignores. List items have no `apiVersion` or `kind`. */
const MAINTAINED_FIELDS = [
  ".apiVersion",
  ".kind",
  ".status",
  ...["uid", "creationTimestamp", "resourceVersion", "generation", "managedFields"]
    .map((name) => `.metadata.${name}`),
  ...REVISION_ANNOTATIONS.map((name) => `.metadata.annotations.${name}`),
];

/**
 * Looks up the objects of manifests. Leaves out those that neither exist now nor existed before.
 *
 * @param snapshot undefined if Kubernetes didn't respond before the rollout
 * @returns the objects in the order in which to delete them
 * @throws {Error} if the API server doesn't respond
 */
export async function checkObjects(
  kube: Api,
  objects: readonly KubeObject[],
  snapshot: Pick<ManifestSnapshot, "get"> | undefined,
  call: KubeCall,
): Promise<CheckedObject[]> {
  const checked: CheckedObject[] = [];
  for (const manifest of objects.toReversed()) {
    const copy = snapshot?.get(manifest);
    try {
      const ref = copy ?? await locateObject(kube, manifest, call);
      const object = ref && await kube.find(ref.type, ref.place, { ...call, isWhole: true });
      if (object) {
        const found = { ...ref, object };
        const changes = copy?.object ? fieldChanges(content(copy.object), content(object)) : [];
        checked.push({ manifest, state: stateOf(object, copy), found, changes });
      } else if (copy?.object) checked.push({ manifest, state: "deleted" });
    } catch (error) {
      // One broken API, such as an APIService from the manifests, must not stop the whole undo.
      if (!(error instanceof KubeError)) throw error;
      checked.push({ manifest, state: "unknown" });
    }
  }
  checked.sort((a, b) => deletionRank(a.manifest) - deletionRank(b.manifest));
  return await markOwners(kube, checked, call);
}

function stateOf(object: KubeObject, copy: ObjectCopy | undefined): ObjectState {
  if (!copy) return "unknown";
  if (copy.object) {
    return sameValue(content(object), content(copy.object)) ? "unchanged" : "changed";
  }
  if (!isCreatedFromManifest(object)) return "foreign";
  return mayHoldData(object) ? "data" : "created";
}

function content(object: KubeObject): KubeObject {
  return MAINTAINED_FIELDS.reduce(withoutField, object);
}

function mayHoldData({ apiVersion, kind, spec }: KubeObject): boolean {
  const { apiVersions } = programOptions("kube-apiserver", KUBERNETES_VERSION);
  const builtInGroups = ["", ...[...apiVersions].map(groupOf)];
  const { persistentVolumeClaimRetentionPolicy: policy } = (spec ?? {}) as {
    readonly persistentVolumeClaimRetentionPolicy?: { readonly whenDeleted?: string };
  };
  const deletesClaims = policy?.whenDeleted === "Delete";
  return !builtInGroups.includes(groupOf(apiVersion)) || KEPT_KINDS.includes(kind) || deletesClaims;
}

/** A new workload adopts the pods that match its selector, and a pod can own a claim. */
async function markOwners(
  kube: Api,
  checked: readonly CheckedObject[],
  call: KubeCall,
): Promise<CheckedObject[]> {
  const isNew = ({ state }: CheckedObject) => state === "created" || state === "data";
  if (!checked.some(isNew)) return [...checked];
  const dependents = await Dependents.read(kube, call);
  for (const { found, state } of checked) {
    if (found) dependents.add(found.object.metadata, state !== "created");
  }
  return checked.map((one) => {
    const isOwner = isNew(one) && one.found && dependents.wouldLoseData(one.found.object.metadata);
    return isOwner ? { ...one, state: "owner" } : one;
  });
}

function deletionRank({ apiVersion, kind }: KubeObject): number {
  return groupOf(apiVersion) === ADMISSION_GROUP ? -2 : KEPT_KINDS.indexOf(kind);
}

/** Deletes an object, unless someone has replaced it since it was checked. */
export async function deleteChecked(
  kube: Pick<KubeClient, "delete">,
  { type, place, object }: NonNullable<CheckedObject["found"]>,
  call: KubeCall,
): Promise<void> {
  const uid = object.metadata["uid"] as string;
  // By default, the pods of a Job would stay.
  await retry(() => kube.delete(type, place, { ...call, uid, propagationPolicy: "Background" }), {
    isRetriable: (error) => !hasReason(error, "Conflict"),
    times: ATTEMPTS,
    pauseMs: POLL_MS,
    signal: call.signal,
  });
}

/** Returns a name such as `ResourceQuota shop/compute`. */
export function checkedName({ manifest, found }: CheckedObject): string {
  const { namespace, name } = found?.place ?? manifest.metadata;
  return printable(`${manifest.kind} ${namespace ? `${namespace}/` : ""}${name}`);
}

/** Returns the command that deletes an object, or undefined unless the rollout created it. */
export function deleteCommand({ state, found }: CheckedObject): string | undefined {
  if (!found || !["created", "data", "owner"].includes(state)) return undefined;
  const flags = ["--ignore-not-found", ...state === "owner" ? ["--cascade=orphan"] : []];
  return kubectlCommand(found, "delete", flags);
}

/** Returns the command that removes the fields that a manifest added to an older object, if any. */
export function removeFieldsCommand(
  { manifest, found, changes = [] }: CheckedObject,
): string | undefined {
  const patch = removalPatch(changes, manifest);
  if (!found || patch.length === 0) return undefined;
  return kubectlCommand(found, "patch", ["--type=json", "-p", JSON.stringify(patch)]);
}

function kubectlCommand(
  { type, place: { namespace, name } }: ObjectRef,
  verb: string,
  flags: readonly string[],
): string {
  const group = groupOf(type.apiVersion);
  const object = `${type.plural}${group && `.${group}`}/${name}`;
  const scope = namespace ? ["-n", namespace] : [];
  return ["kubectl", ...scope, verb, ...flags, object].map(shellWord).join(" ");
}
