/** Keeps a failure with one object, or a flood from one namespace, away from all others. */
import { create } from "@bufbuild/protobuf";
import { type Oversized, quotable } from "$lib/kube/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { type SkippedObject, SkippedObjectSchema } from "$proto/cluster/cluster_pb.ts";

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

/** The objects that one request has left out, in whole or in part. */
export class SkippedObjects {
  /** The reason for each object, by namespace. */
  readonly #reasons = new Map<string, Map<string, string>>();
  readonly #unnamed = new Map<string, number>();

  /** @param object such as `Deployment shop/web` */
  add(namespace: string, object: string, reason: string): void {
    const reasons = this.#reasons.get(namespace) ?? new Map<string, string>();
    this.#reasons.set(namespace, reasons);
    if (reasons.has(object)) return;
    if (reasons.size < MAX_OF_NAMESPACE) reasons.set(object, reason);
    else this.#unnamed.set(namespace, (this.#unnamed.get(namespace) ?? 0) + 1);
  }

  /** Adds an object if it was too large to be read whole. */
  addIfOversized(namespace: string, object: string, { originalLength }: Oversized): void {
    if (originalLength === undefined) return;
    const size = `${Math.round(originalLength / 1024)} KiB`;
    this.add(namespace, object, `it has ${size}, so its long values and lists were cut`);
  }

  list(): SkippedObject[] {
    const named = [...this.#reasons].flatMap(([namespace, reasons]) =>
      [...reasons].map(([object, reason]) => ({ namespace, object, reason }))
    );
    const counted = [...this.#unnamed].map(([namespace, count]) => (
      { namespace, object: `${count} more objects in ${namespace}`, reason: "too many to name" }
    ));
    const all = interleave([...named, ...counted], ({ namespace }) => namespace);
    const rest = all.length > MAX_NAMED
      ? [{ object: "more objects", reason: "too many to name" }]
      : [];
    return [...all.slice(0, MAX_NAMED), ...rest].map(({ object, reason }) =>
      create(SkippedObjectSchema, { object: quotable(object), reason: quotable(reason) })
    );
  }
}

/** Describes an object that a check has left out. Its name and its reason are a tenant's text. */
export function skippedText({ object, reason }: Pick<SkippedObject, "object" | "reason">): string {
  return quoted(`${object}: ${reason}`);
}
