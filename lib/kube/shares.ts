/** Bounds the memory of everything that one caller keeps from the objects of many namespaces. */
import { memorySize } from "./limits.ts";

interface Share<T> {
  readonly entries: { readonly item: T; readonly size: number; readonly order: number }[];
  size: number;
  isClosed: boolean;
}

/**
 * A list of plain data with a memory limit. When it is full, the namespace that takes the most
 * memory loses its last items and gets no new ones, so one tenant cannot displace the others.
 */
export class NamespaceShares<T> {
  readonly #shares = new Map<string, Share<T>>();
  #size = 0;
  #count = 0;

  /** @param onOverflow called once for each namespace that loses items */
  constructor(readonly maxBytes: number, readonly onOverflow: (namespace: string) => void) {}

  add(namespace: string, item: T): void {
    const share = this.#shares.get(namespace) ?? { entries: [], size: 0, isClosed: false };
    this.#shares.set(namespace, share);
    if (share.isClosed) return;
    const size = memorySize(item);
    share.entries.push({ item, size, order: this.#count++ });
    share.size += size;
    this.#size += size;
    while (this.#size > this.maxBytes) this.#shrinkLargest();
  }

  /** Returns the items that were kept, in the order in which they were added. */
  items(): T[] {
    return [...this.#shares.values()].flatMap(({ entries }) => entries)
      .sort((a, b) => a.order - b.order).map(({ item }) => item);
  }

  /** Frees a quarter of the largest share at once, so that this search rarely runs. */
  #shrinkLargest(): void {
    const [namespace, share] = this.#shares.entries()
      .reduce((largest, next) => next[1].size > largest[1].size ? next : largest);
    const targetSize = share.size * 0.75;
    while (share.size > targetSize) {
      const size = share.entries.pop()?.size ?? share.size;
      share.size -= size;
      this.#size -= size;
    }
    if (!share.isClosed) this.onOverflow(namespace);
    share.isClosed = true;
  }
}
