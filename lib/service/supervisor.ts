import { type Clock, unlessAborted } from "$lib/clock/mod.ts";
import { explaining, type Problem, problemId, problemIn } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { nextStall, type ProcessControl, shouldKill, type Stall, stallEvidence } from "./hang.ts";
import { Wake } from "./latest.ts";
import type { ServiceRecord } from "./record.ts";
import {
  type HealthResult,
  HealthWatch,
  type RunReport,
  type Service,
  SkipService,
} from "./service.ts";

export interface SupervisorDeps {
  readonly record: ServiceRecord;
  readonly clock: Clock;
  /** Delay before the first restart in milliseconds. It doubles with each further failure. */
  readonly backoffMs: number;
  /** Resolves once all these services are up. Rejects when `signal` is aborted first. */
  readonly waitForUp: (ids: readonly string[], signal: AbortSignal) => Promise<void>;
  readonly processes?: ProcessControl | undefined;
}

/** The process of a running service. */
interface WatchedProcess {
  readonly pid: number;
  /** Whether the service has been healthy before. A first start may take any time. */
  wasHealthy?: boolean;
  stall?: Stall | undefined;
  isKilled?: boolean;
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
  /** Whether the present attempt got as far as running. */
  #hasRun = false;
  /** Whether the last attempt that failed got as far as running. */
  #failedRunning = false;
  #healthySinceMs: number | undefined;
  #process: WatchedProcess | undefined;
  #health: HealthWatch | undefined;

  constructor(service: Service, deps: SupervisorDeps) {
    this.#service = service;
    this.#deps = deps;
  }

  /** Whether the service was started, and has neither been stopped nor ended for good. */
  get isStarted(): boolean {
    return this.#current?.stop.signal.aborted === false;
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

  /** Starts the health check if its last result is older than its period. */
  refreshHealth(): void {
    void this.#health?.refresh();
  }

  /**
   * Like `refreshHealth()`, but also repeats a check that has found problems, and waits for the
   * result until `limit` is aborted. If there is none by then and the process does no work, returns
   * the problem that the time limit of the check would show.
   */
  async checkHealth(limit: AbortSignal): Promise<Problem[]> {
    const { clock, processes } = this.#deps;
    const process = this.#process;
    const recorded = this.#health?.refresh({ recheckProblems: true });
    if (!recorded) return [];
    const isAnswered = await unlessAborted(recorded, limit).then(() => true, () => false);
    if (isAnswered || !process) return [];
    const activity = await processes?.activity(process.pid);
    const stall = activity && nextStall(undefined, activity, clock.monotonic());
    if (!stall) return [];
    const subject = this.#service.id;
    const down: Problem = { code: "service.down", subject, detail: `${subject} is not responding` };
    const evidence = stallEvidence(stall);
    return evidence ? [explaining(hungProblem(subject, evidence), problemId(down)), down] : [down];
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
    if (stop.aborted) record.failure = undefined;
    if (fault) record.set("Failed", fault);
    else record.set("Finished", "Service exited normally");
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
    this.#hasRun = false;
    this.#process = undefined;
    try {
      const waiting = this.#waitForDependencies(stop);
      if (waiting) await waiting;
      if (stop.aborted) return undefined;
      step = "Preparation failed";
      record.set("Preparing", "Preparing to start");
      await this.#service.prepare?.(stop, {
        preparing: (message, cause) => {
          if (!stop.aborted) record.prepare(message, cause);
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
      if (stopped) return undefined;
      if (this.#wasKilled) return "Service was killed";
      this.#failedRunning = this.#hasRun;
      record.failure = problemIn(error) ?? this.#unexplained(failureText(error));
      return `${step}: ${failureText(error)}`;
    }
  }

  get #wasKilled(): boolean {
    return this.#process?.isKilled ?? false;
  }

  /** Records the result of a health check, and kills the process if it hangs. */
  async #onHealth(result: HealthResult): Promise<void> {
    const { record, clock, processes } = this.#deps;
    const process = this.#process;
    const isFailing = process?.wasHealthy && !result.healthy;
    const activity = isFailing ? await processes?.activity(process.pid) : undefined;
    if (process) {
      process.wasHealthy ||= result.healthy;
      const stall = activity && nextStall(process.stall, activity, clock.monotonic());
      // An error is an answer, unless the process cannot have sent it.
      process.stall = result.isUnanswered || stall?.kind === "stopped" ? stall : undefined;
    }
    const { id } = this.#service;
    const evidence = process?.stall && stallEvidence(process.stall);
    record.setHealth(evidence ? { ...result, problems: [hungProblem(id, evidence)] } : result);
    this.#noteHealth(result.healthy);
    if (!process?.stall || process !== this.#process || record.state !== "Running") return;
    if (!shouldKill(process.stall, clock.monotonic(), record.hangs)) return;
    process.isKilled = true;
    record.noteHang(`${id} stopped responding: ${evidence}`);
    processes?.kill(process.pid);
  }

  /**
   * Returns the problem for a failure without a known cause. A single exit is no problem, because
   * the restart may repair it.
   */
  #unexplained(detail: string): Problem | undefined {
    const subject = this.#service.id;
    if (!this.#hasRun) return { code: "service.startFailed", subject, detail };
    return this.#failures > 0 ? { code: "service.exited", subject, detail } : undefined;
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
      preparing: (message, cause) => {
        if (!ended.signal.aborted && !stop.aborted) record.prepare(message, cause);
      },
      running: (message, pid) => {
        if (ended.signal.aborted || stop.aborted) return;
        this.#process = pid ? { pid, wasHealthy: record.up } : undefined;
        // A socket-activated process comes and goes. That is no event, which would end the rest.
        if (record.up) return;
        // What kept it from starting is over. Only its health shows that it no longer exits.
        if (!this.#failedRunning) record.failure = undefined;
        this.#hasRun = true;
        record.set("Running", message);
        if (!this.#service.health) this.#noteHealth(true);
        if (!this.#service.health || checks) return;
        const signal = AbortSignal.any([ended.signal, stop]);
        const onResult = (result: HealthResult) => this.#onHealth(result);
        this.#health = new HealthWatch(this.#service.health, { clock, onResult });
        checks = this.#health.run(signal);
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

/** Rewords the errors of file operations, such as `File exists (os error 17): open '/tmp/x'`. */
function failureText(error: unknown): string {
  const message = messageOf(error);
  const [, reason, call, path] = /^([^:]+) \(os error \d+\): (\w+) '([^']+)'$/.exec(message) ?? [];
  if (reason === undefined) return message;
  return `Cannot ${call === "writefile" ? "write" : "access"} ${path}: ${reason.toLowerCase()}`;
}

function hungProblem(id: string, evidence: string): Problem {
  return { code: "service.hung", subject: id, detail: `${id} is not responding: ${evidence}` };
}

function isAbort(error: unknown): boolean {
  return error instanceof Error && error.name === "AbortError";
}
