/**
 * Runs several unit files as one module. `deno test` loads all imports again for each file, which
 * takes longer than most unit tests. Here, the files of a group load them once.
 *
 * Only a pass counts here. A file that fails runs again by itself, so that the failure is reported
 * with the right file, and no file fails because of another one.
 *
 * @module
 */
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { tempDir } from "$lib/files/mod.ts";
import {
  joinResults,
  outputLines,
  type Run,
  runFiles,
  say,
  startTests,
  type SuiteResult,
} from "./processes.ts";
import {
  describeFile,
  type FileResult,
  FileResults,
  readErrors,
  readSkipReason,
  readSummary,
  total,
} from "./results.ts";
import type { Suite } from "./suites.ts";

/** A group takes about a minute at most on an idle host. After this time, it is taken to hang. */
const LIMIT_MS = 6 * 60_000;

/** Runs files as one module, and then those by themselves that did not pass there. */
export async function runShared(
  suite: Suite,
  paths: readonly string[],
  run: Run,
): Promise<SuiteResult> {
  if (paths.length === 1) return await runFiles(suite, paths, run);
  const group = await runGroup(paths, run);
  const passed = group.files.filter(({ failed }) => failed === 0);
  for (const file of passed) say(describeFile(file));
  const results: SuiteResult[] = passed.map((file) => ({
    ...total([file]),
    files: [file],
    errors: "",
    skipReasons: group.skipReasons.get(file.path) ?? [],
    repeated: [],
  }));
  const left = paths.filter((path) => !passed.some((file) => file.path === path));
  if (left.length === 0) return joinResults(results);
  say(`${suite.name}: these files did not pass in a group, and run again: ${left.join(", ")}`);
  const alone: SuiteResult[] = [];
  for (const path of left) alone.push(await runFiles(suite, [path], run));
  const again = joinResults(alone);
  if (again.failed > 0) return joinResults([...results, again]);
  say(`${suite.name}: they passed. One may need "// @isolated". In the group:\n${group.errors}`);
  return joinResults([...results, { ...again, repeated: left }]);
}

interface GroupResult {
  /** Empty after a crash or an error outside of a test, because any file may have caused it. */
  readonly files: readonly FileResult[];
  /** The reasons for the skipped tests of each file. */
  readonly skipReasons: ReadonlyMap<string, readonly string[]>;
  readonly errors: string;
}

/** With this, a file that calls `shortenSleeps()` fails, instead of changing the time of others. */
const FREEZE_CLOCK = `import { systemClock } from "${import.meta.resolve("$lib/clock/mod.ts")}";
Object.freeze(systemClock);
`;

/**
 * Returns a module that imports the files. Before each, it declares an ignored test with the title
 * that `deno test` prints for a file, so that `FileResults` can tell their tests apart.
 */
function groupModule(paths: readonly string[]): string {
  const imports = paths.map((path) =>
    `Deno.test.ignore(${JSON.stringify(`running 0 tests from ${path}`)}, () => {});\n` +
    `await import(${JSON.stringify(pathToFileURL(path).href)});\n`
  );
  return [FREEZE_CLOCK, ...imports].join("");
}

/** The line for such a title. */
const FILE_TITLE = /^(running 0 tests from (.+)) \.\.\. ignored \(/;

async function runGroup(paths: readonly string[], run: Run): Promise<GroupResult> {
  await using scratch = await tempDir("test-group-");
  const module = join(scratch.path, "group_test.js");
  await Deno.writeTextFile(module, groupModule(paths));
  const results = new FileResults(performance.now());
  const child = await startTests([module], run);
  const limit = setTimeout(() => child.kill("SIGKILL"), LIMIT_MS);
  const ended: (FileResult | undefined)[] = [];
  const skipReasons = new Map<string, string[]>();
  let reasons: string[] = [];
  const output: string[] = [];
  const exit = child.status.finally(() => clearTimeout(limit));
  for await (const line of outputLines(child)) {
    output.push(line);
    const [, title, path] = FILE_TITLE.exec(line) ?? [];
    ended.push(results.read(title ?? line, performance.now()));
    if (path === undefined) {
      const reason = readSkipReason(line);
      if (reason !== undefined) reasons.push(reason);
    } else {
      reasons = [];
      skipReasons.set(path, reasons);
    }
  }
  const { success } = await exit;
  ended.push(results.end(performance.now()));
  const files = ended.filter((file) => file !== undefined).filter(({ path }) =>
    paths.includes(path)
  );
  const isSound = files.length === paths.length && agreesWithTotals(files, output, success);
  const errors = readErrors(output) || "the process ended before its tests";
  return { files: isSound ? files : [], skipReasons, errors };
}

/** Whether the results of the files explain the totals and the exit status of their process. */
function agreesWithTotals(
  files: readonly FileResult[],
  output: readonly string[],
  success: boolean,
): boolean {
  const summary = readSummary(output.slice(-100).join("\n"));
  if (!summary || output.some((line) => line.endsWith(" (uncaught error)"))) return false;
  const { passed, failed } = total(files);
  return passed === summary.passed && failed === summary.failed && success === (failed === 0);
}
