/** Runs a machine from power-on until it ends. Loaded after the first processes have started. */
import { reboot } from "$ffi/kernel.ts";
import { sleepRunning, systemClock, withTimeLimit } from "$lib/clock/mod.ts";
import { panicSeconds } from "$lib/cmdline/mod.ts";
import { removeDefaultCas } from "$lib/http/public_cas.ts";
import { messageOf } from "$lib/text/mod.ts";
import { attempt, findOwnBootloader, ownBootloader, saveFailure } from "./disk/bootloader.ts";
import { collectGarbage } from "./process/garbage.ts";
import { feedWatchdog, keepReaping } from "./init/guard.ts";
import type { EarlyHost } from "./init/host.ts";
import {
  listenForPowerButton,
  listenForSignals,
  type PowerAction,
  type PowerRequest,
  type PowerRequests,
} from "./init/power.ts";
import type { RunOptions, Sequence } from "./init/sequencer.ts";
import type { Ending } from "./init/shutdown.ts";
import { assemble, type Extend } from "./assembly.ts";
import type { Machine } from "./machine.ts";
import { bootSequence } from "./sequences/boot.ts";
import { initializeSequence } from "./sequences/initialize.ts";
import { installSequence } from "./sequences/install.ts";
import { finishSequence } from "./sequences/shutdown.ts";
import { controlPlaneServices } from "./services.ts";
import { startMachine } from "./start.ts";

/**
 * Saves why the start has failed. main.ts must load quickly, and therefore imports this file only
 * when it needs this function.
 */
export async function saveStartFailure(
  failure: string,
  log: (line: string) => void,
): Promise<void> {
  await findOwnBootloader();
  await saveFailure(failure, log, { ofStart: true });
}

/**
 * Time limit for the reboot and shutdown sequences, without the time that pods take. Unmounting
 * hanging volumes takes up to 15 minutes. An unresponsive system disk can block all file I/O
 * threads, and with them these sequences.
 */
const FINISH_MS = 20 * 60_000;

/** After this time the release counts as started, even if the start sequences still run. */
const COUNTS_AS_STARTED_MS = 3 * 60_000;

/**
 * Runs the machine until a request or a failure ends it.
 *
 * @param record writes one record to the kernel log
 * @param extend is called before the machine starts
 */
export async function run(
  host: EarlyHost,
  record: (text: string) => void,
  extend: Extend,
): Promise<Ending> {
  // A container's environment comes from outside, and `machine.env` changes it later.
  removeDefaultCas();
  const assembly = await assemble(host, record);
  const page = await startMachine(assembly);
  const { machine } = assembly;
  const { log } = machine;
  const { cmdline, reaper } = host;
  extend(machine, reaper.own);
  keepReaping(reaper);
  const firmware = host.platform.has.firmware ? useFirmware(machine) : undefined;
  listenForSignals(machine.host.power, { log, addSignalListener: Deno.addSignalListener });
  const ending = await runUntilRequest({
    run: (sequence, options) => machine.sequencer.run(sequence, options),
    start: [
      () => initializeSequence(machine),
      () => installSequence(machine),
      () => bootSequence(machine, () => controlPlaneServices(machine)),
    ],
    started() {
      firmware?.started();
      collectGarbage();
    },
    finish: (action) => finishSequence(machine, action),
    async endTrial(ending) {
      if (ending.kind === "requested") {
        return await machine.releases.end(`a ${ending.action} was requested during the trial`);
      }
      await machine.releases.end(ending.error.message);
      await machine.config.beforeStop(ending.error.message);
    },
    saveFailure: (failure, options) => firmware?.saveFailure(failure, options),
    power: machine.host.power,
    staysAfterFailure: panicSeconds(cmdline) === 0,
    finishMs: FINISH_MS,
    log,
  });
  page.refresh();
  return ending;
}

/** Starts to use the watchdog, the power button and the boot loader. */
function useFirmware(
  { config, host, releases, log }: Machine,
): Pick<LifeDeps, "started" | "saveFailure"> {
  const timeoutMs = () => config.running.value?.config.machine.watchdogTimeout;
  const feed = () => feedWatchdog(log, () => releases.overdue, timeoutMs);
  let watchdog = feed();
  reboot("CAD_OFF");
  listenForPowerButton(host.power, { poller: host.poller, clock: systemClock, log });
  const bootloader = ownBootloader();
  const resetStarts = () =>
    attempt("reset the failed boot counter", log, () => bootloader?.resetStarts());
  let resetting: Promise<void> | undefined;
  // Maintenance mode can last for hours, and the user can switch the machine off meanwhile.
  setTimeout(resetStarts, COUNTS_AS_STARTED_MS);
  if (bootloader?.start()?.isTrial) releases.requireSlots();
  return {
    started() {
      resetting = resetStarts();
      // Try again, now that all drivers are loaded.
      watchdog ??= feed();
      if (watchdog !== undefined) return;
      log("no hardware watchdog: this machine will not restart automatically if it hangs");
    },
    async saveFailure(failure, options) {
      // A reboot can follow at once.
      await Promise.all([saveFailure(failure, log, options), resetting]);
    },
  };
}

export interface LifeDeps {
  readonly run: (sequence: Sequence, options?: RunOptions) => Promise<void>;
  /** Creates the start sequences, one after the other. Undefined when there is nothing to do. */
  readonly start: readonly (() => Sequence | undefined | Promise<Sequence | undefined>)[];
  /** Called when the start has finished or failed. */
  readonly started: () => void;
  readonly finish: (action: PowerAction) => Sequence;
  /** Ends the trial of a new release, and saves why the machine ends. */
  readonly endTrial: (ending: Ending) => Promise<void>;
  /** Saves a failure for the next start. Undefined: this start had none. */
  readonly saveFailure: (
    failure?: string,
    options?: { readonly ofStart: boolean },
  ) => Promise<void> | undefined;
  readonly power: PowerRequests;
  /** A machine whose start failed stays up until it is asked to end (`panic=0`). */
  readonly staysAfterFailure: boolean;
  /** Time limit for the sequence of the requested action in milliseconds. */
  readonly finishMs: number;
  readonly log: (line: string) => void;
}

/**
 * Starts the machine, then waits for the first request, which can interrupt the start. The
 * requested action follows even when the sequence before it fails or hangs, since users cannot log
 * in to repair it.
 */
export async function runUntilRequest(deps: LifeDeps): Promise<Ending> {
  const ending = await untilEnding(deps);
  await withTimeLimit(deps.endTrial(ending), Math.min(deps.finishMs, RECORD_MS), NOT_FINISHED)
    .catch((error: unknown) =>
      deps.log(`Cannot record why the machine is stopping: ${messageOf(error)}`)
    );
  return ending;
}

const NOT_FINISHED = "timed out after";
/** Longest time limit for saving why the machine ends. */
const RECORD_MS = 60_000;

async function untilEnding(deps: LifeDeps): Promise<Ending> {
  const request = deps.power.next();
  const outcome = await Promise.race([request, startUp(deps)]);
  if (outcome instanceof Error) {
    // A reset can make the start fail, because it stops services. Wait for it: unless it is
    // refused, it ends with its own reboot or shutdown request.
    while (!deps.power.requested && deps.power.work !== undefined) {
      const { work, workLeftMs } = deps.power;
      const ended = Promise.race([request, deps.power.workEnded()]);
      await withTimeLimit(ended, workLeftMs, NOT_FINISHED)
        .catch(() => deps.log(`the ${work} is stuck: no longer waiting for it`));
    }
    // A request interrupts the start, which then fails as well. The request has priority.
    if (!deps.power.requested) {
      await deps.saveFailure(outcome.message, { ofStart: true });
      if (!deps.staysAfterFailure) return { kind: "failed", error: outcome };
      deps.log("not rebooting after the failure because panic=0 is set");
    }
    return await finish(deps, await request);
  }
  // Clear the failure that an earlier start has saved, even if a request has interrupted this
  // start.
  await deps.saveFailure();
  return await finish(deps, outcome ?? await request);
}

async function startUp(deps: LifeDeps): Promise<Error | undefined> {
  try {
    for (const make of deps.start) {
      const sequence = await make();
      if (sequence) await deps.run(sequence);
      // An installation requests a reboot, so the other sequences must not start.
      if (deps.power.requested) return undefined;
    }
    return undefined;
  } catch (error) {
    return error instanceof Error ? error : new Error(String(error));
  } finally {
    deps.started();
  }
}

/** Waits `finishMs` for `run`, and in addition as long as it waits for pods. */
async function limitFinish(run: Promise<void>, { power, finishMs }: LifeDeps): Promise<void> {
  const ended = run.then(() => true);
  for (let leftMs = finishMs; leftMs >= 1;) {
    const waitedMs = power.podWaitMs;
    const over = new AbortController();
    const late = sleepRunning(systemClock, leftMs, over.signal).then(() => false);
    if (await Promise.race([ended, late]).finally(() => over.abort())) return;
    leftMs = power.podWaitMs - waitedMs;
  }
  throw new Error(`${NOT_FINISHED} ${finishMs / 1_000} s`);
}

async function finish(deps: LifeDeps, request: PowerRequest): Promise<Ending> {
  deps.log(`${request.action} requested by ${request.origin}`);
  // Saved first, because the sequence can hang until the watchdog resets the machine.
  if (request.failure !== undefined) await deps.saveFailure(request.failure);
  try {
    const run = deps.run(deps.finish(request.action), { takeover: true });
    await limitFinish(run, deps);
  } catch (error) {
    const reason = messageOf(error);
    deps.log(`continuing with the ${request.action} despite an error: ${reason}`);
    // Do not overwrite the first failure, which may have caused this one.
    if (request.failure === undefined) {
      await deps.saveFailure(`${request.action} failed: ${reason}`);
    }
  }
  return { kind: "requested", action: request.action };
}
