import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { explaining, type Problem } from "$lib/problems/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { ServiceStateEventSchema } from "$proto/machine/machine_pb.ts";
import type { EventRing } from "./events.ts";
import type { ProcessControl } from "./hang.ts";
import { Wake } from "./latest.ts";
import { ServiceRecord, type ServiceStatus, stateAction } from "./record.ts";
import type { Service } from "./service.ts";
import { Supervisor } from "./supervisor.ts";

export interface ServiceManagerOptions {
  /** Receives a ServiceStateEvent for each change. */
  readonly events?: EventRing;
  /** Called with a line for each change. */
  readonly log?: (line: string) => void;
  readonly clock?: Clock;
  /**
   * Delay before the first restart of a failed service in milliseconds. Default: 5,000. It doubles
   * with each further failure, and starts over once the service was healthy for a minute.
   */
  readonly backoffMs?: number;
  /**
   * Time in milliseconds that a stop waits for the dependents, and then again for the service
   * itself. Default: 30,000.
   */
  readonly stopLimitMs?: number;
  /** Default: a process that hangs is never killed. */
  readonly processes?: ProcessControl;
}

interface Entry {
  readonly service: Service;
  readonly record: ServiceRecord;
  readonly supervisor: Supervisor;
}

/**
 * The services of a node. Starts them in order of their dependencies, restarts them, and stops
 * them in reverse order.
 */
export class ServiceManager {
  /** Notified when `problems()` may have changed. */
  readonly problemsChanged = new Wake();
  readonly #entries = new Map<string, Entry>();
  readonly #changed = new Wake();
  readonly #options: ServiceManagerOptions;
  readonly #clock: Clock;

  constructor(options: ServiceManagerOptions = {}) {
    this.#options = options;
    this.#clock = options.clock ?? systemClock;
  }

  /**
   * Adds services without starting them.
   * @throws {Error} when an ID already exists or the dependencies have a cycle
   */
  load(...services: Service[]): void {
    const all = [...this.#entries.values()].map((entry) => entry.service).concat(services);
    const ids = new Set<string>();
    for (const { id } of all) {
      if (ids.has(id)) throw new Error(`Cannot load service "${id}": it is already loaded`);
      ids.add(id);
    }
    const cycle = dependencyCycle(all);
    if (cycle) throw new Error(`Cannot load services: dependency cycle ${cycle.join(" → ")}`);
    for (const service of services) this.#entries.set(service.id, this.#entry(service));
    this.#changed.notify();
  }

  /** Starts these services, or all if none are named. Each waits for its dependencies. */
  start(...ids: string[]): void {
    const chosen = ids.length ? ids : [...this.#entries.keys()];
    for (const entry of chosen.map((id) => this.#get("start", id))) entry.supervisor.start();
  }

  /**
   * Stops these services and everything that depends on them, dependents first. Stops all if none
   * are named.
   * @throws {Error} when a service is still running after the limit; the others are stopped
   * nevertheless
   */
  async stop(...ids: string[]): Promise<void> {
    const chosen = ids.length ? ids : [...this.#entries.keys()];
    for (const id of chosen) this.#get("stop", id);
    const services = [...this.#entries.values()].map((entry) => entry.service);
    const affected = [...new Set(chosen.flatMap((id) => [id, ...dependents(services, id)]))];
    const stops = new Map<string, Promise<void>>();
    const stopOne = (id: string): Promise<void> => {
      const known = stops.get(id);
      if (known) return known;
      const first = dependents(services, id).map(stopOne);
      const stopped = this.#stopAfter(id, first);
      stops.set(id, stopped);
      return stopped;
    };
    const results = await Promise.allSettled(affected.map(stopOne));
    const faults = results.flatMap((r) => r.status === "rejected" ? [r.reason as Error] : []);
    if (faults.length === 1) throw faults[0];
    if (faults.length) throw new AggregateError(faults, faults.map((f) => f.message).join("; "));
  }

  /**
   * Restarts only this service, not its dependents.
   * @throws {Error} when it is still running after the limit; it is started again when it has ended
   */
  async restart(id: string): Promise<void> {
    const { supervisor } = this.#get("restart", id);
    const stopped = supervisor.stop();
    // Queue the start before waiting, so that a shutdown in the meantime can cancel it.
    supervisor.start();
    await this.#limited(id, stopped, "; it will be restarted once it stops");
  }

  /** Like `restart()`, but never starts a service that a shutdown has stopped in the meantime. */
  async restartIfRunning(id: string): Promise<void> {
    if (this.status(id)?.state === "Running") await this.restart(id);
  }

  /** Restarts a started or skipped service if its settings have changed. Returns whether it did. */
  async restartIfOutdated(id: string): Promise<boolean> {
    const { service, supervisor, record } = this.#get("restart", id);
    const isWanted = supervisor.isStarted || record.state === "Skipped";
    if (!isWanted || !service.isOutdated?.()) return false;
    this.#options.log?.(`restarting ${id} because its settings have changed`);
    await this.restart(id);
    return true;
  }

  /** Restarts failed services now, for example because the cause may be gone. */
  retryFailed(): void {
    for (const { supervisor } of this.#entries.values()) supervisor.retry();
  }

  /** Returns the status of a service, or undefined for an unknown ID. */
  status(id: string): ServiceStatus | undefined {
    return this.#entries.get(id)?.record.status;
  }

  /** Returns the status of every service, sorted by ID. */
  list(): ServiceStatus[] {
    return [...this.#entries.keys()].sort().map((id) => this.#get("list", id).record.status);
  }

  /** Starts the health checks whose last results are older than their periods. */
  refreshHealth(): void {
    for (const { supervisor } of this.#entries.values()) supervisor.refreshHealth();
  }

  /**
   * Like `refreshHealth()`, but also repeats the checks that have found problems, and waits for the
   * results until `limit` is aborted. Returns only what `problems()` lacks after that: the problems
   * of services that have not answered and do no work.
   */
  async checkHealth(limit: AbortSignal): Promise<Problem[]> {
    const entries = [...this.#entries.values()];
    const silent = await Promise.all(
      entries.map(({ supervisor }) => supervisor.checkHealth(limit)),
    );
    return this.#explainingDependents(silent.flat());
  }

  /** Returns the problems of all services. One that is down explains its dependents being down. */
  problems(): Problem[] {
    const entries = [...this.#entries.values()];
    return this.#explainingDependents(entries.flatMap(({ record }) => record.problems));
  }

  #explainingDependents(problems: readonly Problem[]): Problem[] {
    const services = [...this.#entries.values()].map(({ service }) => service);
    return problems.map((problem) =>
      problem.code === "service.down"
        ? explaining(
          problem,
          ...dependents(services, problem.subject).map((id) => `service.down/${id}`),
        )
        : problem
    );
  }

  /** Returns the definition of a service, or undefined for an unknown ID. */
  find(id: string): Service | undefined {
    return this.#entries.get(id)?.service;
  }

  /**
   * Resolves once all these services are up.
   * @throws {Error} naming the others after `timeoutMs`, or when `signal` is aborted
   */
  async waitUp(
    ids: readonly string[],
    options: { timeoutMs?: number; signal?: AbortSignal } = {},
  ): Promise<void> {
    const over = new AbortController();
    const signal = AbortSignal.any([over.signal, ...options.signal ? [options.signal] : []]);
    let late = false;
    if (options.timeoutMs !== undefined) {
      this.#clock.sleep(options.timeoutMs, signal).then(() => {
        late = true;
        over.abort();
      });
    }
    try {
      await this.#untilUp(ids, signal);
    } catch (error) {
      if (!late || options.signal?.aborted) throw error;
      const missing = ids.filter((id) => !this.status(id)?.up).map((id) => this.#describe(id));
      throw new Error(
        `Services are still not up after ${formatDuration(options.timeoutMs ?? 0)}: ` +
          missing.join(", "),
      );
    } finally {
      over.abort();
    }
  }

  async #untilUp(ids: readonly string[], signal: AbortSignal): Promise<void> {
    while (!ids.every((id) => this.#entries.get(id)?.record.up)) {
      signal.throwIfAborted();
      await this.#changed.next(signal);
    }
  }

  /** Stops `id` after the services in `first` have stopped or the limit has passed. */
  async #stopAfter(id: string, first: readonly Promise<void>[]): Promise<void> {
    if (first.length) {
      await this.#limited(id, Promise.allSettled(first).then(() => {})).catch(() => {});
    }
    await this.#limited(id, this.#get("stop", id).supervisor.stop());
  }

  /** Waits for `stopped`, at most until the limit. `suffix` is appended to the error message. */
  async #limited(id: string, stopped: Promise<void>, suffix = ""): Promise<void> {
    const limitMs = this.#options.stopLimitMs ?? 30_000;
    const over = new AbortController();
    const late = this.#clock.sleep(limitMs, over.signal).then(() => {
      if (over.signal.aborted) return;
      const limit = formatDuration(limitMs);
      throw new Error(`Cannot stop service "${id}": still running after ${limit}${suffix}`);
    });
    try {
      await Promise.race([stopped, late]);
    } finally {
      over.abort();
    }
  }

  #describe(id: string): string {
    const status = this.status(id);
    if (!status) return `${id} (not loaded)`;
    return `${id} (${status.state}: ${status.events.at(-1)?.message ?? "never started"})`;
  }

  #get(operation: string, id: string): Entry {
    const entry = this.#entries.get(id);
    if (!entry) throw new Error(`Cannot ${operation} service "${id}": it is not defined`);
    return entry;
  }

  #entry(service: Service): Entry {
    const record = new ServiceRecord(service.id, {
      hasHealthCheck: service.health !== undefined,
      clock: this.#clock,
      onProblems: () => this.problemsChanged.notify(),
      onEvent: (id, { state, message }, health) => {
        this.#changed.notify();
        const healthNow = {
          unknown: health.unknown,
          healthy: health.healthy,
          lastMessage: health.lastMessage,
          lastChange: toTimestamp(health.lastChangeMs),
        };
        this.#options.events?.publish(ServiceStateEventSchema, {
          service: id,
          action: stateAction(state),
          message,
          health: healthNow,
        });
        this.#options.log?.(`service[${id}](${state}): ${message}`);
      },
    });
    const supervisor = new Supervisor(service, {
      record,
      clock: this.#clock,
      backoffMs: this.#options.backoffMs ?? 5_000,
      processes: this.#options.processes,
      waitForUp: (ids, signal) => this.#untilUp(ids, signal),
    });
    return { service, record, supervisor };
  }
}

function toTimestamp(ms: number): { seconds: bigint; nanos: number } {
  const seconds = Math.floor(ms / 1000);
  return { seconds: BigInt(seconds), nanos: Math.round((ms - seconds * 1000) * 1e6) };
}

type Node = Pick<Service, "id" | "dependsOn">;

/** Returns the services that depend on `id` directly or indirectly. */
export function dependents(services: readonly Node[], id: string): string[] {
  const found = new Set<string>();
  const queue = [id];
  for (let next = queue.pop(); next !== undefined; next = queue.pop()) {
    for (const service of services) {
      if (!service.dependsOn?.includes(next) || found.has(service.id)) continue;
      found.add(service.id);
      queue.push(service.id);
    }
  }
  return [...found];
}

/** Returns a dependency cycle such as `a, b, a`, or undefined. Ignores IDs that are not loaded. */
function dependencyCycle(services: readonly Node[]): string[] | undefined {
  const byId = new Map(services.map((service) => [service.id, service]));
  const done = new Set<string>();
  const visit = (id: string, path: string[]): string[] | undefined => {
    if (path.includes(id)) return [...path.slice(path.indexOf(id)), id];
    if (done.has(id)) return undefined;
    for (const next of byId.get(id)?.dependsOn ?? []) {
      const cycle = visit(next, [...path, id]);
      if (cycle) return cycle;
    }
    done.add(id);
    return undefined;
  };
  for (const { id } of services) {
    const cycle = visit(id, []);
    if (cycle) return cycle;
  }
  return undefined;
}
