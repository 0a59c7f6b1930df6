/** Names the fields in which two versions of a Kubernetes object differ. It shows no values. */
import { isMapping } from "$lib/config/mod.ts";
import { sameValue } from "$lib/cosi/mod.ts";
import type { KubeObject } from "$lib/kube/mod.ts";
import { limitedList, printable } from "$lib/text/mod.ts";

const MAX_NAMED = 5;

export interface FieldChange {
  readonly path: readonly string[];
  readonly kind: "added" | "removed" | "changed";
}

/** Compares maps key by key. A list counts as one value. */
export function fieldChanges(
  before: unknown,
  after: unknown,
  path: readonly string[] = [],
): FieldChange[] {
  if (sameValue(before, after)) return [];
  const from = before ?? {};
  const to = after ?? {};
  if (isMapping(from) && isMapping(to)) {
    const keys = Object.keys({ ...from, ...to });
    if (keys.length > 0) {
      return keys.flatMap((key) => fieldChanges(own(from, key), own(to, key), [...path, key]));
    }
  }
  if (before === undefined) return [{ path, kind: "added" }];
  return [{ path, kind: after === undefined ? "removed" : "changed" }];
}

/** A key such as `constructor` must not find an inherited property. */
function own(value: unknown, key: string): unknown {
  return isMapping(value) && Object.hasOwn(value, key) ? value[key] : undefined;
}

/** Returns a list such as `added data.b, changed data.a`. */
export function changesText(changes: readonly FieldChange[]): string {
  const texts = changes.map(({ kind, path }) => `${kind} ${printable(path.join("."))}`);
  return limitedList(texts, MAX_NAMED);
}

/** Returns a JSON patch that removes the added fields that a manifest sets, but no one else's. */
export function removalPatch(changes: readonly FieldChange[], manifest: KubeObject): object[] {
  // The API server moves a Secret's stringData to data.
  const spellings = [manifest, { data: manifest["stringData"] }];
  const isInManifest = ({ path }: FieldChange) =>
    spellings.some((object) => path.reduce<unknown>(own, object) !== undefined);
  return changes.filter(({ kind }) => kind === "added").filter(isInManifest)
    .map(({ path }) => ({ op: "remove", path: jsonPointer(path) }));
}

function jsonPointer(path: readonly string[]): string {
  return path.map((key) => `/${key.replaceAll("~", "~0").replaceAll("/", "~1")}`).join("");
}
