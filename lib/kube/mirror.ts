/** A local copy of Kubernetes objects that follows their changes. */
import { Backoff, type Clock, systemClock } from "$lib/clock/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type KubeClient, pages } from "./client.ts";
import type { KubeObject, ResourceType } from "./objects.ts";

export interface MirrorOptions<T extends KubeObject = KubeObject> {
  readonly kube: Pick<KubeClient, "list" | "watch">;
  readonly type: ResourceType;
  /** Returns the properties of an object to keep. Default: all. */
  readonly keep?: (object: KubeObject) => T;
  /** Whether the objects are kept whole, as in `KubeCall`. */
  readonly isWhole?: boolean;
  /** Called after each change. */
  readonly changed: () => void;
  /** Called once for each failure to reach the API server. */
  readonly log: (line: string) => void;
  readonly clock?: Clock;
}

/**
 * A local copy of all objects of a type. Lists them once and then watches for changes. Lists them
 * again when the watch fails, and keeps the old objects meanwhile.
 */
export class Mirror<T extends KubeObject = KubeObject> {
  readonly #objects = new Map<string, T>();
  #synced = false;

  constructor(readonly options: MirrorOptions<T>) {}

  /** Whether the objects have been listed. */
  get synced(): boolean {
    return this.#synced;
  }

  /** The objects, sorted by namespace and name. */
  get objects(): readonly T[] {
    return [...this.#objects.keys()].sort().map((key) => this.#objects.get(key) as T);
  }

  /** Stores the response to a change by this program, which the watch reports later. */
  put(object: KubeObject): void {
    const { keep } = this.options;
    this.#objects.set(keyOf(object), keep ? keep(object) : object as T);
  }

  /** Updates the copy until `signal` is aborted. */
  async run(signal: AbortSignal): Promise<void> {
    const { log, clock = systemClock } = this.options;
    const backoff = new Backoff({ maximumMs: 10_000 });
    while (!signal.aborted) {
      try {
        await this.#follow(signal, () => backoff.reset());
      } catch (error) {
        if (signal.aborted) return;
        log(messageOf(error));
        await clock.sleep(backoff.next(), signal);
      }
    }
  }

  async #follow(signal: AbortSignal, onProgress: () => void): Promise<void> {
    const { kube, type, isWhole, changed } = this.options;
    let resourceVersion = await this.#list(signal);
    this.#synced = true;
    onProgress();
    changed();
    while (!signal.aborted) {
      const events = kube.watch(type, { signal, resourceVersion, isWhole });
      for await (const { type: kind, object } of events) {
        resourceVersion = object.metadata.resourceVersion ?? resourceVersion;
        if (kind === "DELETED") this.#objects.delete(keyOf(object));
        else this.put(object);
        onProgress();
        changed();
      }
    }
  }

  /** Replaces all objects. Returns the version from which to watch. */
  async #list(signal: AbortSignal): Promise<string> {
    const { kube, type, isWhole } = this.options;
    const gone = new Set(this.#objects.keys());
    let resourceVersion = "";
    const list = pages((page) => kube.list<KubeObject>(type, page, { signal, isWhole }));
    for await (const { items, metadata } of list) {
      for (const item of items) {
        this.put(item);
        gone.delete(keyOf(item));
      }
      resourceVersion = metadata.resourceVersion;
    }
    for (const key of gone) this.#objects.delete(key);
    return resourceVersion;
  }
}

function keyOf({ metadata: { namespace = "", name } }: KubeObject): string {
  return `${namespace}/${name}`;
}
