/** Requests to reboot or shut down: from the API, signals and the power button. */
import { Code, ConnectError } from "@connectrpc/connect";
import { anyPowerButtonPressed, findPowerButtons } from "$ffi/evdev.ts";
import type { FdPoller } from "$ffi/poller.ts";
import type { Clock } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** The actions that can be requested. */
export type PowerAction = "reboot" | "shutdown";

/** A request with its origin. */
export interface PowerRequest {
  readonly action: PowerAction;
  /** The source of the request: `API`, `SIGTERM`, `power button`. */
  readonly origin: string;
  /** The failure that caused the request. Absent for requests of a user. */
  readonly failure?: string | undefined;
}

/** After this time, the work that a reboot must not interrupt counts as hanging. */
const WORK_MS = 60 * 60_000;

/** Keeps the first request and ignores later ones. */
export class PowerRequests {
  readonly #first = Promise.withResolvers<PowerRequest>();
  #requested = false;
  #work: { readonly name: string; readonly endMs: number } | undefined;
  #workEnded = Promise.withResolvers<void>();

  request(action: PowerAction, origin: string, failure?: string): void {
    this.#requested = true;
    this.#first.resolve({ action, origin, failure });
  }

  /** Whether a request was made. */
  get requested(): boolean {
    return this.#requested;
  }

  /** The work that a reboot must not interrupt, such as `reset`. It requests its own reboot at the end. */
  get work(): string | undefined {
    return this.#work && performance.now() < this.#work.endMs ? this.#work.name : undefined;
  }

  /** Time until `work` counts as hanging, in milliseconds. */
  get workLeftMs(): number {
    return Math.max(0, (this.#work?.endMs ?? 0) - performance.now());
  }

  /** Sets `work`, for an hour at most, so that a hanging machine can be rebooted. */
  startWork(name: string, limitMs = WORK_MS): void {
    this.#work = { name, endMs: performance.now() + limitMs };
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
      requests.request(action, signal);
    });
  }
  for (const signal of IGNORED_SIGNALS) {
    deps.addSignalListener(signal, () => deps.log(`${signal} received: ignored`));
  }
}

/** How often to look for a power button, since its driver may load late. */
const FIND_BUTTON_MS = 2_000;

/** Requests a shutdown when the power button is pressed. Waits until the machine has a power button. */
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
        requests.request("shutdown", "power button");
        return;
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
  };
}

/** @throws {ConnectError} if `what` would interrupt other work */
export function refuseDuringWork({ power: { work } }: PowerDeps, what: string): void {
  if (work === undefined) return;
  throw new ConnectError(
    `Cannot ${what}: this would interrupt the running ${work}; try again when it has ended`,
    Code.FailedPrecondition,
  );
}
