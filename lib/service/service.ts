import { type Clock, pollPause, sleepRunning } from "$lib/clock/mod.ts";
import { type Problem, problemIn } from "$lib/problems/mod.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";

/** The states of a service, in the order of the API's enum. */
export const SERVICE_STATES = [
  "Initialized",
  "Preparing",
  "Waiting",
  "Running",
  "Stopping",
  "Finished",
  "Failed",
  "Skipped",
] as const;

/** The state of a service, spelled as in the API. */
export type ServiceState = (typeof SERVICE_STATES)[number];

/** Callbacks with which a service reports its progress. */
export interface RunReport {
  /** The service waits before it starts, for example until its image is pulled. */
  preparing(message: string, cause?: Problem): void;
  /** The service is running. Health checks start now. With `pid`, it is killed if it hangs. */
  running(message: string, pid?: number): void;
  /** The service is stopping, for example because a signal was sent. */
  stopping(message: string): void;
}

export interface ServiceHealthCheck {
  /** Delay between the start of the service and the first check in milliseconds. Default: 1,000. */
  readonly initialDelayMs?: number;
  /** Interval between checks in milliseconds. Longer at rest. Default: 5,000. */
  readonly periodMs?: number;
  /** Interval until the first successful check in milliseconds. Default: `periodMs`. */
  readonly startPeriodMs?: number;
  /** Timeout of a check in milliseconds. Default: 500. */
  readonly timeoutMs?: number;
  /**
   * Resolves when healthy, rejects with the reason otherwise. `signal` is aborted at the timeout.
   * A service can be healthy and have problems. A string only shows those that others report.
   */
  check(signal: AbortSignal): Promise<readonly Problem[] | string | void>;
}

export interface HealthResult {
  readonly healthy: boolean;
  /** Why it failed, or a warning. */
  readonly message: string;
  /** The cause of the failure if it is known, or the problems of a healthy service. */
  readonly problems: readonly Problem[];
  /** The check has not ended in time. */
  readonly isUnanswered?: boolean;
}

/** Defines what to run and when. The service manager does the rest. */
export interface Service {
  readonly id: string;
  /** Services that must be up before this one starts, and that stop after it. */
  readonly dependsOn?: readonly string[];
  /** Runs before each start, for example to write files. May throw SkipService. */
  prepare?(signal: AbortSignal, report: Pick<RunReport, "preparing">): Promise<void>;
  /**
   * Runs the service until `signal` is aborted, and resolves when it has stopped completely. Calls
   * `report.running` when it has started, and again if its process changes.
   */
  run(signal: AbortSignal, report: RunReport): Promise<void>;
  /** Returns whether a start would now use other settings than the last one. Default: never. */
  isOutdated?(): boolean;
  /**
   * Whether to restart the service after an unexpected exit or a failed start. Default: `always`.
   */
  readonly restart?: "always" | "never";
  readonly health?: ServiceHealthCheck;
  /** Whether the API may start it. */
  readonly apiStart?: boolean;
  /** Whether the API may stop it. */
  readonly apiStop?: boolean;
  /** Whether the API may restart it. */
  readonly apiRestart?: boolean;
}

/**
 * Thrown by `prepare` when the service is not needed on this node. It counts as up then.
 */
export class SkipService extends Error {
  override readonly name = "SkipService";
}

/** Returns a `run` for a service inside this process. */
export function inProcess(body: (signal: AbortSignal) => Promise<void>): Service["run"] {
  return (signal, report) => {
    report.running("Service started in-process");
    return body(signal);
  };
}

/** Default times of health checks in milliseconds. */
export const HEALTH_DEFAULTS = { initialDelayMs: 1_000, periodMs: 5_000, timeoutMs: 500 } as const;

/** The periodic health checks of a running service. */
export class HealthWatch {
  /** While a healthy service waits for its next check: since when, and how to end the wait. */
  #pause: { readonly sinceMs: number; readonly end: AbortController } | undefined;
  #isHealthy = false;
  #hasProblems = false;
  /** Resolved when the result of the running or the next check is recorded. */
  #recorded = Promise.withResolvers<void>();

  constructor(
    readonly health: ServiceHealthCheck,
    readonly deps: {
      readonly clock: Clock;
      readonly onResult: (result: HealthResult) => void | Promise<void>;
    },
  ) {}

  /** Runs the checks until `signal` is aborted, and passes each result to `onResult`. */
  async run(signal: AbortSignal): Promise<void> {
    const { health, deps: { clock, onResult } } = this;
    const { initialDelayMs, periodMs, timeoutMs } = { ...HEALTH_DEFAULTS, ...health };
    let pauseMs = health.startPeriodMs ?? periodMs;
    let hanging: Promise<void> | undefined;
    await clock.sleep(initialDelayMs, signal);
    while (!signal.aborted) {
      let isHealthy = false;
      // Wait for a check that ignores its timeout instead of starting more of them.
      if (hanging) await onResult(unanswered("the previous check is still running"));
      else {
        const { pending, ...result } = await checkOnce(health, { clock, signal, timeoutMs });
        if (signal.aborted) break;
        isHealthy = result.healthy;
        this.#hasProblems = result.problems.length > 0;
        if (isHealthy) pauseMs = periodMs;
        if (pending) hanging = pending.finally(() => hanging = undefined);
        await onResult(result);
      }
      this.#endCheck(isHealthy);
      await (isHealthy ? this.#pauseHealthy(pauseMs, signal) : clock.sleep(pauseMs, signal));
    }
    this.#endCheck(false);
  }

  /**
   * Starts the next check if the last result is older than the period, as it can be at rest.
   * Returns the end of the running check of a healthy service, or undefined if there is none.
   *
   * With `recheckProblems`, a result with problems is never recent enough, because the user may
   * just have repaired them.
   */
  refresh({ recheckProblems = false } = {}): Promise<void> | undefined {
    if (!this.#isHealthy) return undefined;
    if (this.#pause) {
      const ageMs = this.deps.clock.monotonic() - this.#pause.sinceMs;
      const isRecent = ageMs < (this.health.periodMs ?? HEALTH_DEFAULTS.periodMs);
      if (isRecent && !(recheckProblems && this.#hasProblems)) return undefined;
      this.#pause.end.abort();
    }
    return this.#recorded.promise;
  }

  #endCheck(isHealthy: boolean): void {
    this.#isHealthy = isHealthy;
    this.#recorded.resolve();
    this.#recorded = Promise.withResolvers();
  }

  async #pauseHealthy(periodMs: number, signal: AbortSignal): Promise<void> {
    if (signal.aborted) return;
    const { clock } = this.deps;
    const end = new AbortController();
    const stop = () => end.abort();
    signal.addEventListener("abort", stop);
    this.#pause = { sinceMs: clock.monotonic(), end };
    await pollPause(clock, periodMs, end.signal);
    this.#pause = undefined;
    signal.removeEventListener("abort", stop);
  }
}

function failure(error: unknown): HealthResult {
  const cause = problemIn(error);
  return { healthy: false, message: messageOf(error), problems: cause ? [cause] : [] };
}

function unanswered(message: string): HealthResult {
  return { healthy: false, message, problems: [], isUnanswered: true };
}

interface CheckResult extends HealthResult {
  /** Resolves when the check has ended, if it still runs after the timeout. */
  readonly pending?: Promise<void>;
}

async function checkOnce(
  health: ServiceHealthCheck,
  options: { clock: Clock; signal: AbortSignal; timeoutMs: number },
): Promise<CheckResult> {
  const { clock, signal, timeoutMs } = options;
  const startMs = clock.monotonic();
  const answered = new AbortController();
  const deadline = new AbortController();
  const over = AbortSignal.any([signal, answered.signal]);
  const late = sleepRunning(clock, timeoutMs, over).then(() => {
    deadline.abort(new Error("deadline exceeded"));
    return { ...unanswered(`no response within ${formatDuration(timeoutMs)}`), pending };
  });
  const checked = Promise.resolve().then(() => health.check(deadline.signal)).then(
    (found): CheckResult => ({
      healthy: true,
      message: typeof found === "string" ? found : "",
      problems: Array.isArray(found) ? found : [],
    }),
    (error): CheckResult => {
      const result = failure(error);
      // The client in a check can have a time limit of its own, which ends first.
      const isLate = clock.monotonic() - startMs >= timeoutMs / 2;
      return isLate && result.problems.length === 0 ? unanswered(result.message) : result;
    },
  );
  const pending = checked.then(() => {});
  try {
    return await Promise.race([checked, late]);
  } finally {
    answered.abort();
  }
}
