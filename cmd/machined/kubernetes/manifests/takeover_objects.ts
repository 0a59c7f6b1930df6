/** Moves one object from Talos' ownership to ours, and back. */
import {
  FIELD_MANAGER,
  fieldAt,
  INVENTORY_ANNOTATION,
  isTalosEntry,
  type KubeClient,
  type KubeObject,
  type ManagedFields,
  type Metadata,
  ownedValues,
  ownEntry,
  type ResourceType,
  splitFields,
} from "$lib/kube/mod.ts";
import type { AppliedRecords } from "./applied_records.ts";
import { findLive, recordName } from "./apply_objects.ts";

/** Owns the fields of Talos that a takeover keeps, so that our apply treats them like edits. */
const KEPT_MANAGER = "before-takeover";

/** Talos has one dual-stack DNS Service where we have two. Changing it would drop an address. */
const DUAL_STACK_FIELDS = [".spec.clusterIPs", ".spec.ipFamilies", ".spec.ipFamilyPolicy"];

const COREDNS = '.spec.template.spec.containers[name="coredns"]';
/** Every version of Talos sets these fields in CoreDNS, so only a user can have removed them. */
const ALWAYS_SET = [
  `${COREDNS}.resources.limits.memory`,
  `${COREDNS}.resources.requests.cpu`,
  `${COREDNS}.resources.requests.memory`,
  `${COREDNS}.livenessProbe`,
  ".spec.template.spec.affinity",
];

type Api = Pick<KubeClient, "create" | "delete" | "find" | "patch" | "typeOf">;

function entriesOf(object: KubeObject): readonly ManagedFields[] {
  return (object.metadata as Metadata).managedFields ?? [];
}

function union(a: object, b: object): object {
  const merged: Record<string, object> = { ...a };
  for (const [key, subtree] of Object.entries(b)) merged[key] = union(merged[key] ?? {}, subtree);
  return merged;
}

/**
 * Returns `managedFields` in which Talos' fields are ours. Our next apply then replaces or removes
 * them, and keeps those that other clients own.
 */
function transferredEntries(wanted: KubeObject, live: KubeObject): ManagedFields[] {
  const isReplaced = (entry: ManagedFields) =>
    isTalosEntry(entry) || entry === ownEntry(live) || entry.manager === KEPT_MANAGER;
  const others = entriesOf(live).filter((entry) => !isReplaced(entry));
  const replaced = entriesOf(live).filter(isReplaced);
  const edited = others.flatMap((entry) => [...ownedValues(live, entry).keys()]);
  const isDualStack = fieldAt(live, ".spec.ipFamilyPolicy") === "RequireDualStack";
  const text = JSON.stringify(live["spec"] ?? {});
  const isKept = (path: string) => {
    if (DUAL_STACK_FIELDS.includes(path)) return isDualStack;
    if (!path.endsWith("]") || fieldAt(wanted, path) !== undefined) return false;
    // A list item that we don't have stays if the user has edited it, or a flag refers to it.
    const variable = /\.env\[name="(\w+)"\]$/.exec(path)?.[1];
    const isUsed = variable !== undefined && text.includes(`$(${variable})`);
    return isUsed || edited.some((field) => field.startsWith(path));
  };
  const fields = replaced.map(({ fieldsV1 = {} }) => fieldsV1).reduce(union, {});
  const { picked, rest } = splitFields(fields, isKept);
  const entry = (manager: string, operation: string, fieldsV1: object) =>
    ({ ...replaced[0], manager, operation, fieldsV1 }) as ManagedFields;
  const kept = Object.keys(picked).length > 0 ? [entry(KEPT_MANAGER, "Update", picked)] : [];
  return [entry(FIELD_MANAGER, "Apply", rest), ...kept, ...others];
}

async function typeOf(api: Api, object: KubeObject, signal: AbortSignal): Promise<ResourceType> {
  const type = await api.typeOf(object.apiVersion, object.kind, { signal });
  if (!type) throw new Error(`The API server does not recognize kind ${object.kind}`);
  return type;
}

/** Makes us the owner of Talos' fields, without changing them. Throws `Conflict` after a race. */
export async function transferObject(
  api: Api,
  { wanted, live }: { readonly wanted: KubeObject; readonly live: KubeObject },
  records: AppliedRecords,
  signal: AbortSignal,
): Promise<void> {
  const managedFields = transferredEntries(wanted, live);
  const { uid = "", resourceVersion } = live.metadata as Metadata;
  // This record makes the apply treat these fields as deleted by the user.
  const deleted = ALWAYS_SET.filter((path) =>
    wanted.kind === "Deployment" && fieldAt(live, path) === undefined
  );
  await records.write(recordName(live), {
    uid,
    time: managedFields[0]?.time ?? "",
    manifest: records.digest(wanted),
    fields: Object.fromEntries(deleted.map((path) => [path, []])),
  });
  const annotations = { [INVENTORY_ANNOTATION]: null };
  const patch = { metadata: { resourceVersion, annotations, managedFields } };
  await api.patch(await typeOf(api, live, signal), live.metadata, patch, { signal });
}

/** The fields that an apply can change in the add-ons' kinds, as JSON pointers. */
const CONTENT = [
  "/metadata/labels",
  "/metadata/annotations",
  "/spec",
  "/data",
  "/rules",
  "/subjects",
];

/**
 * Makes an object equal to its copy, including the owner of each field.
 *
 * @param copy undefined if the object didn't exist
 */
export async function restoreObject(
  api: Api,
  object: KubeObject,
  copy: KubeObject | undefined,
  signal: AbortSignal,
): Promise<void> {
  const type = await typeOf(api, object, signal);
  const place = object.metadata;
  if (!copy) return await api.delete(type, place, { signal });
  const live = await findLive(api, object, signal);
  if (live) {
    const operations = CONTENT.flatMap((path): object[] => {
      const field = path.replaceAll("/", ".");
      const value = fieldAt(copy, field);
      if (value !== undefined) return [{ op: "add", path, value }];
      return fieldAt(live, field) === undefined ? [] : [{ op: "remove", path }];
    });
    // With this manager, the changed fields are Talos' even if the next request never happens.
    await api.patch(type, place, operations, { signal, kind: "json", manager: FIELD_MANAGER });
  } else {
    const metadata = { ...copy.metadata, uid: undefined, resourceVersion: undefined };
    const scope = place.namespace ? { namespace: place.namespace } : {};
    await api.create(type, scope, { ...copy, metadata }, { signal });
  }
  // The API server ignores an empty list, and clears the entries for a list with one empty entry.
  const managedFields = entriesOf(copy).length > 0 ? entriesOf(copy) : [{}];
  await api.patch(type, place, { metadata: { managedFields } }, { signal });
}
