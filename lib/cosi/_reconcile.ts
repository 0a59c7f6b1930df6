import { aborted, type Clock } from "$lib/clock/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import {
  checkFinalizer,
  checkRead,
  checkWrite,
  type Controller,
  type ControllerRuntime,
  type Pass,
} from "./controller.ts";
import type { PassTrigger } from "./pace.ts";
import {
  isStateError,
  type Kind,
  kindKey,
  type Resource,
  type State,
  StateError,
} from "./resource.ts";

export interface RunDeps {
  readonly state: State;
  readonly clock: Clock;
  readonly trigger: PassTrigger;
  readonly log: (line: string) => void;
  /** Time limit of a pass in milliseconds. A run with a longer pass is abandoned. */
  readonly passLimitMs: number;
  /** Called after each successful pass. */
  readonly onSuccess: () => void;
}

/** Time in milliseconds for a controller to return after its signal was aborted. */
const STOP_TIMEOUT_MS = 1_000;

/** One run of a controller until it returns or fails. */
export class Run implements ControllerRuntime {
  readonly #over = new AbortController();
  readonly #stuck = Promise.withResolvers<never>();
  readonly #ended = Promise.withResolvers<void>();
  #pass: StatePass | undefined;
  #passStartedMs = 0;
  #guarded = false;

  constructor(readonly controller: Controller, readonly deps: RunDeps) {
    // It may reject when nothing awaits it any more.
    this.#stuck.promise.catch(() => {});
  }

  get signal(): AbortSignal {
    return this.#over.signal;
  }

  /** Resolves when the controller has returned or failed, also if it was abandoned before. */
  get ended(): Promise<void> {
    return this.#ended.promise;
  }

  wakeOn(value: { watch(signal: AbortSignal): AsyncIterable<unknown> }): void {
    void (async () => {
      for await (const _ of value.watch(this.signal)) this.wake();
    })();
  }

  wake(): void {
    this.deps.trigger.request();
  }

  log(line: string): void {
    this.deps.log(line);
  }

  /**
   * Resolves when the controller returns, and rejects with its error. Abandons a controller that
   * ignores its signal or exceeds the time limit, and closes its pass.
   */
  async execute(signal: AbortSignal): Promise<void> {
    const ended = new AbortController();
    const stopped = this.#stopped(signal, ended.signal);
    try {
      await Promise.race([this.#call(), stopped, this.#stuck.promise]);
    } finally {
      ended.abort();
      this.#end();
    }
  }

  async *passes(): AsyncGenerator<Pass, void> {
    const { trigger, clock, state } = this.deps;
    let next = { againMs: Infinity, pollMs: Infinity };
    while (true) {
      await trigger.next(next.againMs, this.signal, next.pollMs);
      if (this.signal.aborted) return;
      const pass = new StatePass(this.controller, state);
      this.#pass = pass;
      this.#passStartedMs = clock.monotonic();
      if (!this.#guarded) this.#guard();
      try {
        yield pass;
        await pass.finish();
      } finally {
        pass.close();
        this.#pass = undefined;
      }
      next = { againMs: pass.againMs, pollMs: pass.pollMs };
      this.deps.onSuccess();
    }
  }

  /**
   * Runs the controller. It is async, so that an error before the controller's first await also
   * rejects.
   */
  async #call(): Promise<void> {
    try {
      await this.controller.run(this);
    } finally {
      this.#ended.resolve();
    }
  }

  /**
   * Resolves when the controller has ignored its aborted signal for too long, or after the run
   * `ended`.
   */
  async #stopped(signal: AbortSignal, ended: AbortSignal): Promise<void> {
    await aborted(AbortSignal.any([signal, ended]));
    this.#end();
    await this.deps.clock.sleep(STOP_TIMEOUT_MS, ended);
  }

  /** Rejects when a pass takes too long. Uses one timer for many passes, and none while idle. */
  async #guard(): Promise<void> {
    const { clock, passLimitMs } = this.deps;
    this.#guarded = true;
    while (this.#pass && !this.signal.aborted) {
      const leftMs = this.#passStartedMs + passLimitMs - clock.monotonic();
      if (leftMs <= 0) {
        const fault = `the pass took longer than ${formatDuration(passLimitMs)}`;
        this.#stuck.reject(new Error(`Cannot reconcile: ${fault}`));
        break;
      }
      await clock.sleep(leftMs, this.signal);
    }
    this.#guarded = false;
  }

  #end(): void {
    this.#over.abort();
    this.#pass?.close();
    this.deps.trigger.stop();
  }
}

/** Access to the state during one pass. Unusable after `close`. */
class StatePass implements Pass {
  readonly #put = new Set<string>();
  #keep = false;
  #open = true;
  #againMs = Infinity;
  /** Like `againMs`, for `pollAfter()`. */
  pollMs = Infinity;

  constructor(readonly controller: Controller, readonly state: State) {}

  /**
   * Time until the next pass that the controller requested in milliseconds. Infinity when it
   * requested none.
   */
  get againMs(): number {
    return this.#againMs;
  }

  /** Ends the pass. Later calls throw. */
  close(): void {
    this.#open = false;
  }

  async find<Spec>(kind: Kind<Spec>, id: string): Promise<Spec | undefined> {
    const resource = await this.resource(kind, id);
    return resource?.metadata.phase === "running" ? resource.spec : undefined;
  }

  async resource<Spec>(kind: Kind<Spec>, id: string): Promise<Resource<Spec> | undefined> {
    this.#check();
    checkRead(this.controller, kind, id);
    return await this.state.resource(kind, id);
  }

  async list<Spec>(kind: Kind<Spec>): Promise<Resource<Spec>[]> {
    this.#check();
    checkRead(this.controller, kind);
    return await this.state.list(kind);
  }

  async put<Spec>(kind: Kind<Spec>, id: string, spec: Spec): Promise<void> {
    this.#check();
    checkWrite(this.controller, kind, id);
    this.#put.add(`${kindKey(kind)}/${id}`);
    const owner = { owner: this.controller.name };
    const current = await this.state.resource(kind, id);
    this.#check();
    if (current?.metadata.phase === "running") {
      await this.state.update(kind, id, spec, owner);
      return;
    }
    if (current) {
      // The old resource still has finalizers. The runtime wakes the controller when they are
      // removed.
      if (current.metadata.finalizers.length > 0) return;
      await this.state.destroy(kind, id, owner);
      this.#check();
    }
    await this.state.create(kind, id, spec, owner);
  }

  async drop(kind: Kind, id: string): Promise<void> {
    this.#check();
    checkWrite(this.controller, kind, id);
    this.#put.delete(`${kindKey(kind)}/${id}`);
    await this.#drop(kind, id);
  }

  keepOutputs(): void {
    this.#keep = true;
  }

  requeueAfter(ms: number): void {
    this.#againMs = Math.min(this.#againMs, Math.max(0, ms));
  }

  pollAfter(ms: number): void {
    this.pollMs = Math.min(this.pollMs, ms);
  }

  async addFinalizer(kind: Kind, id: string, finalizer = this.controller.name): Promise<void> {
    this.#check();
    checkFinalizer(this.controller, kind, id);
    await this.state.addFinalizer(kind, id, finalizer);
  }

  async removeFinalizer(kind: Kind, id: string, finalizer = this.controller.name): Promise<void> {
    this.#check();
    checkFinalizer(this.controller, kind, id);
    await this.state.removeFinalizer(kind, id, finalizer);
  }

  /** Removes the controller's outputs that this pass did not put. */
  async finish(): Promise<void> {
    if (this.#keep) return;
    for (const { kind } of this.controller.outputs) {
      for (const { metadata } of await this.state.list(kind)) {
        if (metadata.owner !== this.controller.name) continue;
        if (!this.#put.has(`${kindKey(kind)}/${metadata.id}`)) await this.#drop(kind, metadata.id);
      }
    }
  }

  /** Destroys a resource without finalizers immediately, so watchers see no teardown phase. */
  async #drop(kind: Kind, id: string): Promise<void> {
    const owner = { owner: this.controller.name };
    try {
      this.#check();
      await this.state.destroy(kind, id, owner);
    } catch (error) {
      if (isStateError(error, "notFound")) return;
      if (!isStateError(error, "conflict")) throw error;
      this.#check();
      await this.state.teardown(kind, id, owner);
    }
  }

  #check(): void {
    if (this.#open) return;
    throw new StateError(
      "refused",
      `Cannot continue in "${this.controller.name}": the pass is over`,
    );
  }
}
