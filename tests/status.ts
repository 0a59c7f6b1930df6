/**
 * Writes the tables in tests/results.md and the totals in docs/status.md, from the record and from
 * the files that CI runs.
 *
 *     deno run -A tests/status.ts
 *
 * @module
 */
import { exists } from "$lib/files/mod.ts";
import { parseRecord, RECORD, type RecordedRun, RESULTS, STATUS } from "./record.ts";
import { oldRuns } from "./record_age.ts";
import { type CaseSize, hasCases, runsInCi, sizesOf } from "./sizes.ts";
import { allFiles, startsNodes, type Suite, SUITES } from "./suites.ts";

const OLD = "old: ";
/** Matches the table of portable programs, and then that of compiled ones. */
const TABLES = /(?<=<!-- deno-fmt-ignore -->\n)(?:\|.*\n)+/g;
const HEADER = ["Subject", "Test", "Usual cases", "Long cases"];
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

function resultCell(run: RecordedRun | undefined, old: ReadonlySet<RecordedRun>): string {
  return (run && old.has(run) ? OLD : "") + describeRun(run);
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
      return run || hasCases(sizes, size) ? resultCell(run, old) : "";
    };
    const all = cell("all");
    const long = cell("long");
    if (!startsNodes(suite) && all === "CI" && long === "") continue;
    rows.push([...await describeFile(file), all, long]);
  }
  return rows;
}

async function describeFile(file: string): Promise<[subject: string, link: string]> {
  const link = `[${file.replace(/^tests\/|_test\.ts$/g, "")}](../${file})`;
  return [subject(await Deno.readTextFile(file)), link];
}

/** Only the files that have run with compiled programs get a row. */
async function compiledRows(
  runs: readonly RecordedRun[],
  old: ReadonlySet<RecordedRun>,
): Promise<string[][]> {
  const rows: string[][] = [];
  for (const [file, own] of Map.groupBy(runs, ({ file }) => file)) {
    if (!await exists(file)) continue;
    const cell = (size: CaseSize) => {
      const run = own.find((run) => run.size === size);
      return run ? resultCell(run, old) : "";
    };
    rows.push([...await describeFile(file), cell("all"), cell("long")]);
  }
  return rows;
}

function tableOf(rows: readonly string[][]): string {
  return [HEADER, HEADER.map(() => "---"), ...rows]
    .map((cells) => `| ${cells.join(" | ")} |\n`).join("");
}

/** Counts the results in the table. A failure counts as failed even if it is old. */
function totals(rows: readonly string[][]): string {
  const cells = rows.flatMap(([_subject, _test, ...results]) => results);
  const count = (pattern: RegExp) => cells.filter((cell) => pattern.test(cell)).length;
  return `${count(/^passed/)} passed, ${count(/^old: passed/)} passed before the test last ` +
    `changed, ${count(/failed/)} failed, ${count(/^not run/)} not run.`;
}

/** Returns the pages with new tables and new totals. The rest is written by hand. */
export async function statusDocs(record?: string): Promise<Record<string, string>> {
  const runs = parseRecord(record ?? await Deno.readTextFile(RECORD));
  const page = await Deno.readTextFile(RESULTS);
  const old = await oldRuns(runs, (run) => page.includes(OLD + describeRun(run)));
  const { portable = [], compiled = [] } = Object.groupBy(runs, (run) => run.layout ?? "portable");
  const rows = (await Promise.all(SUITES.map((suite) => rowsOf(suite, portable, old)))).flat();
  const tables = [tableOf(rows), tableOf(await compiledRows(compiled, old))];
  if (page.match(TABLES)?.length !== tables.length) {
    throw new Error(`Cannot update ${RESULTS}: it must have two tables`);
  }
  const summary = await Deno.readTextFile(STATUS);
  return {
    [RESULTS]: page.replace(TABLES, () => tables.shift()!),
    [STATUS]: summary.replace(TOTALS, totals(rows)),
  };
}

export async function writeStatus(): Promise<void> {
  for (const [path, text] of Object.entries(await statusDocs())) {
    await Deno.writeTextFile(path, text);
  }
}

if (import.meta.main) await writeStatus();
