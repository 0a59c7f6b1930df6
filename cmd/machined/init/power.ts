/** Requests to reboot or shut down: from the API, signals and the power button. */
import { Code, ConnectError } from "@connectrpc/connect";
import { anyPowerButtonPressed, findPowerButtons } from "$ffi/evdev.ts";
import type { FdPoller } from "$ffi/poller.ts";
import type { Clock } from "$lib/clock/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { DrainHold } from "./drain_hold.ts";

export type PowerAction = "reboot" | "shutdown";

export interface PowerRequest {
  readonly action: PowerAction;
  /** The source of the request: `API`, `SIGTERM`, `power button`. */
  readonly origin: string;
  /** The failure that caused the request. Absent for requests of a user. */
  readonly failure?: string | undefined;
}

/** After this time, the work that a reboot must not interrupt counts as hanging. */
const WORK_MS = 60 * 60_000;

/**
 * Drains the node for `work`, such as `reboot`. Calls `onAllowed` as soon as no disruption budget
 * forbids that, which can be long before the pods have stopped.
 */
export type DrainStep = (work: string, onAllowed: () => void) => Promise<void>;

/** Keeps the first request and ignores later ones. */
export class PowerRequests {
  /** Drains the node. It is set when the machine is assembled. */
  drain: DrainStep = () => Promise.resolve();
  readonly drainHold = new DrainHold();
  /** Aborted when a reset or an upgrade is about to unmount the disks. A reboot always follows. */
  readonly diskRelease = new AbortController();
  readonly #hurry = new AbortController();
  readonly #podWaits = { running: 0, drain: 0, stop: 0, sinceMs: 0, endedMs: 0 };
  readonly #first = Promise.withResolvers<PowerRequest>();
  #requested = false;
  #work: { readonly name: string; readonly endMs: number } | undefined;
  #workEnded = Promise.withResolvers<void>();

  request(action: PowerAction, origin: string, failure?: string): void {
    this.#requested = true;
    this.#first.resolve({ action, origin, failure });
    // After a failed trial the watchdog leaves only minutes.
    if (failure !== undefined) this.#hurry.abort(new Error(failure));
  }

  /**
   * Drains the node as `work`, then calls `next`. Resolves as soon as the disruption budgets allow
   * the stop. A later refusal is only logged, by the drain.
   *
   * @param undo runs after any refusal, unless the machine stops anyway
   */
  async afterDrain(work: string, next: () => void, undo?: () => Promise<void>): Promise<void> {
    if (this.#requested) return;
    const allowed = Promise.withResolvers<void>();
    this.startWork(work);
    const done = this.drain(work, allowed.resolve).then(() => {
      // The power button may have been pressed meanwhile.
      if (!this.#requested) next();
      if (this.#requested) this.endWork();
    }).catch(async (error) => {
      try {
        if (!this.#requested) await undo?.();
      } finally {
        this.endWork();
      }
      throw error;
    });
    await Promise.race([done, allowed.promise]);
  }

  /** Runs `work`, which takes as long as pods declare. Time limits do not count that time. */
  async waitForPods<T>(work: () => Promise<T>, step: "drain" | "stop" = "stop"): Promise<T> {
    const waits = this.#podWaits;
    if (waits.running++ === 0) waits.sinceMs = performance.now();
    waits[step]++;
    try {
      return await work();
    } finally {
      waits[step]--;
      if (--waits.running === 0) waits.endedMs += performance.now() - waits.sinceMs;
    }
  }

  /** Total time in `waitForPods`, in milliseconds. */
  get podWaitMs(): number {
    const { running, sinceMs, endedMs } = this.#podWaits;
    return endedMs + (running > 0 ? performance.now() - sinceMs : 0);
  }

  /** Aborted when the machine no longer waits for disruption budgets and long grace periods. */
  get hurried(): AbortSignal {
    return this.#hurry.signal;
  }

  /**
   * Aborts `hurried` if the machine is stopping already. Replaces work that has not stopped
   * anything yet by `action`. Returns whether a reboot or shutdown is requested.
   */
  hurry(action: PowerAction, origin: string): boolean {
    const { running, drain } = this.#podWaits;
    if (drain > 0) this.request(action, origin);
    if (this.#requested || running > 0) {
      this.#hurry.abort(new Error(`${action} forced by ${origin}`));
    }
    return this.#requested;
  }

  #nowMs(): number {
    return performance.now() - this.podWaitMs;
  }

  get requested(): boolean {
    return this.#requested;
  }

  /**
   * The work that a reboot must not interrupt, such as `reset`. It requests its own reboot at the
   * end.
   */
  get work(): string | undefined {
    return this.#work && this.#nowMs() < this.#work.endMs ? this.#work.name : undefined;
  }

  /** Time until `work` counts as hanging, in milliseconds. */
  get workLeftMs(): number {
    return Math.max(0, (this.#work?.endMs ?? 0) - this.#nowMs());
  }

  /** Sets `work`, for an hour at most, so that a hanging machine can be rebooted. */
  startWork(name: string, limitMs = WORK_MS): void {
    this.#work = { name, endMs: this.#nowMs() + limitMs };
    this.#workEnded = Promise.withResolvers<void>();
  }

  endWork(): void {
    this.#work = undefined;
    this.#workEnded.resolve();
  }

  /** Resolves when `endWork` is called for the current work. */
  workEnded(): Promise<void> {
    return this.#workEnded.promise;
  }

  /** Resolves with the first request. */
  next(): Promise<PowerRequest> {
    return this.#first.promise;
  }
}

/** The action for each signal. PID 1 ignores other signals. */
const SIGNAL_ACTIONS: Partial<Record<Deno.Signal, PowerAction>> = {
  SIGTERM: "shutdown",
  SIGPWR: "shutdown",
  // The kernel sends SIGINT for Ctrl-Alt-Del after CAD_OFF is set.
  SIGINT: "reboot",
};

/** Signals that are only logged, because their default action would end the process. */
const IGNORED_SIGNALS: readonly Deno.Signal[] = ["SIGHUP", "SIGUSR1", "SIGUSR2", "SIGQUIT"];

/** Requests the actions of signals, and logs ignored signals. */
export function listenForSignals(
  requests: PowerRequests,
  deps: { log: (line: string) => void; addSignalListener: typeof Deno.addSignalListener },
): void {
  for (const [signal, action] of Object.entries(SIGNAL_ACTIONS)) {
    deps.addSignalListener(signal as Deno.Signal, () => {
      deps.log(`${signal} received: ${action}`);
      if (requests.requested) requests.hurry(action, signal);
      requests.request(action, signal);
    });
  }
  for (const signal of IGNORED_SIGNALS) {
    deps.addSignalListener(signal, () => deps.log(`${signal} received: ignored`));
  }
}

/** How often to look for a power button, since its driver may load late. */
const FIND_BUTTON_MS = 2_000;

/**
 * Requests a shutdown when the power button is pressed. A second press shortens the grace periods
 * of pods. Waits until the machine has a power button.
 */
export async function listenForPowerButton(
  requests: PowerRequests,
  deps: { poller: FdPoller; clock: Clock; log: (line: string) => void },
): Promise<void> {
  for (;;) {
    try {
      const buttons = findPowerButtons();
      if (buttons.length > 0) {
        await anyPowerButtonPressed(buttons, deps.poller);
        deps.log("power button pressed: shutdown");
        if (requests.requested) requests.hurry("shutdown", "power button");
        requests.request("shutdown", "power button");
      }
    } catch (error) {
      deps.log(`Cannot read the power button: ${messageOf(error)}`);
    }
    await deps.clock.sleep(FIND_BUTTON_MS);
  }
}

/** Accepts requests to reboot or shut down. `request` returns immediately. */
export interface PowerDeps {
  readonly power: {
    /** Default: none. */
    readonly work?: PowerRequests["work"];
    request(action: PowerAction, origin: string, failure?: string): void;
    /** Default: there is nothing to drain. */
    readonly afterDrain?: PowerRequests["afterDrain"];
  };
}

/**
 * Calls `next` when the node is drained, which can be after this has resolved.
 *
 * @param refusal completes the error: `Cannot <action>: <cause>; <remedy>`
 * @throws {ConnectError} if the pods do not allow the stop, after `refusal.undo` has run
 */
export async function whenDrained(
  { power }: PowerDeps,
  work: PowerAction | "reset",
  refusal: {
    readonly action: string;
    readonly remedy: string;
    readonly undo?: () => Promise<void>;
  },
  next: () => void,
): Promise<void> {
  if (!power.afterDrain) return next();
  try {
    await power.afterDrain(work, next, refusal.undo);
  } catch (error) {
    // The sequencer adds the name of the task.
    const cause = messageOf((error as Error).cause ?? error);
    const message = `Cannot ${refusal.action}: ${cause}; ${refusal.remedy}`;
    throw new ConnectError(message, Code.FailedPrecondition);
  }
}

/** Reboots into a change that is saved already. @throws {ConnectError} as `whenDrained` */
export function rebootWhenDrained(deps: PowerDeps, origin: string): Promise<void> {
  const remedy = "the change takes effect at the next reboot; use 'talosctl reboot --force' to " +
    "ignore PodDisruptionBudgets";
  const next = () => deps.power.request("reboot", origin);
  return whenDrained(deps, "reboot", { action: "reboot", remedy }, next);
}

/** Returns why `what` has to wait for other work, or undefined. */
export function interruptionFault(
  { power: { work } }: PowerDeps,
  what: string,
): string | undefined {
  if (work === undefined) return undefined;
  return `Cannot ${what}: this would interrupt the running ${work}; try again after it finishes`;
}

/** @throws {ConnectError} if `what` would interrupt other work */
export function refuseDuringWork(deps: PowerDeps, what: string): void {
  const fault = interruptionFault(deps, what);
  if (fault !== undefined) throw new ConnectError(fault, Code.FailedPrecondition);
}
