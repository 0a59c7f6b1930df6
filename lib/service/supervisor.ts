import type { Clock } from "$lib/clock/mod.ts";
import { ServiceStateEvent_Action } from "$proto/machine/machine_pb.ts";
import { hideLogins, messageOf } from "$lib/text/mod.ts";
import { Wake } from "./latest.ts";
import {
  type RunReport,
  type Service,
  type ServiceState,
  SkipService,
  watchHealth,
} from "./service.ts";

/** Dependencies of a supervisor. */
export interface SupervisorDeps {
  readonly record: ServiceRecord;
  readonly clock: Clock;
  /** Delay before the first restart in milliseconds. It doubles with each further failure. */
  readonly backoffMs: number;
  /** Resolves once all these services are up. Rejects when `signal` is aborted first. */
  readonly waitForUp: (ids: readonly string[], signal: AbortSignal) => Promise<void>;
}

/** The longest delay before a restart in milliseconds. */
const MAX_BACKOFF_MS = 160_000;
/** How long a service must be healthy before its restart delay is reset. */
const HEALTHY_MS = 60_000;

/** Returns the delay before the restart that follows this number of failures in a row. */
function restartDelay(firstMs: number, failures: number): number {
  return Math.min(firstMs * 2 ** Math.min(failures - 1, 30), Math.max(firstMs, MAX_BACKOFF_MS));
}

/**
 * Starts one service and restarts it until it is stopped. Errors become states with a message, so
 * a failing service does not affect others.
 */
export class Supervisor {
  readonly #service: Service;
  readonly #deps: SupervisorDeps;
  readonly #retry = new Wake();
  /** The last call of #runUntilStopped(), until it has ended. */
  #current: { stop: AbortController; ended: Promise<void> } | undefined;
  #failures = 0;
  #healthySinceMs: number | undefined;

  constructor(service: Service, deps: SupervisorDeps) {
    this.#service = service;
    this.#deps = deps;
  }

  /** Starts the service unless it is running. One that is stopping is started again afterwards. */
  start(): void {
    const previous = this.#current;
    if (previous && !previous.stop.signal.aborted) return;
    const stop = new AbortController();
    const run = () => this.#runUntilStopped(stop.signal);
    // Start synchronously where possible, so that callers do not see the previous state.
    const running = previous ? previous.ended.then(run) : run();
    const current = {
      stop,
      ended: running.finally(() => {
        if (this.#current === current) this.#current = undefined;
      }),
    };
    this.#current = current;
  }

  /** Restarts a failed service now instead of after its delay. Does nothing in any other state. */
  retry(): void {
    this.#retry.notify();
  }

  /** Stops the service. Resolves when it has stopped completely. */
  async stop(): Promise<void> {
    if (!this.#current) return;
    this.#current.stop.abort();
    await this.#current.ended;
  }

  /** Runs attempts until the service is stopped, or ends and should not be restarted. */
  async #runUntilStopped(stop: AbortSignal): Promise<void> {
    const { record, backoffMs } = this.#deps;
    let fault: string | undefined;
    this.#failures = 0;
    while (!stop.aborted) {
      fault = await this.#attempt(stop);
      if (record.state === "Skipped") return;
      if (stop.aborted || this.#service.restart === "never") break;
      const what = fault ?? "Service exited unexpectedly";
      const delayMs = restartDelay(backoffMs, ++this.#failures);
      record.set("Waiting", `${what}, restarting in ${delayMs / 1000} s`);
      fault = undefined;
      await this.#pause(delayMs, stop);
    }
    if (fault) record.set("Failed", fault);
    else record.set("Finished", "Service finished successfully");
  }

  /** Waits for this time, for retry() or for the stop, whichever is first. */
  async #pause(ms: number, stop: AbortSignal): Promise<void> {
    const over = new AbortController();
    const signal = AbortSignal.any([stop, over.signal]);
    await Promise.race([this.#deps.clock.sleep(ms, signal), this.#retry.next(signal)]);
    over.abort();
  }

  /** Forgets earlier failures once the service has been healthy for long enough. */
  #noteHealth(healthy: boolean): void {
    const nowMs = this.#deps.clock.monotonic();
    if (!healthy) this.#healthySinceMs = undefined;
    else this.#healthySinceMs ??= nowMs;
    if (nowMs - (this.#healthySinceMs ?? nowMs) >= HEALTHY_MS) this.#failures = 0;
  }

  /**
   * Starts and runs the service once. Returns the error, or undefined when it ended by itself or
   * was stopped.
   */
  async #attempt(stop: AbortSignal): Promise<string | undefined> {
    const { record } = this.#deps;
    let step = "Condition failed";
    try {
      const waiting = this.#waitForDependencies(stop);
      if (waiting) await waiting;
      if (stop.aborted) return undefined;
      step = "Preparation failed";
      record.set("Preparing", "Preparing to start");
      await this.#service.prepare?.(stop, {
        preparing: (message) => {
          if (!stop.aborted) record.prepare(message);
        },
      });
      if (stop.aborted) return undefined;
      step = "Error running the service";
      await this.#run(stop);
      return undefined;
    } catch (error) {
      if (error instanceof SkipService) {
        record.set("Skipped", `Service skipped: ${error.message}`);
        return undefined;
      }
      const stopped = stop.aborted && (error === stop.reason || isAbort(error));
      return stopped ? undefined : `${step}: ${messageOf(error)}`;
    }
  }

  /** Waits for the services that this one depends on. Returns undefined when there are none. */
  #waitForDependencies(stop: AbortSignal): Promise<void> | undefined {
    const { record, waitForUp } = this.#deps;
    const { dependsOn = [] } = this.#service;
    if (dependsOn.length === 0) return undefined;
    const conditions = dependsOn.map((id) => `service "${id}" to be "up"`);
    record.set("Waiting", `Waiting for ${conditions.join(", ")}`);
    return waitForUp(dependsOn, stop);
  }

  async #run(stop: AbortSignal): Promise<void> {
    const { record, clock } = this.#deps;
    const ended = new AbortController();
    let checks: Promise<void> | undefined;
    const report: RunReport = {
      preparing: (message) => {
        if (!ended.signal.aborted && !stop.aborted) record.prepare(message);
      },
      running: (message) => {
        if (ended.signal.aborted || stop.aborted) return;
        record.set("Running", message);
        if (!this.#service.health) this.#noteHealth(true);
        if (!this.#service.health || checks) return;
        const signal = AbortSignal.any([ended.signal, stop]);
        const onResult = (healthy: boolean, message: string) => {
          record.setHealth(healthy, message);
          this.#noteHealth(healthy);
        };
        checks = watchHealth(this.#service.health, { clock, signal, onResult });
      },
      stopping: (message) => {
        if (!ended.signal.aborted) record.set("Stopping", message);
      },
    };
    const onStop = () => record.set("Stopping", "Stopping the service");
    stop.addEventListener("abort", onStop, { once: true });
    try {
      await this.#service.run(stop, report);
    } finally {
      stop.removeEventListener("abort", onStop);
      ended.abort();
      await checks;
      if (record.up) this.#noteHealth(true);
      this.#noteHealth(false);
    }
  }
}

function isAbort(error: unknown): boolean {
  return error instanceof Error && error.name === "AbortError";
}

/** Number of state events kept per service. */
export const MAX_STATE_EVENTS = 64;

/** An entry in a service's history. */
export interface StateEvent {
  readonly state: ServiceState;
  readonly message: string;
  /** Wall time in milliseconds. */
  readonly atMs: number;
}

/** The health of a service after its last check. */
export interface ServiceHealth {
  /** No check has finished since the service started, or it has no health check. */
  readonly unknown: boolean;
  readonly healthy: boolean;
  readonly lastMessage: string;
  /** Wall time of the last change in milliseconds. */
  readonly lastChangeMs: number;
}

/** State, health and history of a service. */
export interface ServiceStatus {
  readonly id: string;
  readonly state: ServiceState;
  readonly health: ServiceHealth;
  /**
   * Whether dependents may start: the service is skipped, finished, or running. If it has a health check,
   * the last result must be healthy.
   */
  readonly up: boolean;
  /** The last 64 events, oldest first. */
  readonly events: readonly StateEvent[];
}

/** Returns the action in the API's ServiceStateEvent for a state. */
export function stateAction(state: ServiceState): ServiceStateEvent_Action {
  const name = state.toUpperCase() as keyof typeof ServiceStateEvent_Action;
  return ServiceStateEvent_Action[name];
}

/** Records the state, health and history of one service. Calls `onEvent` for every change. */
export class ServiceRecord {
  #state: ServiceState = "Initialized";
  #health: ServiceHealth;
  #events: StateEvent[] = [];

  constructor(
    readonly id: string,
    readonly options: {
      readonly hasHealthCheck: boolean;
      readonly now: () => number;
      readonly onEvent: (id: string, event: StateEvent, health: ServiceHealth) => void;
    },
  ) {
    this.#health = this.#unknownHealth();
  }

  get state(): ServiceState {
    return this.#state;
  }

  get up(): boolean {
    if (this.#state === "Skipped" || this.#state === "Finished") return true;
    return this.#state === "Running" && (!this.options.hasHealthCheck || this.#health.healthy);
  }

  get status(): ServiceStatus {
    return {
      id: this.id,
      state: this.#state,
      health: this.#health,
      up: this.up,
      events: [...this.#events],
    };
  }

  /**
   * Enters `state` with `message` as the reason. Health is unknown unless the service is running.
   */
  set(state: ServiceState, message: string): void {
    if (state !== this.#state && !this.#health.unknown) this.#health = this.#unknownHealth();
    this.#state = state;
    this.#add(message);
  }

  /**
   * Records what the service waits for before it starts. Ignores a message already recorded since the service
   * entered `Preparing`: a service that waits for other machines can alternate between errors for hours.
   */
  prepare(text: string): void {
    const message = hideLogins(text);
    const start = this.#events.findLastIndex(({ state }) => state !== "Preparing") + 1;
    if (this.#events.slice(start).some((event) => event.message === message)) return;
    this.set("Preparing", message);
  }

  /**
   * Records the result of a health check. `text` is the reason if it failed, otherwise a warning
   * or empty. Only a change is an event.
   */
  setHealth(healthy: boolean, text: string): void {
    if (this.#state !== "Running") return;
    const message = hideLogins(text);
    const changed = this.#health.unknown || this.#health.healthy !== healthy;
    const isNewWarning = healthy && message !== this.#health.lastMessage;
    const lastChangeMs = changed ? this.options.now() : this.#health.lastChangeMs;
    this.#health = { unknown: false, healthy, lastMessage: message, lastChangeMs };
    if (!changed && !isNewWarning) return;
    if (!healthy) this.#add(`Health check failed: ${message}`);
    else this.#add(message === "" ? "Health check successful" : `Health check warning: ${message}`);
  }

  /** Clients that may not read the configuration can read the events, so these contain no logins. */
  #add(text: string): void {
    const event = { state: this.#state, message: hideLogins(text), atMs: this.options.now() };
    this.#events = [...this.#events.slice(1 - MAX_STATE_EVENTS), event];
    try {
      this.options.onEvent(this.id, event, this.#health);
    } catch {
      // A failing log or event sink must not stop the service.
    }
  }

  #unknownHealth(): ServiceHealth {
    return { unknown: true, healthy: false, lastMessage: "", lastChangeMs: this.options.now() };
  }
}
