/** Distributes test files over processes, and runs several processes at the same time. */
import type { Suite } from "./suites.ts";

export type Others = readonly Promise<unknown>[];

/**
 * Calls `run` for each item, with up to `jobs` concurrent calls.
 *
 * @param others work that runs meanwhile, and ends in this order. The limit is one at first, two
 * after the end of the first, and so on. After the end of the last it is `jobs`.
 */
export async function runQueue<T>(
  items: readonly T[],
  { jobs, others = [] }: { readonly jobs: number; readonly others?: Others },
  run: (item: T) => Promise<void>,
): Promise<void> {
  const left = [...items];
  const work = async () => {
    while (left.length > 0) await run(left.shift()!);
  };
  const first = work();
  const more = Array.from({ length: jobs - 1 }, (_, index) => {
    const other = others[index] ?? others.at(-1);
    return Promise.race([other, first]).then(work);
  });
  await Promise.all([first, ...more]);
}

/** Processes that run in this order, each with its files. */
export type Chain = readonly (readonly string[])[];

/** Distributes files over processes, in the given order. */
export function planProcesses(
  files: readonly string[],
  { isolated = false, jobs = 1, alone = [], chains = [] }: Pick<
    Suite,
    "isolated" | "jobs" | "alone" | "chains"
  >,
): { readonly alone: Chain[]; readonly queue: Chain[] } {
  if (!isolated) {
    // Use twice as many processes as run concurrently, because some take longer than others.
    const count = jobs === 1 ? 1 : 2 * jobs;
    const shares = Array.from({ length: count }, (_, share) => [
      files.filter((_, index) => index % count === share),
    ]);
    return { alone: [], queue: shares.filter(([share]) => share!.length > 0) };
  }
  const processes = (some: readonly string[]): Chain =>
    some.filter((file) => files.includes(file)).map((file) => [file]);
  const placed = new Set([...alone, ...chains.flat()]);
  return {
    alone: processes(alone).map((process) => [process]),
    queue: [
      ...chains.map(processes).filter((chain) => chain.length > 0),
      ...files.filter((file) => !placed.has(file)).map((file) => [[file]]),
    ],
  };
}

/** Larger groups save little more, and take longer to repeat after a crash. */
const FILES_PER_GROUP = 25;

/** Splits files into groups. Neighbours stay together, because they import the same modules. */
export function groupFiles(files: readonly string[]): string[][] {
  const groups: string[][] = [];
  for (let first = 0; first < files.length; first += FILES_PER_GROUP) {
    groups.push(files.slice(first, first + FILES_PER_GROUP));
  }
  return groups;
}
