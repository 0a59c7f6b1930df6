import { pollUntil } from "$lib/clock/mod.ts";

/** Identifies a process. The start time distinguishes it from a later process with the same ID. */
export interface ProcessRef {
  readonly role: "qemu" | "switch" | "config-server" | "network" | "container";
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
 * Returns field 22 of /proc/PID/stat, the start time in clock ticks since boot; undefined for a zombie. A zombie
 * with other threads left (field 20) counts as running, because they keep its disks and ports in use.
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

/**
 * Returns the reference to a running process.
 *
 * @throws {Error} if it has already exited
 */
export async function getProcessRef(role: ProcessRef["role"], pid: number): Promise<ProcessRef> {
  const started = await startedAt(pid);
  if (started === undefined) throw new Error(`Cannot follow ${role}: process ${pid} is gone`);
  return { role, pid, started };
}

export async function isRunning({ pid, started }: Omit<ProcessRef, "role">): Promise<boolean> {
  return await startedAt(pid) === started;
}

/** Returns how many processes Linux has killed since its start because of a lack of memory; 0 elsewhere. */
export function outOfMemoryKills(): number {
  try {
    return Number(/^oom_kill (\d+)$/m.exec(Deno.readTextFileSync("/proc/vmstat"))?.[1] ?? 0);
  } catch {
    return 0;
  }
}

/** Ends the process with SIGTERM, and after `graceMs` with SIGKILL. Does nothing if it has exited. */
export async function endProcess(process: ProcessRef, graceMs = GRACE_MS): Promise<void> {
  for (const signal of ["SIGTERM", "SIGKILL"] as const) {
    if (!await signalProcess(process, signal)) return;
    const hasEnded = async () => !await isRunning(process);
    if (await pollUntil(hasEnded, { pauseMs: POLL_MS, limitMs: graceMs })) return;
  }
  throw new Error(`Cannot end ${process.role}: process ${process.pid} survives SIGKILL`);
}

async function signalProcess(process: ProcessRef, signal: Deno.Signal): Promise<boolean> {
  if (!await isRunning(process)) return false;
  try {
    Deno.kill(process.pid, signal);
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}

/** Output of a program, and whether it was killed after the time limit. */
export interface LimitedOutput {
  readonly stdout: string;
  readonly stderr: string;
  readonly success: boolean;
  readonly timedOut: boolean;
}

/**
 * Runs a program until it exits, its output satisfies `enough`, or `ms` have passed. Does not wait for child
 * processes of the program.
 *
 * @throws {Deno.errors.NotFound} if there is no such program
 */
export async function runWithLimit(
  program: string,
  args: readonly string[],
  ms: number,
  enough: (stdout: string) => boolean = () => false,
): Promise<LimitedOutput> {
  const child = new Deno.Command(program, {
    args: [...args],
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  const readers = [child.stdout.getReader(), child.stderr.getReader()] as const;
  const end = () => {
    for (const reader of readers) reader.cancel().catch(() => {});
    try {
      child.kill("SIGKILL");
    } catch {
      // The process has already exited.
    }
  };
  let timedOut = false;
  const timer = setTimeout(() => {
    timedOut = true;
    end();
  }, ms);
  const read = async (reader: ReadableStreamDefaultReader<Uint8Array>, isEnough = enough) => {
    const decoder = new TextDecoder();
    let text = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      text += decoder.decode(part.value, { stream: true });
      if (isEnough(text)) end();
    }
    return text;
  };
  const [stdout, stderr] = await Promise.all([read(readers[0]), read(readers[1], () => false)]);
  const { success } = await child.status;
  clearTimeout(timer);
  return { stdout, stderr, success, timedOut };
}
