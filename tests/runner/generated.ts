/** Compares generated files with the committed ones. */
import { join } from "node:path";

/** Returns the content of all files below `directory`, by relative path. */
export async function readTree(directory: string): Promise<Map<string, string>> {
  const files = new Map<string, string>();
  for await (const entry of Deno.readDir(directory)) {
    const path = join(directory, entry.name);
    if (!entry.isDirectory) files.set(entry.name, await Deno.readTextFile(path));
    else for (const [name, text] of await readTree(path)) files.set(`${entry.name}/${name}`, text);
  }
  return files;
}

/** Returns the sorted paths of files that differ or exist only on one side. */
export function differences(
  committed: ReadonlyMap<string, string>,
  fresh: ReadonlyMap<string, string>,
): string[] {
  const paths = new Set([...committed.keys(), ...fresh.keys()]);
  return [...paths].filter((path) => committed.get(path) !== fresh.get(path)).sort();
}
