import { type KnownProcess, startedAt } from "$lib/process/mod.ts";

/** A process of a local cluster. */
export interface ProcessRef extends KnownProcess {
  readonly role: "qemu" | "switch" | "config-server" | "network" | "container";
}

/**
 * Returns the reference to a running process.
 *
 * @throws {Error} if it has already exited
 */
export async function getProcessRef(role: ProcessRef["role"], pid: number): Promise<ProcessRef> {
  const started = await startedAt(pid);
  if (started === undefined) {
    throw new Error(`Cannot track ${role}: process ${pid} has already exited`);
  }
  return { role, pid, started };
}

/**
 * Returns how many processes Linux has killed since its start because of a lack of memory; 0
 * elsewhere.
 */
export function outOfMemoryKills(): number {
  try {
    return Number(/^oom_kill (\d+)$/m.exec(Deno.readTextFileSync("/proc/vmstat"))?.[1] ?? 0);
  } catch {
    return 0;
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
 * Runs a program until it exits, its output satisfies `enough`, or `ms` have passed. Does not wait
 * for child processes of the program.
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
