/**
 * machined, PID 1 of a node. This file starts the first processes, then loads the rest of machined
 * while they start, and keeps PID 1 alive.
 *
 * @module
 */
import { reboot } from "$ffi/kernel.ts";
import { warmLauncher } from "$ffi/launcher.ts";
import { kill } from "$ffi/process.ts";
import { sync } from "$ffi/sync.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { KernelCmdline, panicSeconds, shutdownMode } from "$lib/cmdline/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { kernelLog, outputLog } from "./init/console.ts";
import { describeError, extendWatchdog, guardProcess } from "./init/guard.ts";
import { prepareHost } from "./init/host.ts";
import { findPlatform, machinePlatform } from "./process/platform.ts";
import { type Ending, endMachine, otherProcesses } from "./init/shutdown.ts";
import type { Extend } from "./assembly.ts";

const SIGNAL_NUMBERS = { SIGTERM: 15, SIGKILL: 9 } as const;

/** Loads all code, so that the image builder can compile it in advance. */
export async function warm(): Promise<void> {
  await warmLauncher(Deno.mainModule);
  await import("./life.ts");
  // The runtime compiles these parts of itself at their first use.
  await (await fetch("data:,", { signal: AbortSignal.timeout(60_000) })).text();
  await crypto.subtle.digest("SHA-256", new Uint8Array());
}

/**
 * Runs the machine. Never returns, because the kernel panics when PID 1 ends.
 *
 * @param args the kernel arguments of a node in a container. Empty on a machine
 * @param extend changes the machine before it starts. Images for tests add faults with it
 */
export async function main(
  args: readonly string[] = [],
  extend: Extend = () => {},
): Promise<void> {
  // Throws only in a container, whose PID 1 may exit.
  const platform = findPlatform(args);
  const { has } = platform;
  const kernel = has.kernel ? kernelLog() : outputLog;
  let log = (line: string): void => kernel(`[talos] ${line}`);
  guardProcess((line) => log(line));
  // On a slow machine the next line follows after many seconds.
  log("machined is starting");
  const restoreWatchdog = has.firmware ? extendWatchdog() : undefined;
  let cmdline = new KernelCmdline([]);
  try {
    const line = has.kernel ? await Deno.readTextFile("/proc/cmdline") : args.join(" ");
    cmdline = KernelCmdline.parse(line.trim());
    const host = await prepareHost(cmdline, has.kernel ? machinePlatform(cmdline) : platform);
    const { run } = await import("./life.ts");
    const ending = await run(host, kernel, (machine, ownPids) => {
      restoreWatchdog?.();
      log = machine.log;
      extend(machine, ownPids);
    });
    await end(ending, cmdline, log);
  } catch (error) {
    log(`machined cannot continue: ${describeError(error)}`);
    await import("./life.ts")
      .then(async ({ saveStartFailure }) => {
        if (has.firmware) {
          await saveStartFailure(`machined cannot continue: ${messageOf(error)}`, log);
        }
      })
      .catch((fault: unknown) => log(`Cannot save the last failure: ${messageOf(fault)}`));
    if (panicSeconds(cmdline) !== 0) {
      await end({ kind: "failed", error: new Error("machined failed") }, cmdline, log);
    }
  }
  // The timer of guardProcess keeps the event loop running.
  await new Promise(() => {});
}

function end(ending: Ending, cmdline: KernelCmdline, log: (line: string) => void): Promise<void> {
  return endMachine(ending, {
    log,
    clock: systemClock,
    shutdownMode: shutdownMode(cmdline),
    killAll: (signal) => signalAll(SIGNAL_NUMBERS[signal]),
    others: otherProcesses,
    sync,
    reboot,
  });
}

/** Signals all other processes, if there are any. */
function signalAll(signal: number): void {
  try {
    kill(-1, signal);
  } catch {
    // ESRCH: this process is the only one.
  }
}
