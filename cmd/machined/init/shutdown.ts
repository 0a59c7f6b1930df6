/** Stops all processes, syncs the disks, and reboots or powers off the machine. */
import type { Clock } from "$lib/clock/mod.ts";
import type { PowerAction } from "./power.ts";

/** Dependencies of `endMachine`. Implemented by functions of `$ffi`. */
export interface EndingDeps {
  readonly log: (line: string) => void;
  readonly clock: Clock;
  readonly shutdownMode: "halt" | "poweroff";
  /** Sends a signal to all processes except this one. */
  killAll(signal: "SIGTERM" | "SIGKILL"): void;
  /** Returns the number of user processes, without PID 1. */
  others(): number;
  /** Writes all cached data to the disks. Can hang on a broken disk. */
  sync(): Promise<void>;
  reboot(command: "RESTART" | "POWER_OFF" | "HALT"): void;
}

const FAILURE_COUNTDOWN_S = 10;
const TERM_GRACE_MS = 10_000;
/**
 * Time limit for the final sync. It is enough to write the gigabytes that a filesystem in use can
 * still have in memory.
 */
const SYNC_LIMIT_MS = 5 * 60_000;

/**
 * Reboots or powers off the machine. After a failure it counts down from 10 s first, so that users
 * can read the console.
 */
export async function endMachine(ending: Ending, deps: EndingDeps): Promise<void> {
  const { log, clock } = deps;
  const restart = ending.kind === "failed" || ending.action === "reboot";
  if (restart) {
    for (let left = ending.kind === "failed" ? FAILURE_COUNTDOWN_S : 0; left >= 0; left--) {
      log(`rebooting in ${left} seconds`);
      if (left > 0) await clock.sleep(1000);
    }
  }
  await endProcesses(deps);
  await Promise.race([deps.sync(), clock.sleep(SYNC_LIMIT_MS)]);
  if (restart) deps.reboot("RESTART");
  else deps.reboot(deps.shutdownMode === "halt" ? "HALT" : "POWER_OFF");
}

async function endProcesses(deps: EndingDeps): Promise<void> {
  const { clock } = deps;
  deps.killAll("SIGTERM");
  const deadline = clock.monotonic() + TERM_GRACE_MS;
  while (deps.others() > 0 && clock.monotonic() < deadline) await clock.sleep(50);
  if (deps.others() > 0) {
    deps.log(`${deps.others()} processes ignored SIGTERM: killing them`);
    deps.killAll("SIGKILL");
    await clock.sleep(200);
  }
}

/**
 * Returns the number of user processes, without PID 1. Does not read their command lines: that can
 * hang forever if a process waits for a dead disk or server, and the machine would not reboot.
 */
export function otherProcesses(proc = "/proc"): number {
  let count = 0;
  for (const { name } of Deno.readDirSync(proc)) {
    if (!/^\d+$/.test(name) || name === "1") continue;
    try {
      Deno.readLinkSync(`${proc}/${name}/exe`);
      count++;
    } catch {
      // Kernel threads have no executable, and neither have processes that have exited.
    }
  }
  return count;
}

/** The reason why the machine reboots or powers off: a request or a failed sequence. */
export type Ending =
  | { readonly kind: "requested"; readonly action: PowerAction }
  | { readonly kind: "failed"; readonly error: Error };
