/** The state, health, problems and history of one service. */
import type { Clock } from "$lib/clock/mod.ts";
import {
  advice,
  explaining,
  type Problem,
  PROBLEM_TYPES,
  problemId,
  problemText,
} from "$lib/problems/mod.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import { ServiceStateEvent_Action } from "$proto/machine/machine_pb.ts";
import type { HealthResult, ServiceState } from "./service.ts";

/** Number of state events kept per service. */
export const MAX_STATE_EVENTS = 64;

/** How long the node reports that it has restarted a service that hung. */
const REPORT_MS = 3_600_000;

/** An entry in a service's history. */
export interface StateEvent {
  readonly state: ServiceState;
  readonly message: string;
  /** Wall time in milliseconds. */
  readonly atMs: number;
}

export interface ServiceHealth {
  /** No check has finished since the service started, or it has no health check. */
  readonly unknown: boolean;
  readonly healthy: boolean;
  readonly lastMessage: string;
  /** Wall time of the last change in milliseconds. */
  readonly lastChangeMs: number;
}

export interface ServiceStatus {
  readonly id: string;
  readonly state: ServiceState;
  readonly health: ServiceHealth;
  /**
   * Whether dependents may start: the service is skipped, finished, or running. If it has a health
   * check, the last result must be healthy.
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
  /** Why the last attempt failed, until the service is up. */
  failure: Problem | undefined;
  /** What the service has reported in its present state. */
  #reported: readonly Problem[] = [];
  /** Monotonic time of the first report of each problem of the running service, by its ID. */
  #reportedMs = new Map<string, number>();
  /** What the last warning was about. */
  #warned = "";
  /** Whether the last health check has not ended in time. */
  #isUnanswered = false;
  /** The restarts after a hang, until none has happened for `REPORT_MS`. */
  #hangs: { readonly count: number; readonly lastMs: number; readonly detail: string } | undefined;

  constructor(
    readonly id: string,
    readonly options: {
      readonly hasHealthCheck: boolean;
      readonly clock: Pick<Clock, "now" | "monotonic">;
      /** Called when the problems may have changed, also if there is no event. */
      readonly onProblems: () => void;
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

  /** The number of recent restarts after a hang. */
  get hangs(): number {
    return this.#hangs?.count ?? 0;
  }

  /** The problems that the service has now, and its recent restart after a hang. */
  get problems(): readonly Problem[] {
    if (!this.#hangs) return this.#current();
    const { count, detail } = this.#hangs;
    const times = count > 1 ? `; it was restarted ${count} times` : "";
    const restarted = {
      code: "service.restarted",
      subject: this.id,
      detail: detail + times,
    } as const;
    return [...this.#current(), restarted];
  }

  /** Records that the process is killed because it hangs. */
  noteHang(detail: string): void {
    this.#hangs = { count: this.hangs + 1, lastMs: this.options.clock.monotonic(), detail };
    this.set("Stopping", `Sending SIGKILL because ${detail}`);
  }

  /** Returns the problems of a service that is up, or else that it is down, and why. */
  #current(): readonly Problem[] {
    if (this.up || this.#state === "Initialized") return this.#reported;
    const reason = this.#health.lastMessage || (this.#events.at(-1)?.message ?? "");
    const down: Problem = {
      code: "service.down",
      subject: this.id,
      detail: `${this.id} is ${this.#state === "Running" ? "not healthy" : this.#state}: ${reason}`,
      ...this.#isUnanswered && !this.#health.unknown
        ? { remedy: advice("service.busy", { service: this.id }) }
        : {},
    };
    const cause = this.#reported[0] ?? this.failure;
    return cause ? [explaining(cause, problemId(down)), down] : [down];
  }

  /**
   * Enters `state` with `message` as the reason. Health is unknown unless the service is running.
   */
  set(state: ServiceState, message: string): void {
    if (state !== this.#state && !this.#health.unknown) this.#health = this.#unknownHealth();
    if (state !== this.#state) this.#reported = [];
    this.#state = state;
    if (this.up) this.failure = undefined;
    this.#add(message);
  }

  /**
   * Records what the service waits for before it starts. Ignores a message already recorded since
   * the service entered `Preparing`: a service that waits for other machines can alternate between
   * errors for hours.
   */
  prepare(text: string, cause?: Problem): void {
    const message = hideSecrets(text);
    const start = this.#events.findLastIndex(({ state }) => state !== "Preparing") + 1;
    if (!this.#events.slice(start).some((event) => event.message === message)) {
      this.set("Preparing", message);
    }
    this.#report(cause ? [cause] : []);
  }

  /**
   * Records the result of a health check. Only a change of the health or its problems is an event.
   */
  setHealth({ healthy, message: text, problems, isUnanswered = false }: HealthResult): void {
    if (this.#state !== "Running") return;
    this.#isUnanswered = isUnanswered;
    if (this.#hangs && this.options.clock.monotonic() - this.#hangs.lastMs >= REPORT_MS) {
      this.#hangs = undefined;
      this.options.onProblems();
    }
    if (healthy) this.failure = undefined;
    const warnings = this.#confirmed(healthy ? problems : []);
    const message = hideSecrets(text || warnings.map(problemText).join("; "));
    const changed = this.#health.unknown || this.#health.healthy !== healthy;
    const warned = text || warnings.map(problemId).join();
    const isNewWarning = healthy && warned !== this.#warned;
    this.#warned = warned;
    const lastChangeMs = changed ? this.options.clock.now() : this.#health.lastChangeMs;
    this.#health = { unknown: false, healthy, lastMessage: message, lastChangeMs };
    this.#report(problems);
    if (!changed && !isNewWarning) return;
    if (!healthy) this.#add(`Unhealthy: ${message}`);
    else this.#add(message === "" ? "Health check passed" : `Health check warning: ${message}`);
  }

  #report(problems: readonly Problem[]): void {
    const isSame = JSON.stringify(problems) === JSON.stringify(this.#reported);
    this.#reported = problems;
    if (!isSame) this.options.onProblems();
  }

  /** Returns the problems that have outlasted their grace period. */
  #confirmed(problems: readonly Problem[]): Problem[] {
    const nowMs = this.options.clock.monotonic();
    const startOf = (problem: Problem) => this.#reportedMs.get(problemId(problem)) ?? nowMs;
    this.#reportedMs = new Map(problems.map((problem) => [problemId(problem), startOf(problem)]));
    return problems.filter((one) => nowMs - startOf(one) >= PROBLEM_TYPES[one.code].graceMs);
  }

  /**
   * Adds an event to the history. Logins are removed, because clients that may not read the
   * configuration can read the events.
   */
  #add(text: string): void {
    const event = {
      state: this.#state,
      message: hideSecrets(text),
      atMs: this.options.clock.now(),
    };
    this.#events = [...this.#events.slice(1 - MAX_STATE_EVENTS), event];
    this.options.onProblems();
    try {
      this.options.onEvent(this.id, event, this.#health);
    } catch {
      // A failing log or event sink must not stop the service.
    }
  }

  #unknownHealth(): ServiceHealth {
    return {
      unknown: true,
      healthy: false,
      lastMessage: "",
      lastChangeMs: this.options.clock.now(),
    };
  }
}
