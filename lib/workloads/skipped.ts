/** Keeps a failure with one object, or a flood from one namespace, away from all others. */
import { create } from "@bufbuild/protobuf";
import { quotable } from "$lib/kube/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { type SkippedObject, SkippedObjectSchema } from "$proto/cluster/cluster_pb.ts";
import { exemptHint } from "./exempt.ts";

/**
 * Orders items so that the namespaces take turns, and have equal shares of each start of the
 * result. A limit on the result then falls on the namespaces that have most.
 *
 * @param sizeOf returns how much an item counts
 */
export function interleave<T>(
  items: readonly T[],
  namespaceOf: (item: T) => string,
  sizeOf: (item: T) => number = () => 1,
): T[] {
  const totals = new Map<string, number>();
  const ranked = items.map((item) => {
    const total = (totals.get(namespaceOf(item)) ?? 0) + sizeOf(item);
    totals.set(namespaceOf(item), total);
    return { item, total };
  });
  return ranked.sort((a, b) => a.total - b.total).map(({ item }) => item);
}

/** How many objects of one namespace are named, and how many in all. */
const MAX_OF_NAMESPACE = 10;
const MAX_NAMED = 100;
const SYSTEM = "kube-system";

export const TRUNCATED = "it is too large to read in full";

interface Entry {
  readonly namespace: string;
  readonly object: string;
  readonly reason: string;
  readonly incomplete?: boolean;
}

/** The checks that a limit or an error has prevented in one request. */
export class SkippedObjects {
  /** The named objects of each namespace. */
  readonly #named = new Map<string, Entry[]>();
  readonly #unnamed = new Map<string, number>();

  /** Records that it is unknown why something fails. `object` is like `Deployment shop/web`. */
  add(namespace: string, object: string, reason: string): void {
    this.#add({ namespace, object, reason });
  }

  /** Records that it is unknown whether something fails. */
  addIncomplete(namespace: string, object: string, reason: string): void {
    this.#add({ namespace, object, reason, incomplete: true });
  }

  /** Records that an object has lost list entries that a check needs. */
  addTruncated(namespace: string, object: string): void {
    this.addIncomplete(namespace, object, TRUNCATED);
  }

  /** @param exempt the exempt namespaces, if the request has read them, too */
  list(exempt: readonly string[] = []): SkippedObject[] {
    const counted = [...this.#unnamed].map(([namespace, count]): Entry => (
      { namespace, object: `${count} more objects in ${namespace}`, reason: "too many to list" }
    ));
    // `talosctl health` looks only at kube-system, so it must never be among the unnamed rest.
    const named = [...this.#named.values()].flat()
      .sort((a, b) => Number(b.namespace === SYSTEM) - Number(a.namespace === SYSTEM));
    const all = interleave([...named, ...counted], ({ namespace }) => namespace)
      .map((entry) => ({ ...entry, exempt: exempt.includes(entry.namespace) }));
    const rest = all.slice(MAX_NAMED);
    const summary = {
      object: "more objects",
      reason: "too many to list",
      incomplete: rest.some(({ incomplete }) => incomplete),
      exempt: rest.every(({ exempt }) => exempt),
    };
    return [...all.slice(0, MAX_NAMED), ...rest.length > 0 ? [summary] : []].map((entry) =>
      create(SkippedObjectSchema, {
        ...entry,
        object: quotable(entry.object),
        reason: quotable(entry.reason),
      })
    );
  }

  #add(entry: Entry): void {
    const { namespace, object, incomplete } = entry;
    const named = this.#named.get(namespace) ?? [];
    this.#named.set(namespace, named);
    if (named.some((one) => one.object === object && one.incomplete === incomplete)) return;
    // The first incomplete entry leads its namespace, so that no limit hides it.
    if (incomplete && !named[0]?.incomplete) named.unshift(entry);
    else named.push(entry);
    if (named.length <= MAX_OF_NAMESPACE) return;
    named.pop();
    this.#unnamed.set(namespace, (this.#unnamed.get(namespace) ?? 0) + 1);
  }
}

/** Describes an object that a check has left out. Its name and its reason are a tenant's text. */
export function skippedText({ object, reason }: Pick<SkippedObject, "object" | "reason">): string {
  return quoted(`${object}: ${reason}`);
}

/** Like `skippedText()`, but also says how to exempt the object's namespace. */
export function skippedTextWithHint(skipped: SkippedObject): string {
  return `${skippedText(skipped)}; ${exemptHint(exemptableNamespace(skipped))}`;
}

/** Returns the namespace to exempt, if the entry has one with a valid name. */
export function exemptableNamespace({ namespace }: SkippedObject): string | undefined {
  return /^[a-z0-9-]{1,63}$/.test(namespace) ? namespace : undefined;
}
