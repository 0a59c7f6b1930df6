/** Lists the objects of all namespaces without letting one use up the others' time or memory. */
import {
  type Fields,
  type KubeCall,
  type KubeClient,
  type KubeList,
  NamespaceShares,
  pages,
  type ResourceType,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { exemptHint, outsideTerms } from "./exempt.ts";
import { SkippedObjects } from "./skipped.ts";

export interface Namespaced {
  readonly metadata: { readonly namespace?: string | undefined };
}

export interface ScanOptions {
  /** The namespaces that the API server should leave out, so that they cannot slow it down. */
  readonly exempt?: readonly string[] | undefined;
  /** Where to report the namespaces that weren't read completely. Default: a new list. */
  readonly skipped?: SkippedObjects | undefined;
  /** How long a large namespace may take across all lists. Default: 15 s. */
  readonly slowMs?: number | undefined;
}

const SLOW_MS = 15_000;
/**
 * A slow API server must not be blamed on a small namespace. So a namespace is too slow only if it
 * has more JSON than `LARGE_BYTES`, or more than `NOTABLE_BYTES` once it has taken `SLOW_MS`.
 */
const LARGE_BYTES = 8 * 1024 * 1024;
const NOTABLE_BYTES = 1024 * 1024;

/** The lists of one request. A namespace that hits a limit is left out of all later pages. */
export class Scan {
  readonly skipped: SkippedObjects;
  readonly #excluded: Set<string>;
  readonly #usage = new Map<string, { bytes: number; ms: number }>();
  #slowMs: number;

  constructor(
    readonly kube: Pick<KubeClient, "list">,
    readonly call: KubeCall,
    { exempt = [], skipped = new SkippedObjects(), slowMs = SLOW_MS }: ScanOptions = {},
  ) {
    this.skipped = skipped;
    this.#excluded = new Set(exempt);
    this.#slowMs = slowMs;
  }

  /**
   * Yields the objects of a type.
   *
   * @param terms more terms for the field selector
   * @param labelSelector default: all objects
   * @throws {Error} if a page cannot be read; it names an unusually large namespace, if any
   */
  async *each<T extends Namespaced>(
    type: ResourceType,
    fields: Fields,
    terms: readonly string[] = [],
    labelSelector?: string,
  ): AsyncGenerator<T, void> {
    const labels = labelSelector ? { labelSelector } : {};
    const list = pages((page) => this.#readPage<T>(type, fields, terms, { ...labels, ...page }));
    for await (const { items } of list) {
      for (const object of items) {
        if (!this.#excluded.has(object.metadata.namespace ?? "")) yield object;
      }
    }
  }

  /** Whether the lists leave out a namespace, or have done so from some point on. */
  excludes(namespace: string): boolean {
    return this.#excluded.has(namespace);
  }

  /** Returns a bounded list for what the caller keeps. `what` is a plural, such as "pods". */
  collector<T>(what: string, maxBytes: number): NamespaceShares<T> {
    return new NamespaceShares(
      maxBytes,
      (namespace) => this.#exclude(namespace, `its ${what} take too much memory to check`),
    );
  }

  /** Requests a page again, without that namespace, as soon as one turns out to be too slow. */
  async #readPage<T extends Namespaced>(
    type: ResourceType,
    fields: Fields,
    terms: readonly string[],
    page: { readonly limit: string },
  ): Promise<KubeList<T>> {
    for (;;) {
      const tooSlow = new AbortController();
      const signal = AbortSignal.any([tooSlow.signal, this.call.signal ?? []].flat());
      let lastMs = performance.now();
      const onObject = ({ metadata: { namespace = "" } }: T, bytes: number) => {
        const nowMs = performance.now();
        if (!this.#charge(namespace, bytes, nowMs - lastMs)) tooSlow.abort();
        lastMs = nowMs;
      };
      // The latest exclusions come first, because only so many fit into the URL.
      const fieldSelector = [...terms, ...outsideTerms([...this.#excluded].reverse())].join();
      const call = { ...this.call, signal, fields, onObject };
      try {
        return await this.kube.list<T>(type, { fieldSelector, ...page }, call);
      } catch (error) {
        if (!tooSlow.signal.aborted) throw this.#withLargestNamespace(error);
      }
    }
  }

  /** Adds an object to its namespace's usage. Returns false if that has just made it too slow. */
  #charge(namespace: string, bytes: number, ms: number): boolean {
    const usage = this.#usage.get(namespace) ?? { bytes: 0, ms: 0 };
    this.#usage.set(namespace, usage);
    usage.bytes += bytes;
    usage.ms += ms;
    const minBytes = usage.ms > SLOW_MS ? NOTABLE_BYTES : LARGE_BYTES;
    const isTooSlow = usage.bytes > minBytes && usage.ms > this.#slowMs;
    if (!isTooSlow || this.#excluded.has(namespace)) return true;
    this.#exclude(namespace, "its objects take too long to read");
    // However many namespaces are slow, together they get about twice the first one's time.
    this.#slowMs /= 2;
    return false;
  }

  #exclude(namespace: string, reason: string): void {
    this.#excluded.add(namespace);
    this.skipped.addIncomplete(namespace, `Namespace ${namespace}`, reason);
  }

  #withLargestNamespace(error: unknown): unknown {
    const [largest] = [...this.#usage].sort(([, a], [, b]) => b.bytes - a.bytes);
    if (!largest || largest[1].bytes <= NOTABLE_BYTES) return error;
    const [namespace] = largest;
    const hint = `most of the data came from the namespace ${namespace}; ${exemptHint(namespace)}`;
    return new Error(`${messageOf(error)}; ${hint}`, { cause: error });
  }
}
