/** Says what a restore would undo, by comparing the keys of two databases of etcd. */
import { type DatabaseContents, restoreRevisionIn } from "$lib/etcd/mod.ts";
import { limitedList, printable } from "$lib/text/mod.ts";

/**
 * Matches the keys of objects that Kubernetes rewrites all the time, and that no user would miss.
 */
const TRANSIENT = /^\/registry\/(leases|events|masterleases|peerserverleases|ranges)\//;
/** The nodes write these objects from the present configuration after each restore. */
const REWRITTEN =
  /\/kube-system\/(talos-restore|extension-apiserver-authentication|bootstrap-token-\w+)$/;
/** Maps the names under which etcd stores some kinds to their names in the API. */
const STORED_AS: Readonly<Record<string, string>> = {
  "minions": "nodes",
  "services/specs": "services",
  "services/endpoints": "endpoints",
};
const MAX_KINDS = 8;
const MAX_NAMES = 3;

/**
 * Returns lines that describe what `member` would lose by being replaced with `restored`, or no
 * lines if it would lose nothing. They show only names, because values can be secrets.
 */
export function lossLines(member: DatabaseContents, restored: DatabaseContents): string[] {
  const isSameHistory = restoreRevisionIn(member.history) === restoreRevisionIn(restored.history);
  if (isSameHistory && member.revision <= restored.revision) return [];
  const own = [...member.keys].filter(([key]) => isObject(key));
  const created = own.filter(([key]) => !restored.keys.has(key)).map(([key]) => key);
  const changed = own
    .filter(([key, revision]) => revision > (restored.keys.get(key) ?? revision))
    .map(([key]) => key);
  // A key that is missing on the member counts as deleted only if it is not newer than the member's
  // data. A member from before the last restore never had the keys that were created after it.
  const deleted = [...restored.keys]
    .filter(([key, revision]) => isObject(key) && revision <= member.revision)
    .filter(([key]) => !member.keys.has(key))
    .map(([key]) => key);
  const objects = [
    ...describe("lost", created),
    ...describe("reverted", changed),
    ...describe("recreated", deleted),
  ];
  if (!isSameHistory) {
    return objects.length === 0
      ? []
      : ["has different data, because etcd was previously restored", ...objects];
  }
  const count = member.revision - restored.revision;
  const writes = `has newer data (${count} more ${count === 1n ? "write" : "writes"})`;
  return objects.length === 0
    ? [`${writes} in leases, events or other keys`]
    : [writes, ...objects];
}

function isObject(key: string): boolean {
  return key.startsWith("/registry/") && !TRANSIENT.test(key) && !REWRITTEN.test(key);
}

/** Splits a key such as `/registry/example.com/widgets/default/a` into a kind and a name. */
function objectAt(key: string): { readonly kind: string; readonly name: string } {
  const parts = key.split("/").slice(2);
  const [first = ""] = parts;
  const hasGroup = first.includes(".") || first === "services";
  const stored = parts.splice(0, hasGroup ? 2 : 1).join("/");
  return {
    kind: Object.hasOwn(STORED_AS, stored) ? STORED_AS[stored]! : stored,
    name: parts.join("/"),
  };
}

/** Returns a line for each of the most frequent kinds among `keys`, and one for all others. */
function describe(effect: string, keys: readonly string[]): string[] {
  const kinds = [...Map.groupBy(keys.map(objectAt), ({ kind }) => kind)]
    .toSorted(([, a], [, b]) => b.length - a.length);
  const lines = kinds.slice(0, MAX_KINDS).map(([kind, objects]) => {
    const names = limitedList(objects.map(({ name }) => name), MAX_NAMES);
    return `  ${effect}: ${kind} ${names}`;
  });
  const others = kinds.slice(MAX_KINDS).map(([kind, { length }]) => `${kind} (${length})`);
  if (others.length > 0) lines.push(`  ${effect}: also ${others.join(", ")}`);
  return lines.map(printable);
}
