import {
  describeResource,
  type Kind,
  kindKey,
  type Resource,
  sameKind,
  StateError,
} from "./resource.ts";

/** A kind or a single resource that a controller reads. Changes of it wake the controller. */
export interface Input {
  readonly kind: Kind;
  /**
   * The controller may add finalizers to a strong input, which must be an output of a registered
   * controller.
   */
  readonly strength: "weak" | "strong";
  readonly id?: string;
}

/** A kind that a controller writes. */
export interface Output {
  readonly kind: Kind;
  /** Whether the controller owns all resources of the kind or only those that it created. */
  readonly exclusive: boolean;
}

/** Returns an input that wakes the controller. */
export function weak(kind: Kind, id?: string): Input {
  return { kind: bare(kind), strength: "weak", ...(id === undefined ? {} : { id }) };
}

/** Returns an input that wakes the controller and may get its finalizers. */
export function strong(kind: Kind, id?: string): Input {
  return { kind: bare(kind), strength: "strong", ...(id === undefined ? {} : { id }) };
}

/** Returns an output that no other controller writes. */
export function exclusive(kind: Kind): Output {
  return { kind: bare(kind), exclusive: true };
}

/** Returns an output that several controllers write. Each resource has one owner. */
export function shared(kind: Kind): Output {
  return { kind: bare(kind), exclusive: false };
}

function bare({ namespace, type }: Kind): Kind {
  return { namespace, type };
}

/** Keeps its outputs up to date with its inputs. */
export interface Controller {
  /** Name such as `network.HostnameConfigController`. Also the owner of its outputs. */
  readonly name: string;
  readonly inputs: readonly Input[];
  readonly outputs: readonly Output[];
  /**
   * Reconciles until `rt` yields no more passes. If it throws, the engine logs the error and calls
   * it again.
   */
  run(rt: ControllerRuntime): Promise<void>;
}

/** The interface between a controller and the engine during one run. */
export interface ControllerRuntime {
  /** Aborted when this run is over. */
  readonly signal: AbortSignal;
  /**
   * Yields a pass at the start and after each change. Changes during a pass cause one more. The
   * end of a pass removes the outputs that it did not put, and resets the backoff.
   */
  passes(): AsyncGenerator<Pass, void>;
  /** Requests a pass, for a change outside of the resource state. */
  wake(): void;
  /** Requests a pass after each change of a value outside of the state, until this run is over. */
  wakeOn(value: { watch(signal: AbortSignal): AsyncIterable<unknown> }): void;
  /** Logs a line with the controller's name. */
  log(line: string): void;
}

/**
 * One reconciliation: reads inputs and writes outputs. Throws for kinds that the controller did
 * not declare.
 */
export interface Pass {
  /** Returns a spec, or undefined when the resource does not exist or is being torn down. */
  find<Spec>(kind: Kind<Spec>, id: string): Promise<Spec | undefined>;
  /** Returns a resource, even while it is being torn down. */
  resource<Spec>(kind: Kind<Spec>, id: string): Promise<Resource<Spec> | undefined>;
  /** Returns all resources of a kind sorted by ID, including those that are being torn down. */
  list<Spec>(kind: Kind<Spec>): Promise<Resource<Spec>[]>;
  /** Creates or updates an output. Recreates one that is being torn down once that is complete. */
  put<Spec>(kind: Kind<Spec>, id: string, spec: Spec): Promise<void>;
  /**
   * Removes an output now. Putting it again in the same pass creates a new resource with version
   * 1.
   */
  drop(kind: Kind, id: string): Promise<void>;
  /** Keeps the outputs that this pass does not put. */
  keepOutputs(): void;
  /** Requests the next pass after at most `ms` milliseconds. */
  requeueAfter(ms: number): void;
  /** Like `requeueAfter`, but later while the node is at rest. For checks that rarely fail. */
  pollAfter(ms: number): void;
  /** Adds a finalizer to a strong input. Default: the controller's name. */
  addFinalizer(kind: Kind, id: string, finalizer?: string): Promise<void>;
  /** Removes a finalizer from a strong input. */
  removeFinalizer(kind: Kind, id: string, finalizer?: string): Promise<void>;
}

type DeclaredController = Pick<Controller, "name" | "inputs" | "outputs">;

/**
 * Checks that the controller declared this kind as an input or output.
 * @throws {StateError} refused
 */
export function checkRead(controller: DeclaredController, kind: Kind, id?: string): void {
  const { name, inputs, outputs } = controller;
  if (outputs.some((output) => sameKind(output.kind, kind))) return;
  if (
    inputs.some((input) => sameKind(input.kind, kind) && [undefined, id].includes(input.id))
  ) return;
  throw accessError(name, "read", kind, id, "an input");
}

/**
 * Checks that the controller declared this kind as an output.
 * @throws {StateError} refused
 */
export function checkWrite({ name, outputs }: DeclaredController, kind: Kind, id: string): void {
  if (outputs.some((output) => sameKind(output.kind, kind))) return;
  throw accessError(name, "write", kind, id, "an output");
}

/**
 * Checks that the controller declared this kind as a strong input.
 * @throws {StateError} refused
 */
export function checkFinalizer({ name, inputs }: DeclaredController, kind: Kind, id: string): void {
  const isStrong = inputs.some((input) =>
    input.strength === "strong" && sameKind(input.kind, kind) && [undefined, id].includes(input.id)
  );
  if (!isStrong) throw accessError(name, "change finalizers of", kind, id, "a strong input");
}

function accessError(
  name: string,
  action: string,
  kind: Kind,
  id: string | undefined,
  needed: string,
): StateError {
  const what = describeResource(kind, id ?? "*");
  return new StateError("refused", `Cannot ${action} ${what}: not ${needed} of "${name}"`);
}

/** An edge of the dependency graph. */
export interface DependencyEdge {
  readonly controller: string;
  readonly type: "manages" | "strong" | "weak";
  readonly kind: Kind;
  /** Set when the controller depends on a single resource. */
  readonly id?: string;
}

/** The inputs and outputs of all controllers. Rejects conflicting ones. */
export class Dependencies {
  readonly #controllers = new Map<string, DeclaredController>();
  readonly #writers = new Map<string, { name: string; exclusive: boolean }>();

  /**
   * Adds a controller.
   * @throws {StateError} conflict, when its name or an output is already taken
   */
  add(controller: DeclaredController): void {
    const { name, outputs } = controller;
    if (this.#controllers.has(name)) throw registrationError(name, "the name is already taken");
    if (outputs.filter(({ exclusive }) => exclusive).length > 1) {
      throw registrationError(name, "it has more than one exclusive output");
    }
    for (const { kind, exclusive } of outputs) {
      const known = this.#writers.get(kindKey(kind));
      if (known && (exclusive || known.exclusive)) {
        throw registrationError(name, `${kindKey(kind)} is managed by "${known.name}"`);
      }
    }
    for (const { kind, exclusive } of outputs) {
      this.#writers.set(kindKey(kind), { name, exclusive });
    }
    this.#controllers.set(name, controller);
  }

  /**
   * Returns the strong inputs that no registered controller manages. They would never be torn
   * down.
   */
  unmanaged(): string[] {
    return [...this.#controllers.values()].flatMap(({ name, inputs }) =>
      inputs.filter(({ strength, kind }) =>
        strength === "strong" && !this.#writers.has(kindKey(kind))
      ).map(({ kind }) => `${kindKey(kind)} of "${name}"`)
    );
  }

  /** Returns all edges: controllers in order of registration, each with its outputs first. */
  edges(): DependencyEdge[] {
    return [...this.#controllers.values()].flatMap(({ name, inputs, outputs }) => [
      ...outputs.map(({ kind }): DependencyEdge => ({ controller: name, type: "manages", kind })),
      ...inputs.map(({ kind, strength, id }): DependencyEdge => ({
        controller: name,
        type: strength,
        kind,
        ...(id === undefined ? {} : { id }),
      })),
    ]);
  }
}

function registrationError(name: string, why: string): StateError {
  return new StateError("conflict", `Cannot register controller "${name}": ${why}`);
}
