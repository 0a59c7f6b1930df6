/** Compares a Node with the wanted labels, annotations and taints. */
import { isDeepStrictEqual } from "node:util";
import { type Taint, taintOf } from "$lib/config/mod.ts";
import type { KubeObject } from "$lib/kube/mod.ts";

/** The old and the new label of control plane nodes. */
export const ROLES = {
  "node-role.kubernetes.io/master": "",
  "node-role.kubernetes.io/control-plane": "",
};

/** The taint that prevents workloads on control plane nodes. */
export const ROLE_TAINT = "node-role.kubernetes.io/control-plane";

export const KINDS = ["labels", "annotations", "taints"] as const;
type Kind = typeof KINDS[number];

/** The values by their keys, taints as `value:effect`. Null stands for one that must not exist. */
export type NodeMetadata = Readonly<Record<Kind, Readonly<Record<string, string | null>>>>;

/** The reverse of `taintOf`. */
export function taintText({ value = "", effect }: Taint): string {
  return `${value}:${effect}`;
}

function taintsOf({ spec }: KubeObject): readonly Taint[] {
  return (spec as { taints?: readonly Taint[] } | undefined)?.taints ?? [];
}

/**
 * Returns the keys that came from the configuration. As in Talos 1.x, an annotation lists them, so
 * that they can be removed later.
 */
function ownedKeys({ metadata }: KubeObject, kind: Kind): string[] {
  try {
    return JSON.parse(metadata.annotations?.[`talos.dev/owned-${kind}`] ?? "[]").map(String);
  } catch {
    return [];
  }
}

/** One value to set, or with null to remove. */
export interface NodeChange {
  readonly kind: Kind;
  readonly key: string;
  readonly value: string | null;
}

/** Returns the values that the Node has for a key. A taint can have one for each effect. */
export function presentValues(node: KubeObject, { kind, key }: NodeChange): string[] {
  if (kind === "taints") return taintsOf(node).filter((one) => one.key === key).map(taintText);
  const entries = Object.entries(node.metadata[kind] ?? {});
  return entries.filter(([name]) => name === key).map(([, value]) => value);
}

/** Decides about one key. A conflict is a key that someone else has set to another value. */
function decide(
  { kind, key, value }: NodeChange,
  present: readonly string[],
  isOwned: boolean,
): "keep" | "change" | "conflict" {
  if (value === null) {
    // The kubelet registers with this taint before the node can list it as owned.
    const isRoleTaint = key === ROLE_TAINT && present.includes(":NoSchedule");
    return isOwned || isRoleTaint ? "change" : "keep";
  }
  if (present.length === 0) return "change";
  // Other tools give the labels of the role a value.
  if (kind === "labels" && key in ROLES && value === "") return "keep";
  if (!present.includes(value)) return isOwned ? "change" : "conflict";
  // Adopting the key of several taints would later remove all of them.
  return isOwned || present.length > 1 ? "keep" : "change";
}

function decideAll(node: KubeObject, wanted: NodeMetadata) {
  return KINDS.flatMap((kind) => {
    const owned = ownedKeys(node, kind);
    const all = { ...Object.fromEntries(owned.map((key) => [key, null])), ...wanted[kind] };
    return Object.entries(all).map(([key, value]) => {
      const change = { kind, key, value };
      return { change, decision: decide(change, presentValues(node, change), owned.includes(key)) };
    });
  });
}

/** Returns what has to change. A value that is right but not listed as owned counts, too. */
export function nodeChanges(node: KubeObject, wanted: NodeMetadata): NodeChange[] {
  return decideAll(node, wanted).filter((one) => one.decision === "change").map((one) =>
    one.change
  );
}

/** Returns the changes that the node must not make, because others have set these keys. */
export function nodeConflicts(node: KubeObject, wanted: NodeMetadata): NodeChange[] {
  return decideAll(node, wanted).filter((one) => one.decision === "conflict").map((one) =>
    one.change
  );
}

/** Returns a merge patch. The API server rejects it if the Node has changed meanwhile. */
export function nodePatch(node: KubeObject, changes: readonly NodeChange[]): object {
  const values = { labels: new Map(), annotations: new Map() };
  let taints = taintsOf(node);
  for (const [kind, some] of Map.groupBy(changes, ({ kind }) => kind)) {
    const owned = new Set(ownedKeys(node, kind));
    for (const { key, value } of some) {
      if (value === null) owned.delete(key);
      else owned.add(key);
      if (kind !== "taints") values[kind].set(key, value);
      // Even another order of the same taints is forbidden for a worker.
      else if (!taints.some((one) => one.key === key && taintText(one) === value)) {
        const others = taints.filter((one) => one.key !== key);
        taints = value === null ? others : [...others, taintOf([key, value])];
      }
    }
    const text = owned.size > 0 ? JSON.stringify([...owned].sort()) : null;
    values.annotations.set(`talos.dev/owned-${kind}`, text);
  }
  return {
    metadata: {
      resourceVersion: node.metadata.resourceVersion,
      labels: Object.fromEntries(values.labels),
      annotations: Object.fromEntries(values.annotations),
    },
    ...isDeepStrictEqual(taints, taintsOf(node)) ? {} : { spec: { taints } },
  };
}
