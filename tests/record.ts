/**
 * The last result of each test file that CI does not run. Only `deno task test --record` writes it.
 */
import type { Outcome } from "./results.ts";
import type { CaseSize } from "./sizes.ts";

/** One JSON object on each line, so that Git merges the runs of different people. */
export const RECORD = "tests/record.jsonl";
export const RESULTS = "tests/results.md";
export const STATUS = "docs/status.md";

export interface RecordedRun extends Outcome {
  readonly file: string;
  readonly size: CaseSize;
  /** Set for a run with `--compiled`. */
  readonly layout?: "compiled";
  readonly result: "passed" | "failed";
  /** Ends with `+` if the tested tree had further changes. */
  readonly commit: string;
  /** The end of the run, in ISO 8601. */
  readonly date: string;
  readonly seconds: number;
  /** The `sourcesHash()` of the test. The first records lack it. */
  readonly sources?: string;
}

/**
 * Returns the newest run of each file, size and layout, sorted. A merge can leave older ones in the
 * text.
 */
export function parseRecord(text: string): RecordedRun[] {
  const runs: RecordedRun[] = text.split("\n").filter(Boolean).map((line) => JSON.parse(line));
  const oldestFirst = runs.toSorted((a, b) => Date.parse(a.date) - Date.parse(b.date));
  const newest = new Map(
    oldestFirst.map((run) => [`${run.file} ${run.size} ${run.layout ?? ""}`, run]),
  );
  return [...newest.keys()].sort().map((key) => newest.get(key)!);
}

/** Returns the text of the record after a run. */
export function withRun(text: string, run: RecordedRun): string {
  return parseRecord(`${text}\n${JSON.stringify(run)}`)
    .map((one) => `${JSON.stringify(one)}\n`).join("");
}

/**
 * Returns the commit to record. It is the newest one that was pushed, because a rebase replaces the
 * others.
 *
 * @throws {TypeError} outside of a Git repository
 */
export async function testedCommit(cwd = "."): Promise<string> {
  const git = async (...args: string[]) => {
    const { success, stdout } = await new Deno.Command("git", { args, cwd }).output();
    return success ? new TextDecoder().decode(stdout).trim() : undefined;
  };
  const commit = await git("merge-base", "HEAD", "@{upstream}") ?? await git("rev-parse", "HEAD");
  if (!commit) throw new TypeError("Cannot record: there is no commit; run this in a Git clone");
  const generated = [RECORD, RESULTS, STATUS].map((path) => `:!${path}`);
  const changed = await git("diff", "--name-only", commit, "--", ".", ...generated);
  const added = await git("ls-files", "--others", "--exclude-standard", "--", "*.ts");
  return commit.slice(0, 8) + (changed || added ? "+" : "");
}
