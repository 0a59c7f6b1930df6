/**
 * Follows and ends processes of this host that are not children of this one.
 *
 * @module
 */
import { pollUntil } from "$lib/clock/mod.ts";

/** Identifies a process. The start time distinguishes it from a later process with the same ID. */
export interface KnownProcess {
  /** What the process does, for messages. */
  readonly role: string;
  readonly pid: number;
  /** Start time of the process, in the unit of the operating system. */
  readonly started: string;
}

/** Time between SIGTERM and SIGKILL. */
const GRACE_MS = 5_000;
const POLL_MS = 100;

/** Returns the start time of process `pid`, or undefined if it does not exist or is a zombie. */
export async function startedAt(pid: number): Promise<string | undefined> {
  if (Deno.build.os !== "linux") return await readPs(pid, "lstart") || undefined;
  try {
    return startTime(await Deno.readTextFile(`/proc/${pid}/stat`));
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    // The process exited between open and read.
    if (error instanceof Error && /os error 3\b/.test(error.message)) return undefined;
    throw error;
  }
}

/**
 * Returns field 22 of /proc/PID/stat, the start time in clock ticks since boot; undefined for a
 * zombie. A zombie with other threads left (field 20) counts as running, because they keep its
 * disks and ports in use.
 */
export function startTime(stat: string): string | undefined {
  // The second field is the name in parentheses, which may itself contain spaces and parentheses.
  const [state, ...rest] = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const isZombie = (state === "Z" || state === "X") && Number(rest[16]) <= 1;
  return isZombie ? undefined : rest[18];
}

/** Returns a column of `ps` for process `pid`, or an empty string if it does not exist. */
export async function readPs(pid: number, column: "lstart" | "args"): Promise<string> {
  const { stdout } = await new Deno.Command("ps", {
    args: ["-ww", "-o", `${column}=`, "-p", String(pid)],
    stderr: "null",
  }).output();
  return new TextDecoder().decode(stdout).trim();
}

export async function isRunning({ pid, started }: Omit<KnownProcess, "role">): Promise<boolean> {
  return await startedAt(pid) === started;
}

/**
 * Ends the process with SIGTERM, and after `graceMs` with SIGKILL. Does nothing if it has exited.
 */
export async function endProcess(process: KnownProcess, graceMs = GRACE_MS): Promise<void> {
  for (const signal of ["SIGTERM", "SIGKILL"] as const) {
    if (!await signalProcess(process, signal)) return;
    const hasEnded = async () => !await isRunning(process);
    if (await pollUntil(hasEnded, { pauseMs: POLL_MS, limitMs: graceMs })) return;
  }
  throw new Error(
    `Cannot stop ${process.role}: process ${process.pid} is still running after SIGKILL`,
  );
}

async function signalProcess(process: KnownProcess, signal: Deno.Signal): Promise<boolean> {
  if (!await isRunning(process)) return false;
  try {
    Deno.kill(process.pid, signal);
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}
