/**
 * Field ownership in server-side apply. Paths use the notation of the API server's conflict
 * messages, such as `.spec.containers[name="a"].image`.
 */
import { HttpError } from "$lib/http/mod.ts";
import { hasReason, type KubeError } from "./objects.ts";
import type { ManagedFields, Metadata } from "./types.ts";

/** The field manager with which nodes apply manifests. */
export const FIELD_MANAGER = "talos";

/**
 * A node sets this annotation when it creates an object. Kubernetes doesn't record the creator: an
 * object with only a name has no manager, and the other entries have timestamps in whole seconds.
 */
export const CREATED_ANNOTATION = "talos.dev/created-from-manifest";

/** Kubernetes changes these annotations whenever a pod template changes. */
export const REVISION_ANNOTATIONS: readonly string[] = [
  "deployment.kubernetes.io/revision",
  "deprecated.daemonset.template.generation",
];

/** Each path repeats its parent's, so a tenant could otherwise make them take gigabytes. */
const MAX_PATH_LENGTH = 512;

type Fields = Readonly<Record<string, unknown>>;

interface Managed {
  readonly metadata: Pick<Metadata, "name" | "annotations" | "managedFields">;
}

/** Returns the entry that our nodes write. Talos up to 1.12 uses that name with `Update`. */
export function ownEntry({ metadata }: Managed): ManagedFields | undefined {
  return metadata.managedFields?.find(({ manager, operation, subresource }) =>
    manager === FIELD_MANAGER && operation === "Apply" && !subresource
  );
}

/**
 * Whether Talos wrote an entry. Its nodes create objects under our manager name, but with `Update`.
 * Its `upgrade-k8s` sets no name, so the API server uses the program's file name.
 */
export function isTalosEntry({ manager = "", operation, subresource }: ManagedFields): boolean {
  const hasTalosName = manager === FIELD_MANAGER || manager.startsWith("talosctl");
  return hasTalosName && operation === "Update" && !subresource;
}

/** Since 1.13, Talos applies objects exactly as we do, but marks them with this annotation. */
export const INVENTORY_ANNOTATION = "config.k8s.io/owning-inventory";
const TALOS_INVENTORY = "talos-bootstrap-manifests-inventory";

/** Whether Talos has created or replaced an object, and no takeover has happened since. */
export function belongsToTalos(object: Managed | undefined): boolean {
  if (!object) return false;
  const { annotations, managedFields = [] } = object.metadata;
  const isInInventory = annotations?.[INVENTORY_ANNOTATION] === TALOS_INVENTORY;
  return managedFields.some(isTalosEntry) || isInInventory && ownEntry(object) !== undefined;
}

/** Whether a node created the object. A user's copy has the annotation too, but owns it itself. */
export function isCreatedFromManifest(object: Managed): boolean {
  const path = `.metadata.annotations.${CREATED_ANNOTATION}`;
  return ownedValues(object, ownEntry(object)).has(path);
}

/** Returns the fields and list items that an entry owns and `object` has, with their values. */
export function ownedValues(
  object: unknown,
  entry: ManagedFields | undefined,
): Map<string, unknown> {
  return new Map(walk(object, entry?.fieldsV1 ?? {}, ""));
}

function* walk(value: unknown, tree: object, parent: string): Generator<[string, unknown]> {
  if (parent.length > MAX_PATH_LENGTH) return;
  const findItem = itemFinder(Array.isArray(value) ? value : []);
  for (const [key, subtree] of Object.entries(tree)) {
    const text = key.slice(2);
    if (key.startsWith("f:")) {
      const child = fieldOf(value, text);
      if (child === undefined) continue;
      if (Object.keys(subtree).length === 0) yield [`${parent}.${text}`, child];
      else yield* walk(child, subtree, `${parent}.${text}`);
    } else if (key.startsWith("k:") || key.startsWith("v:")) {
      const keys: Fields = key.startsWith("k:") ? JSON.parse(text) : { "": JSON.parse(text) };
      const item = findItem(keys);
      if (item === undefined) continue;
      const path = `${parent}[${itemKey(keys, Object.keys(keys), fieldOf)}]`;
      if (Object.keys(subtree).length === 0 || "." in subtree) yield [path, item];
      yield* walk(item, subtree, path);
    }
  }
}

/** Splits an entry's `fieldsV1`. A field that `isPicked` accepts takes its children with it. */
export function splitFields(
  tree: object,
  isPicked: (path: string) => boolean,
  parent = "",
): { readonly picked: object; readonly rest: object } {
  const picked: Record<string, object> = {};
  const rest: Record<string, object> = {};
  for (const [key, subtree] of Object.entries(tree)) {
    const keys: Fields | undefined = key.startsWith("k:") ? JSON.parse(key.slice(2)) : undefined;
    const step = keys ? `[${itemKey(keys, Object.keys(keys), fieldOf)}]` : `.${key.slice(2)}`;
    if (isPicked(parent + step)) {
      picked[key] = subtree;
      continue;
    }
    const parts = splitFields(subtree, isPicked, parent + step);
    if (Object.keys(parts.picked).length > 0) picked[key] = parts.picked;
    rest[key] = parts.rest;
  }
  return { picked, rest };
}

/** Indexes a list on first use, because a tenant can make it too long to search for each item. */
function itemFinder(items: readonly unknown[]): (keys: Fields) => unknown {
  let names: string[] = [];
  let index: Map<string, unknown> | undefined;
  return (keys) => {
    if (!index) {
      names = Object.keys(keys);
      index = new Map(items.map((item) => [itemKey(item, names, keyField), item]));
    }
    return index.get(itemKey(keys, names, fieldOf));
  };
}

/** Formats a key such as `port=53,protocol="UDP"`, or `="a"` for a plain value. */
function itemKey(item: unknown, names: readonly string[], read: typeof fieldOf): string {
  return names.map((name) => `${name}=${JSON.stringify(read(item, name))}`).join();
}

function keyField(item: unknown, name: string): unknown {
  return name === "" ? item : fieldOf(item, name);
}

function fieldOf(value: unknown, name: string): unknown {
  const hasField = typeof value === "object" && value !== null && Object.hasOwn(value, name);
  return hasField ? (value as Fields)[name] : undefined;
}

/**
 * Returns the fields of a server-side apply conflict: those that other field managers own.
 * Empty for other errors.
 */
export function conflictingFields(error: unknown): string[] {
  if (!hasReason(error, "Conflict")) return [];
  const { cause } = error as KubeError;
  if (!(cause instanceof HttpError)) return [];
  try {
    const { details } = JSON.parse(cause.body) as {
      details?: { causes?: readonly { reason?: string; field?: string }[] };
    };
    const conflicts = (details?.causes ?? []).filter(({ reason }) =>
      reason === "FieldManagerConflict"
    );
    return [...new Set(conflicts.flatMap(({ field }) => field ? [field] : []))];
  } catch {
    return [];
  }
}

/** Returns the value at a path, or undefined if there is none. */
export function fieldAt(value: unknown, path: string): unknown {
  return locate(value, path)?.reduce<unknown>((parent, key) => (parent as Fields)[key], value);
}

/**
 * Returns a copy of `value` without the field at a path, and without the maps and lists that this
 * leaves empty. Returns `value` itself if it has no such field.
 */
export function withoutField<T>(value: T, path: string): T {
  const keys = locate(value, path);
  return keys ? without(value as object, keys) as T : value;
}

function without(value: object, [key = "", ...rest]: readonly string[]): object {
  const child = rest.length > 0 ? without((value as Fields)[key] as object, rest) : {};
  const isEmpty = Object.keys(child).length === 0;
  if (Array.isArray(value)) {
    return isEmpty ? value.toSpliced(Number(key), 1) : value.with(Number(key), child);
  }
  if (!isEmpty) return { ...value, [key]: child };
  return Object.fromEntries(Object.entries(value).filter(([name]) => name !== key));
}

/** Resolves a path to the property names and list indexes that lead to its value. */
function locate(value: unknown, path: string): string[] | undefined {
  if (path === "") return [];
  if (Array.isArray(value)) {
    const [selector, key = ""] = /^\[((?:"(?:[^"\\]|\\.)*"|[^"\]])*)\]/.exec(path) ?? [];
    if (selector === undefined) return undefined;
    const at = indexOfItem(value, key);
    const rest = at < 0 ? undefined : locate(value[at], path.slice(selector.length));
    return rest && [String(at), ...rest];
  }
  // Names can contain dots, so try each place where the name could end.
  for (const { index } of path.matchAll(/(?<!^)(?:[.[]|$)/g)) {
    const name = path.slice(1, index);
    const child = fieldOf(value, name);
    const rest = child === undefined ? undefined : locate(child, path.slice(index));
    if (rest) return [name, ...rest];
  }
  return undefined;
}

function indexOfItem(items: readonly unknown[], key: string): number {
  const parts = [...key.matchAll(/([^=,"]*)=("(?:[^"\\]|\\.)*"|[^,]*)/g)];
  return items.findIndex((item) =>
    parts.every(([, name = "", text]) => {
      // A manifest can omit a key field that has a default, such as a port's protocol.
      const part = keyField(item, name) ?? (name === "protocol" ? "TCP" : undefined);
      return part === undefined || JSON.stringify(part) === text;
    })
  );
}
