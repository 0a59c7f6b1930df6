import {
  describeResource,
  frozenCopy,
  type Kind,
  kindKey,
  type Metadata,
  type Resource,
  type ResourceEvent,
  sameValue,
  type State,
  StateError,
  tombstone,
  type WatchOptions,
  type WriteOptions,
} from "./resource.ts";

/** Number of changes per kind that are kept for slow watchers. */
export const WATCH_HISTORY = 1000;

/** The state of a node. Kept in memory and rebuilt at every boot. */
export class MemoryState implements State {
  readonly #collections = new Map<string, Collection>();
  readonly #history: number;
  readonly #now: () => number;

  /**
   * `history` is the number of changes that are kept per kind. `now` returns the wall time in
   * milliseconds.
   */
  constructor(options: { history?: number; now?: () => number } = {}) {
    this.#history = options.history ?? WATCH_HISTORY;
    this.#now = options.now ?? Date.now;
  }

  async resource<Spec>(kind: Kind<Spec>, id: string): Promise<Resource<Spec> | undefined> {
    return this.#of(kind).find(id) as Resource<Spec> | undefined;
  }

  async list<Spec>(kind: Kind<Spec>): Promise<Resource<Spec>[]> {
    return [...this.#of(kind).list()] as Resource<Spec>[];
  }

  watch<Spec>(
    kind: Kind<Spec>,
    options: WatchOptions = {},
  ): AsyncGenerator<ResourceEvent<Spec>, void> {
    return this.#of(kind).watch(options) as AsyncGenerator<ResourceEvent<Spec>, void>;
  }

  async create<Spec>(
    kind: Kind<Spec>,
    id: string,
    spec: Spec,
    options: WriteOptions = {},
  ): Promise<Resource<Spec>> {
    return this.#of(kind).create(id, spec, options) as Resource<Spec>;
  }

  async update<Spec>(
    kind: Kind<Spec>,
    id: string,
    spec: Spec,
    options: WriteOptions & { readonly version?: number } = {},
  ): Promise<Resource<Spec>> {
    return this.#of(kind).update(id, spec, options) as Resource<Spec>;
  }

  async teardown(kind: Kind, id: string, options: WriteOptions = {}): Promise<boolean> {
    return this.#of(kind).teardown(id, options);
  }

  async destroy(kind: Kind, id: string, options: WriteOptions = {}): Promise<void> {
    this.#of(kind).destroy(id, options);
  }

  async addFinalizer(kind: Kind, id: string, finalizer: string): Promise<void> {
    this.#of(kind).addFinalizer(id, finalizer);
  }

  async removeFinalizer(kind: Kind, id: string, finalizer: string): Promise<void> {
    this.#of(kind).removeFinalizer(id, finalizer);
  }

  #of(kind: Kind): Collection {
    const key = kindKey(kind);
    let collection = this.#collections.get(key);
    if (!collection) {
      const { namespace, type } = kind;
      collection = new Collection({ namespace, type }, this.#history, this.#now);
      this.#collections.set(key, collection);
    }
    return collection;
  }
}

/** The resources of one kind. Every method is synchronous and so atomic. */
class Collection {
  readonly #resources = new Map<string, Resource>();
  readonly #history: History;
  #sorted: readonly Resource[] | undefined;

  constructor(readonly kind: Kind, capacity: number, readonly now: () => number) {
    this.#history = new History(capacity);
  }

  find(id: string): Resource | undefined {
    return this.#resources.get(id);
  }

  list(): readonly Resource[] {
    return this.#sorted ??= [...this.#resources.values()].sort((a, b) =>
      a.metadata.id < b.metadata.id ? -1 : 1
    );
  }

  create(id: string, spec: unknown, { owner = "" }: WriteOptions): Resource {
    if (id === "") throw new StateError("invalid", `Cannot create ${this.#name(id)}: empty id`);
    if (this.#resources.has(id)) {
      throw new StateError("conflict", `Cannot create ${this.#name(id)}: it already exists`);
    }
    const nowMs = this.now();
    const { namespace, type } = this.kind;
    return this.#store("created", {
      metadata: {
        namespace,
        type,
        id,
        version: 1,
        owner,
        phase: "running",
        finalizers: [],
        createdMs: nowMs,
        updatedMs: nowMs,
      },
      spec: frozenCopy(spec),
    });
  }

  update(id: string, spec: unknown, options: WriteOptions & { version?: number }): Resource {
    const current = this.#owned("update", id, options);
    const { version, phase } = current.metadata;
    if (options.version !== undefined && options.version !== version) {
      throw new StateError(
        "conflict",
        `Cannot update ${this.#name(id)}: version ${options.version} was replaced by ${version}`,
      );
    }
    if (phase !== "running") {
      throw new StateError("phase", `Cannot update ${this.#name(id)}: it is being torn down`);
    }
    // Compares the copy, because it has no undefined fields, like the stored spec.
    const copy = frozenCopy(spec);
    return sameValue(copy, current.spec) ? current : this.#change(current, {}, copy);
  }

  teardown(id: string, options: WriteOptions): boolean {
    const current = this.#owned("tear down", id, options);
    const { phase, finalizers } = current.metadata;
    if (phase === "running") this.#change(current, { phase: "tearingDown" });
    return finalizers.length === 0;
  }

  destroy(id: string, options: WriteOptions): void {
    const current = this.#owned("destroy", id, options);
    const { finalizers } = current.metadata;
    if (finalizers.length > 0) {
      throw new StateError(
        "conflict",
        `Cannot destroy ${this.#name(id)}: it has the finalizers ${finalizers.join(", ")}`,
      );
    }
    this.#resources.delete(id);
    this.#sorted = undefined;
    this.#history.add({ type: "destroyed", resource: current });
  }

  addFinalizer(id: string, finalizer: string): void {
    const current = this.#get("add a finalizer to", id);
    const { phase, finalizers } = current.metadata;
    if (finalizers.includes(finalizer)) return;
    if (phase !== "running") {
      throw new StateError(
        "phase",
        `Cannot add a finalizer to ${this.#name(id)}: it is being torn down`,
      );
    }
    this.#change(current, { finalizers: [...finalizers, finalizer] });
  }

  removeFinalizer(id: string, finalizer: string): void {
    const current = this.#get("remove a finalizer from", id);
    const { finalizers } = current.metadata;
    if (!finalizers.includes(finalizer)) return;
    this.#change(current, { finalizers: finalizers.filter((name) => name !== finalizer) });
  }

  async *watch({ id, signal }: WatchOptions): AsyncGenerator<ResourceEvent, void> {
    if (signal?.aborted) return;
    let position = this.#history.end;
    const present = id === undefined ? this.list() : [this.#resources.get(id)];
    let resume: (() => void) | undefined;
    const wake = () => resume?.();
    const unsubscribe = this.#history.subscribe(wake);
    signal?.addEventListener("abort", wake, { once: true });
    try {
      for (const resource of present) {
        if (signal?.aborted) return;
        yield resource ? { type: "created", resource } : this.#absent(id ?? "");
      }
      while (!signal?.aborted) {
        if (position === this.#history.end) {
          await new Promise<void>((resolve) => resume = resolve);
          continue;
        }
        const event = this.#history.at(position++);
        if (id === undefined || event.resource.metadata.id === id) yield event;
      }
    } finally {
      unsubscribe();
      signal?.removeEventListener("abort", wake);
    }
  }

  #absent(id: string): ResourceEvent {
    return { type: "destroyed", resource: tombstone(this.kind, id, this.now()) };
  }

  #change(current: Resource, change: Partial<Metadata>, spec = current.spec): Resource {
    const version = current.metadata.version + 1;
    const metadata = { ...current.metadata, ...change, version, updatedMs: this.now() };
    return this.#store("updated", { metadata, spec });
  }

  #store(type: "created" | "updated", resource: Resource): Resource {
    Object.freeze(resource.metadata.finalizers);
    Object.freeze(resource.metadata);
    Object.freeze(resource);
    this.#resources.set(resource.metadata.id, resource);
    this.#sorted = undefined;
    this.#history.add({ type, resource });
    return resource;
  }

  #owned(action: string, id: string, { owner = "" }: WriteOptions): Resource {
    const current = this.#get(action, id);
    const known = current.metadata.owner;
    if (known !== "" && known !== owner) {
      throw new StateError(
        "owner",
        `Cannot ${action} ${this.#name(id)}: it belongs to "${known}", not to "${owner}"`,
      );
    }
    return current;
  }

  #get(action: string, id: string): Resource {
    const current = this.#resources.get(id);
    if (current) return current;
    throw new StateError("notFound", `Cannot ${action} ${this.#name(id)}: it does not exist`);
  }

  #name(id: string): string {
    return describeResource(this.kind, id);
  }
}

/**
 * The latest events of one kind. A watcher only holds a position, so a waiting one costs nothing.
 */
class History {
  readonly #capacity: number;
  readonly #events: ResourceEvent[] = [];
  readonly #subscribers = new Set<() => void>();
  #written = 0;

  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  /** The position after the newest event. */
  get end(): number {
    return this.#written;
  }

  add(event: ResourceEvent): void {
    this.#events[this.#written % this.#capacity] = event;
    this.#written++;
    for (const notify of this.#subscribers) notify();
  }

  /** Calls `notify` after each change until the returned function is called. */
  subscribe(notify: () => void): () => void {
    this.#subscribers.add(notify);
    return () => void this.#subscribers.delete(notify);
  }

  /**
   * Returns the event at a position.
   * @throws {StateError} overrun, when it is no longer kept
   */
  at(position: number): ResourceEvent {
    const behind = this.#written - position;
    if (behind > this.#capacity) {
      throw new StateError(
        "overrun",
        `Cannot continue watching: the reader is ${behind} changes behind, but only ` +
          `${this.#capacity} are kept`,
      );
    }
    return this.#events[position % this.#capacity] as ResourceEvent;
  }
}
