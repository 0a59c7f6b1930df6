/** Milliseconds in a clock tick of /proc/PID/stat. There are 100 ticks per second. */
const TICK_MS = 10;

/** Returns the user and system CPU time of a process in milliseconds. */
export async function cpuMs(pid: number): Promise<number> {
  const stat = await Deno.readTextFile(`/proc/${pid}/stat`);
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[11]) + Number(fields[12])) * TICK_MS;
}

/** Memory of a process: anonymous memory and proportional set size (PSS). */
export interface Memory {
  readonly anonymousKb: number;
  readonly pssKb: number;
}

/** Parses the content of /proc/PID/smaps_rollup. */
export function memoryOf(rollup: string): Memory {
  const kb = (name: string): number =>
    Number(new RegExp(`^${name}:\\s+(\\d+)`, "m").exec(rollup)?.[1]);
  return { anonymousKb: kb("Anonymous"), pssKb: kb("Pss") };
}

/** Prints a value as one line of JSON. */
export function print(value: unknown): void {
  Deno.stdout.writeSync(new TextEncoder().encode(`${JSON.stringify(value)}\n`));
}
