import { aborted, Backoff, type BackoffOptions, type Clock, systemClock } from "$lib/clock/mod.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";
import { Run } from "./_reconcile.ts";
import { type Controller, Dependencies, type DependencyEdge } from "./controller.ts";
import { type PaceLimits, PassTrigger } from "./pace.ts";
import { isStateError, type ResourceEvent, type State, StateError } from "./resource.ts";

/** Options for a controller engine. Only `state` is required. */
export interface EngineOptions {
  readonly state: State;
  /** Called with each failure of a controller and each line that controllers log. */
  readonly log?: (line: string) => void;
  /** Called when the result of `errors()` has changed. */
  readonly onErrors?: () => void;
  readonly clock?: Clock;
  readonly backoff?: BackoffOptions;
  readonly pace?: PaceLimits;
  /** Time limit of a pass in milliseconds. Default: 300,000. */
  readonly passLimitMs?: number;
  /**
   * Whether strong inputs may be managed outside of this engine, as in tests of a single
   * controller.
   */
  readonly outsideManagers?: boolean;
}

/**
 * Runs controllers independently of each other. One that throws is retried, one that hangs is
 * abandoned, and one that runs continuously is slowed down. Only the hardware watchdog helps
 * against a loop without await, which blocks the thread.
 */
export class ControllerEngine {
  readonly #options: EngineOptions;
  readonly #dependencies = new Dependencies();
  readonly #runners = new Map<string, Runner>();
  readonly #running = new Set<Promise<void>>();
  #signal: AbortSignal | undefined;

  constructor(options: EngineOptions) {
    this.#options = options;
  }

  /**
   * Adds a controller. Starts it immediately if the engine is running.
   *
   * @throws {StateError} conflict, when its name or one of its outputs is already taken
   */
  register(controller: Controller): void {
    this.#dependencies.add(controller);
    const { state, log = () => {}, clock = systemClock } = this.#options;
    const runner = new Runner(controller, {
      state,
      log,
      onErrors: this.#options.onErrors ?? (() => {}),
      clock,
      backoff: this.#options.backoff ?? {},
      pace: this.#options.pace ?? {},
      passLimitMs: this.#options.passLimitMs ?? 300_000,
    });
    this.#runners.set(controller.name, runner);
    if (this.#signal) this.#launch(runner, this.#signal);
  }

  /**
   * Runs the controllers until `signal` is aborted. Resolves when the last one has ended.
   *
   * @throws {StateError} conflict, when no controller manages a strong input
   */
  async run(signal: AbortSignal): Promise<void> {
    const unmanaged = this.#dependencies.unmanaged();
    if (unmanaged.length > 0 && !this.#options.outsideManagers) {
      throw new StateError(
        "conflict",
        `Cannot run controllers: no controller manages ${unmanaged.join(", ")}`,
      );
    }
    this.#signal = signal;
    for (const runner of this.#runners.values()) this.#launch(runner, signal);
    await aborted(signal);
    await Promise.all(this.#running);
  }

  /** The dependency graph. */
  edges(): DependencyEdge[] {
    return this.#dependencies.edges();
  }

  /** Whether no controller has pending work. */
  get idle(): boolean {
    return [...this.#runners.values()].every((runner) => runner.idle);
  }

  /** Returns the number of consecutive failures of a controller. */
  failures(name: string): number {
    return this.#runners.get(name)?.failures ?? 0;
  }

  /** Returns the last error of each controller that has not succeeded since, by its name. */
  errors(): Map<string, unknown> {
    const failing = [...this.#runners].filter(([, runner]) => runner.failures > 0);
    return new Map(failing.map(([name, { error }]) => [name, error]));
  }

  #launch(runner: Runner, signal: AbortSignal): void {
    const run = runner.execute(signal).finally(() => this.#running.delete(run));
    this.#running.add(run);
  }
}

export interface RunnerDeps {
  readonly state: State;
  readonly clock: Clock;
  readonly log: (line: string) => void;
  readonly onErrors: () => void;
  readonly backoff: BackoffOptions;
  readonly pace: PaceLimits;
  readonly passLimitMs: number;
}

/**
 * Maximum number of abandoned runs of a controller that still hang. If they wait for a dead disk,
 * each blocks one of the few threads for file I/O, which the whole process needs.
 */
const MAX_HANGING = 2;

/** Runs one controller: wakes it after changes and restarts it after failures. */
class Runner {
  readonly #backoff: Backoff;
  /** The `ended` promises of failed runs that have not returned yet. */
  readonly #hanging = new Set<Promise<void>>();
  readonly #trigger: PassTrigger;
  #ended = false;
  /** The last error. */
  error: unknown;

  constructor(readonly controller: Controller, readonly deps: RunnerDeps) {
    this.#backoff = new Backoff(deps.backoff);
    const onThrottle = () => this.#log("running too often; throttling");
    this.#trigger = new PassTrigger({ clock: deps.clock, pace: deps.pace, onThrottle });
  }

  /** Whether the controller has no pending work. */
  get idle(): boolean {
    return this.#ended || this.#trigger.idle;
  }

  get failures(): number {
    return this.#backoff.failures;
  }

  /** Runs the controller until `signal` is aborted or the controller returns. */
  async execute(signal: AbortSignal): Promise<void> {
    const over = new AbortController();
    const both = AbortSignal.any([signal, over.signal]);
    const watches = this.#watches(both);
    try {
      await this.#runWithRetries(both);
    } finally {
      this.#ended = true;
      over.abort();
      await Promise.all(watches);
    }
  }

  async #runWithRetries(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const run = new Run(this.controller, {
        ...this.deps,
        trigger: this.#trigger,
        log: (line) => this.#log(line),
        onSuccess: () => {
          const hadFailed = this.failures > 0;
          this.#backoff.reset();
          if (hadFailed) this.deps.onErrors();
        },
      });
      try {
        await run.execute(signal);
        if (!signal.aborted) this.#log("returned and will not be restarted");
        return;
      } catch (error) {
        if (signal.aborted) return;
        const waitMs = this.#backoff.next();
        this.error = error;
        this.deps.onErrors();
        this.#log(`failed, retrying in ${formatDuration(Math.round(waitMs))}: ${messageOf(error)}`);
        const ended = run.ended.finally(() => this.#hanging.delete(ended));
        this.#hanging.add(ended);
        await this.deps.clock.sleep(waitMs, signal);
        if (this.#hanging.size >= MAX_HANGING) {
          this.#log(`waiting for ${MAX_HANGING} stuck runs to finish`);
          await Promise.race([aborted(signal), ...this.#hanging]);
        }
        this.#trigger.request();
      }
    }
  }

  #watches(signal: AbortSignal): Promise<void>[] {
    const { inputs, outputs, name } = this.controller;
    return [
      ...inputs.map(({ kind, id }) =>
        this.#follow(
          () => this.deps.state.watch(kind, id === undefined ? { signal } : { id, signal }),
          () => true,
          signal,
        )
      ),
      // When finalizers of an old output are removed, it can be destroyed or recreated.
      ...outputs.map(({ kind }) =>
        this.#follow(
          () => this.deps.state.watch(kind, { signal }),
          (event) => isReleased(event, name),
          signal,
        )
      ),
    ];
  }

  /** Wakes the controller at each relevant event, and when events were missed. */
  async #follow(
    watch: () => AsyncIterable<ResourceEvent>,
    isRelevant: (event: ResourceEvent) => boolean,
    signal: AbortSignal,
  ): Promise<void> {
    const failures = new Backoff(this.deps.backoff);
    while (!signal.aborted) {
      try {
        for await (const event of watch()) if (isRelevant(event)) this.#trigger.request();
      } catch (error) {
        this.#trigger.request();
        if (isStateError(error, "overrun")) continue;
        this.#log(`watch failed: ${messageOf(error)}`);
        await this.deps.clock.sleep(failures.next(), signal);
      }
    }
  }

  #log(line: string): void {
    this.deps.log(`${this.controller.name}: ${line}`);
  }
}

function isReleased({ type, resource }: ResourceEvent, name: string): boolean {
  const { owner, phase, finalizers } = resource.metadata;
  return type !== "destroyed" && owner === name && phase === "tearingDown" &&
    finalizers.length === 0;
}
