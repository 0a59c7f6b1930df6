/** Resources, and the interface of the state that stores them. */

/** `tearingDown`: the resource will be destroyed once its finalizers are removed. */
export type Phase = "running" | "tearingDown";

export interface Metadata {
  readonly namespace: string;
  readonly type: string;
  readonly id: string;
  /** Starts at 1 and increases with each change. 0 marks a tombstone. */
  readonly version: number;
  /** The controller that may change it. Empty when every controller may. */
  readonly owner: string;
  readonly phase: Phase;
  /** Names that must be removed before it can be destroyed, in order of addition. */
  readonly finalizers: readonly string[];
  /** Wall time in milliseconds. */
  readonly createdMs: number;
  /** Wall time in milliseconds of the last change. */
  readonly updatedMs: number;
}

/** An object in the state of the system. Deeply frozen, so it never changes. */
export interface Resource<Spec = unknown> {
  readonly metadata: Metadata;
  readonly spec: Spec;
}

/** Returns a placeholder for a missing resource, with version 0 and no spec. */
export function tombstone(kind: Kind, id: string, nowMs: number): Resource<undefined> {
  const metadata: Metadata = {
    namespace: kind.namespace,
    type: kind.type,
    id,
    version: 0,
    owner: "",
    phase: "running",
    finalizers: [],
    createdMs: nowMs,
    updatedMs: nowMs,
  };
  return { metadata, spec: undefined };
}

/** Whether the resource is a placeholder for a missing one. */
export function isTombstone({ metadata }: Resource): boolean {
  return metadata.version === 0;
}

/** The resources of one type in one namespace. `Spec` is the type of their specs. */
export interface Kind<Spec = unknown> {
  readonly namespace: string;
  /** Type such as `Services.v1alpha1.talos.dev`. */
  readonly type: string;
  /** Never set. Carries the type of the spec. */
  readonly specType?: Spec;
}

/** Returns the kind of the same type in another namespace. */
export function inNamespace<Spec>({ type }: Kind<Spec>, namespace: string): Kind<Spec> {
  return { namespace, type };
}

export function sameKind(a: Kind, b: Kind): boolean {
  return a.type === b.type && a.namespace === b.namespace;
}

/** Returns a unique string for a kind. Types never contain a slash. */
export function kindKey({ namespace, type }: Kind): string {
  return `${namespace}/${type}`;
}

/** Formats a resource for error messages. */
export function describeResource(kind: Kind, id: string): string {
  return `${kind.type} "${kind.namespace}/${id}"`;
}

/** Results of frozenCopy. They never change and need no second copy. */
const frozenCopies = new WeakSet<object>();

/**
 * Returns a deeply frozen copy without undefined fields, so that all readers of a state can share
 * one spec.
 *
 * @throws {StateError} invalid, when it contains anything but primitives, arrays and plain
 * objects
 */
export function frozenCopy<T>(value: T): T {
  return copy(value, 0) as T;
}

/**
 * Caches the results of `derive` per spec, because specs in a state never change. Does not cache
 * results for other values.
 */
export function oncePerSpec<S extends object, T>(derive: (spec: S) => T): (spec: S) => T {
  const known = new WeakMap<S, { readonly value: T }>();
  return (spec) => {
    const found = known.get(spec) ?? { value: derive(spec) };
    if (frozenCopies.has(spec)) known.set(spec, found);
    return found.value;
  };
}

/**
 * Maximum depth of a spec: more than any reasonable one has, and far below the limit of the stack.
 */
const MAX_DEPTH = 200;

function copy(value: unknown, depth: number): unknown {
  if (typeof value === "function" || typeof value === "symbol") throw notPlain(typeof value);
  if (typeof value !== "object" || value === null || frozenCopies.has(value)) return value;
  if (depth > MAX_DEPTH) {
    throw new StateError("invalid", `Cannot store spec: nested more than ${MAX_DEPTH} deep`);
  }
  const made = Array.isArray(value)
    ? value.map((item) => copy(item, depth + 1))
    : copyObject(value, depth);
  frozenCopies.add(Object.freeze(made));
  return made;
}

function copyObject(value: object, depth: number): Record<string, unknown> {
  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype !== Object.prototype && prototype !== null) throw notPlain(value.constructor.name);
  const made: Record<string, unknown> = {};
  for (const [key, field] of Object.entries(value)) {
    if (field === undefined) continue;
    const frozen = copy(field, depth + 1);
    // Assigning to "__proto__" would set the prototype instead of a field.
    if (key === "__proto__") Object.defineProperty(made, key, { value: frozen, enumerable: true });
    else made[key] = frozen;
  }
  return made;
}

function notPlain(name: string): StateError {
  return new StateError("invalid", `Cannot store spec: ${name} is not plain data`);
}

/** Whether two plain values are equal. The order of fields does not matter. */
export function sameValue(a: unknown, b: unknown): boolean {
  if (Object.is(a, b)) return true;
  if (typeof a !== "object" || typeof b !== "object" || a === null || b === null) return false;
  if (Array.isArray(a) || Array.isArray(b)) {
    return Array.isArray(a) && Array.isArray(b) && a.length === b.length &&
      a.every((item, index) => sameValue(item, b[index]));
  }
  const fields = Object.entries(a);
  if (fields.length !== Object.keys(b).length) return false;
  return fields.every(([key, value]) =>
    Object.hasOwn(b, key) && sameValue(value, (b as Record<string, unknown>)[key])
  );
}

/**
 * Why an operation on a state failed:
 * - `notFound`: the resource does not exist
 * - `conflict`: it was changed in the meantime or is in use
 * - `phase`: it is being torn down
 * - `owner`: another controller owns it
 * - `refused`: the controller did not declare the kind, or its pass is over
 * - `overrun`: the watcher was too slow
 * - `invalid`: the spec is not plain data, or the ID is empty
 */
export type StateFault =
  | "notFound"
  | "conflict"
  | "phase"
  | "owner"
  | "refused"
  | "overrun"
  | "invalid";

/** Thrown by all operations on a state. Check its `kind` instead of its class. */
export class StateError extends Error {
  override readonly name = "StateError";

  constructor(readonly kind: StateFault, message: string) {
    super(message);
  }
}

export function isStateError(error: unknown, kind: StateFault): boolean {
  return error instanceof StateError && error.kind === kind;
}

/** A change of a resource. `destroyed` events have its last version or a tombstone. */
export interface ResourceEvent<Spec = unknown> {
  readonly type: "created" | "updated" | "destroyed";
  readonly resource: Resource<Spec>;
}

export interface WatchOptions {
  /** Watches a single resource. Default: all of the kind. */
  readonly id?: string;
  /** Ends the watch when aborted. */
  readonly signal?: AbortSignal;
}

/** The read operations of a state. The resource API offers them too. */
export interface StateReader {
  resource<Spec>(kind: Kind<Spec>, id: string): Promise<Resource<Spec> | undefined>;
  /** Returns all resources of a kind, sorted by ID. */
  list<Spec>(kind: Kind<Spec>): Promise<Resource<Spec>[]>;
  /**
   * Yields the existing resources as `created`, sorted by ID, then each change in order. For a
   * single missing resource, the first event is `destroyed` with a tombstone.
   *
   * @throws {StateError} overrun while iterating, when changes were dropped before they were read
   */
  watch<Spec>(kind: Kind<Spec>, options?: WatchOptions): AsyncGenerator<ResourceEvent<Spec>, void>;
}

export interface WriteOptions {
  /** The controller that makes the change. Only its owner can change a resource that has one. */
  readonly owner?: string;
}

/** Stores resources by kind and ID. All errors are StateErrors. */
export interface State extends StateReader {
  /**
   * Creates a resource with version 1.
   * @throws {StateError} conflict, when it already exists
   */
  create<Spec>(
    kind: Kind<Spec>,
    id: string,
    spec: Spec,
    options?: WriteOptions,
  ): Promise<Resource<Spec>>;
  /**
   * Replaces a spec. An equal spec does not change the version.
   *
   * @throws {StateError} notFound; conflict, when `version` is not the current one; phase, when
   * it is being torn down; owner
   */
  update<Spec>(
    kind: Kind<Spec>,
    id: string,
    spec: Spec,
    options?: WriteOptions & { readonly version?: number },
  ): Promise<Resource<Spec>>;
  /**
   * Starts to tear down a resource. Returns whether it has no finalizers and can be destroyed.
   * @throws {StateError} notFound, owner
   */
  teardown(kind: Kind, id: string, options?: WriteOptions): Promise<boolean>;
  /**
   * Destroys a resource.
   * @throws {StateError} notFound; owner; conflict, when it has finalizers
   */
  destroy(kind: Kind, id: string, options?: WriteOptions): Promise<void>;
  /**
   * Adds a finalizer, which prevents destruction.
   * @throws {StateError} notFound; phase, when it is being torn down
   */
  addFinalizer(kind: Kind, id: string, finalizer: string): Promise<void>;
  /**
   * Removes a finalizer. Does nothing when it is not present.
   * @throws {StateError} notFound
   */
  removeFinalizer(kind: Kind, id: string, finalizer: string): Promise<void>;
}

/** Returns a spec, or undefined when the resource does not exist. */
export async function find<Spec>(
  state: StateReader,
  kind: Kind<Spec>,
  id: string,
): Promise<Spec | undefined> {
  return (await state.resource(kind, id))?.spec;
}

/**
 * Returns a spec.
 * @throws {StateError} notFound
 */
export async function get<Spec>(state: StateReader, kind: Kind<Spec>, id: string): Promise<Spec> {
  const resource = await state.resource(kind, id);
  if (resource) return resource.spec;
  throw new StateError("notFound", `Cannot read ${describeResource(kind, id)}: it does not exist`);
}

/** Updates a resource, or creates it if it does not exist. */
export async function put<Spec>(
  state: Pick<State, "create" | "update">,
  kind: Kind<Spec>,
  id: string,
  spec: Spec,
): Promise<void> {
  try {
    await state.update(kind, id, spec);
  } catch (error) {
    if (!isStateError(error, "notFound")) throw error;
    await state.create(kind, id, spec);
  }
}

/**
 * Waits until `holds` returns true for a spec (undefined while it does not exist) and returns it.
 * By default waits until the resource exists. Restarts the watch when it missed changes.
 *
 * @throws the reason of `signal` when it is aborted first
 */
export async function until<Spec>(
  state: StateReader,
  kind: Kind<Spec>,
  id: string,
  signal: AbortSignal,
  holds: (spec: Spec | undefined) => boolean = (spec) => spec !== undefined,
): Promise<Spec | undefined> {
  while (!signal.aborted) {
    try {
      for await (const { type, resource } of state.watch(kind, { id, signal })) {
        const spec = type === "destroyed" || isTombstone(resource) ? undefined : resource.spec;
        if (holds(spec)) return spec;
      }
    } catch (error) {
      if (!isStateError(error, "overrun")) throw error;
    }
  }
  throw signal.reason;
}
