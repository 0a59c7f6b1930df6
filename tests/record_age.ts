/** Finds the recorded runs whose test has changed since. */
import { createHash } from "node:crypto";
import { dirname, join } from "node:path";
import { exists } from "$lib/files/mod.ts";
import type { RecordedRun } from "./record.ts";

/** Nearly all tests of a cluster start it with this file, which has no cases of its own. */
const HARNESS = "tests/cluster/containers.ts";

/**
 * Returns a test and the files of its folder that it imports, which can have its rows and checks.
 * Outside of tests/, those files are the product.
 */
export async function sourcesOf(file: string): Promise<string[]> {
  if (!file.startsWith("tests/")) return [file];
  const found = new Set([file]);
  for (const path of found) {
    const text = await Deno.readTextFile(path);
    for (const [, name = ""] of text.matchAll(/ from "\.\/([\w-]+\.ts)";$/gm)) {
      const imported = join(dirname(path), name);
      if (imported !== HARNESS) found.add(imported);
    }
  }
  return [...found].sort();
}

export async function sourcesHash(file: string): Promise<string> {
  const hash = createHash("sha256");
  for (const path of await sourcesOf(file)) hash.update(await Deno.readFile(path));
  return hash.digest("hex").slice(0, 12);
}

/**
 * Returns the runs whose test has changed. For a record without a hash, it asks Git.
 *
 * @param wasOld gives the answer if Git lacks the commit, as in a shallow clone
 */
export async function oldRuns(
  runs: readonly RecordedRun[],
  wasOld: (run: RecordedRun) => boolean,
): Promise<Set<RecordedRun>> {
  const old = new Set<RecordedRun>();
  for (const run of runs) {
    if (!await exists(run.file)) continue;
    const hasChanged = run.sources === undefined
      ? await differsFromCommit(run)
      : run.sources !== await sourcesHash(run.file);
    if (hasChanged ?? wasOld(run)) old.add(run);
  }
  return old;
}

/** Returns undefined if Git cannot tell. */
async function differsFromCommit({ file, commit }: RecordedRun): Promise<boolean | undefined> {
  const args = ["diff", "--quiet", commit.replace("+", ""), "--", ...await sourcesOf(file)];
  const command = new Deno.Command("git", { args, stderr: "null" });
  const { code } = await command.output();
  return code <= 1 ? code === 1 : undefined;
}
