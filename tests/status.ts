/**
 * Writes the table in tests/results.md and the totals in docs/status.md, from the record and from
 * the files that CI runs.
 *
 *     deno run -A tests/status.ts
 *
 * @module
 */
import { parseRecord, RECORD, type RecordedRun, RESULTS, STATUS } from "./record.ts";
import { oldRuns } from "./record_age.ts";
import { type CaseSize, hasCases, runsInCi, sizesOf } from "./sizes.ts";
import { allFiles, startsNodes, type Suite, SUITES } from "./suites.ts";

const OLD = "old: ";
const TABLE = /(?<=<!-- deno-fmt-ignore -->\n)(\|.*\n)+/;
const TOTALS = /(?<=^- \*\*Tests outside CI:\*\* ).*/m;

/** Returns the subject of a test file: the first clause of its first comment. */
export function subject(source: string): string {
  const comment = /^\/\*\*([^]*?)\*\//.exec(source)?.[1] ?? "";
  const [clause = ""] = comment.replaceAll(/\s*\n \*/g, "").trim().split(/[.:](?: |$)/);
  const short = clause.length > 100
    ? clause.replace(/, (and|each|or|until|which|sampled) .*/, "")
    : clause;
  const text = short.replace(/^(Tests|Checks) (that )?/, "").replaceAll("|", "\\|");
  return text.replace(/^(?!apid|etcd|machined)[a-z](?=\w* )/, (letter) => letter.toUpperCase());
}

export function describeRun(run: RecordedRun | undefined): string {
  if (!run) return "not run";
  const duration = run.seconds < 90 ? `${run.seconds} s` : `${Math.round(run.seconds / 60)} min`;
  return [
    run.result === "failed" ? "**failed**" : "passed",
    ...run.skipped > 0 ? [`${run.skipped} skipped`] : [],
    ...[run.date.slice(0, 10), `\`${run.commit}\``, duration],
  ].join(", ");
}

/** Files that start nodes, and others with tests outside of CI, get their own row. */
async function rowsOf(
  suite: Suite,
  runs: readonly RecordedRun[],
  old: ReadonlySet<RecordedRun>,
): Promise<string[][]> {
  const rows = startsNodes(suite) ? [] : [[suite.subject, `suite \`${suite.name}\``, "CI", ""]];
  for (const file of await allFiles(suite)) {
    const sizes = await sizesOf(suite, file);
    const cell = (size: CaseSize) => {
      const run = runs.find((run) => run.file === file && run.size === size);
      if (runsInCi(sizes, size)) return "CI";
      if (run && old.has(run)) return OLD + describeRun(run);
      return run || hasCases(sizes, size) ? describeRun(run) : "";
    };
    const all = cell("all");
    const long = cell("long");
    if (!startsNodes(suite) && all === "CI" && long === "") continue;
    const link = `[${file.replace(/^tests\/|_test\.ts$/g, "")}](../${file})`;
    rows.push([subject(await Deno.readTextFile(file)), link, all, long]);
  }
  return rows;
}

/** Counts the results in the table. A failure counts as failed even if it is old. */
function totals(rows: readonly string[][]): string {
  const cells = rows.flatMap(([_subject, _test, ...results]) => results);
  const count = (pattern: RegExp) => cells.filter((cell) => pattern.test(cell)).length;
  return `${count(/^passed/)} passed, ${count(/^old: passed/)} passed before the test last ` +
    `changed, ${count(/failed/)} failed, ${count(/^not run/)} not run.`;
}

/** Returns the pages with a new table and new totals. The rest is written by hand. */
export async function statusDocs(record?: string): Promise<Record<string, string>> {
  const runs = parseRecord(record ?? await Deno.readTextFile(RECORD));
  const page = await Deno.readTextFile(RESULTS);
  const old = await oldRuns(runs, (run) => page.includes(OLD + describeRun(run)));
  const header = ["Subject", "Test", "Usual cases", "Long cases"];
  const rows = (await Promise.all(SUITES.map((suite) => rowsOf(suite, runs, old)))).flat();
  const table = [header, header.map(() => "---"), ...rows]
    .map((cells) => `| ${cells.join(" | ")} |\n`).join("");
  if (!TABLE.test(page)) throw new Error(`Cannot update ${RESULTS}: it has no table`);
  const summary = await Deno.readTextFile(STATUS);
  return {
    [RESULTS]: page.replace(TABLE, () => table),
    [STATUS]: summary.replace(TOTALS, totals(rows)),
  };
}

export async function writeStatus(): Promise<void> {
  for (const [path, text] of Object.entries(await statusDocs())) {
    await Deno.writeTextFile(path, text);
  }
}

if (import.meta.main) await writeStatus();
