/**
 * Runs the test suites. Prints a line for each file, and failures in full. At the end it prints the result of
 * each suite, the ten slowest files, the start of each error again, and the totals in the last line.
 *
 *     deno run -A tests/run.ts [--all | --ci | --long] [--record] [--shard=I/N] [--verbose] [suite … | file …]
 *
 * By default it runs the tests for a commit, which take at most ten minutes on two cores: no Kubernetes, and no
 * slow files that a change rarely breaks. One file boots a node, on one core, while the others
 * run; another one starts a container. With CI=true it runs all suites, and as many boot tests as fit into the time of CI. `--all` runs
 * everything that a release requires. It is the default for selected suites and files. `--long` runs the tests
 * that take many minutes. `--ci` selects the files of CI, also of selected suites.
 *
 * `--record` saves the result of each file that CI does not run in this size. It runs only these files, unless
 * `--all` or files are given. `--shard` runs one of N parts of the files. `--verbose` prints each test.
 *
 * The image is built first if it is missing or older than its sources. Tests that this host cannot run are
 * skipped with the reason in their title. With CI=true a skipped image or boot test counts as a failure, and
 * a file with failed tests is repeated once. The output names such files and the first errors.
 *
 * @module
 */
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { bundleTalosctl } from "../mkimage/bundle.ts";
import { hostPath } from "../mkimage/tools.ts";
import { buildComponents } from "./built_components.ts";
import { buildImageIfStale, type BuiltImage } from "./built_image.ts";
import { BUNDLE_VARIABLE } from "./built_talosctl.ts";
import { RECORD, type RecordedRun, STATUS, testedCommit, withRun } from "./record.ts";
import {
  describeFile,
  type FileResult,
  FileResults,
  type Outcome,
  readErrors,
  readSkipReason,
  readSummary,
  slowest,
  total,
  withoutPassed,
  withRepetition,
} from "./results.ts";
import { readArgs, selectFiles, type Selection } from "./selection.ts";
import { runsInCi, startsNodes } from "./sizes.ts";
import { writeStatus } from "./status.ts";
import { filesOf, type Size, type Suite } from "./suites.ts";

interface SuiteResult extends Outcome {
  readonly files: readonly FileResult[];
  /** The errors of failed tests, as `deno test` prints them. */
  readonly errors: string;
  /** The reason for each skipped test. */
  readonly skipReasons: readonly string[];
}

/** What applies to all files of a run. */
interface Settings {
  readonly size: Size;
  readonly verbose: boolean;
  /** The commit to record results with. Without it, nothing is recorded. */
  readonly commit?: string | undefined;
}

/** Runs a suite. `other` is a process that runs at the same time and needs a core until it ends. */
async function runSuite(
  suite: Suite,
  paths: readonly string[],
  settings: Settings,
  other?: Promise<unknown>,
): Promise<SuiteResult> {
  const { size, verbose, commit } = settings;
  // A recorded result is that of a whole process, so that it includes a crash.
  const { alone, queue } = planProcesses(paths, commit ? { ...suite, isolated: true } : suite);
  const results: SuiteResult[] = [];
  const runChain = async (chain: Chain, concurrent: boolean) => {
    for (const files of chain) {
      // These files take minutes. If the run is killed, its log shows which ones had not ended.
      if (startsNodes(suite) || verbose && files.length === 1) say(`${files[0]}: started`);
      const began = performance.now();
      const result = await runFiles(suite, files, { ...settings, concurrent });
      results.push(result);
      if (commit) await record(suite, files[0]!, result, { size, commit, began });
    }
  };
  for (const chain of alone) await runChain(chain, false);
  const jobs = Math.min(suite.jobs ?? 1, queue.length);
  const concurrent = jobs > 1 || size === "quick";
  await runQueue(queue, { jobs, other }, (chain) => runChain(chain, concurrent));
  return joinResults(results);
}

/** Concurrent files update the page in turn. Otherwise one could read it half written. */
let statusWritten = Promise.resolve();

/** Saves the result of a file at once, so that an interrupted run keeps it. */
async function record(
  suite: Suite,
  file: string,
  { passed, failed, skipped }: Outcome,
  run: { readonly size: Size; readonly commit: string; readonly began: number },
): Promise<void> {
  const size = run.size === "long" ? "long" : "all";
  if (await runsInCi(suite, file, size)) return;
  if (passed + failed === 0) return say(`${file}: not recorded, because no test ran`);
  const seconds = Math.round((performance.now() - run.began) / 1_000);
  const date = new Date().toISOString().replace(/\.\d+/, "");
  const result = failed > 0 ? "failed" : "passed";
  save({ file, size, result, commit: run.commit, date, seconds, passed, failed, skipped });
  statusWritten = statusWritten.then(writeStatus);
  await statusWritten;
}

/** Synchronous, because concurrent files may end at the same time. */
function save(run: RecordedRun): void {
  Deno.writeTextFileSync(RECORD, withRun(Deno.readTextFileSync(RECORD), run));
}

function joinResults(results: readonly SuiteResult[]): SuiteResult {
  return {
    ...total(results),
    files: results.flatMap(({ files }) => files),
    errors: results.map(({ errors }) => errors).filter(Boolean).join("\n"),
    skipReasons: results.flatMap(({ skipReasons }) => skipReasons),
  };
}

/** Calls `run` for each item, with up to `jobs` concurrent calls. Until `other` resolves, the limit is one. */
export async function runQueue<T>(
  items: readonly T[],
  { jobs, other }: { readonly jobs: number; readonly other?: Promise<unknown> | undefined },
  run: (item: T) => Promise<void>,
): Promise<void> {
  const left = [...items];
  const work = async () => {
    while (left.length > 0) await run(left.shift()!);
  };
  const first = work();
  const more = Array.from({ length: jobs - 1 }, () => Promise.race([other, first]).then(work));
  await Promise.all([first, ...more]);
}

/** Processes that run in this order, each with its files. */
type Chain = readonly (readonly string[])[];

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

interface Run extends Settings {
  /** Whether other test processes run at the same time. */
  readonly concurrent: boolean;
}

/**
 * Runs files in one process. Repeats the run if the process crashed before it printed its totals, which
 * Deno's HTTP/2 can cause.
 */
async function runFiles(
  suite: Suite,
  paths: readonly string[],
  run: Run,
): Promise<SuiteResult> {
  const result = await runProcess(suite, paths, run);
  if (result) return result;
  say(`${suite.name}: a test process crashed, running its ${paths.length} files again`);
  return await runProcess(suite, paths, run) ??
    failure(`${paths.join(", ")}: the test process crashed twice`);
}

/** Time after the start of the run at which repetitions stop, so that CI ends within its 90 minutes. */
const REPEAT_MS = 70 * 60_000;

/**
 * Repeats the files with failed tests once, each alone, so that an overloaded host or a crash of the emulator
 * does not fail the whole run. Adds the files that passed to `repeated`.
 */
async function repeatFailed(
  suite: Suite,
  result: SuiteResult,
  { settings, endMs, repeated }: {
    readonly settings: Settings;
    /** When to stop, as a value of `performance.now()`. */
    readonly endMs: number;
    readonly repeated: string[];
  },
): Promise<SuiteResult> {
  let outcome: Outcome = result;
  for (const file of result.files.filter(({ failed }) => failed > 0)) {
    if (performance.now() > endMs) break;
    say(`${file.path}: ${file.failed} failed, repeating the file`);
    // A saved machine resumes only with the number of CPUs that it had.
    const concurrent = suite.chains?.flat().includes(file.path) ?? false;
    const again = await runFiles(suite, [file.path], { ...settings, concurrent });
    outcome = withRepetition(outcome, file, again);
    if (again.failed === 0) repeated.push(file.path);
  }
  const failing = result.files.filter(({ path, failed }) => failed > 0 && !repeated.includes(path));
  // The numbers of a file are read from its lines, so a wrong one must not hide a failure.
  return { ...result, ...outcome, failed: Math.max(outcome.failed, failing.length) };
}

/** Returns the result of tests that could not run. */
function failure(reason: string): SuiteResult {
  return { passed: 0, failed: 1, skipped: 0, files: [], errors: reason, skipReasons: [] };
}

/** Runs files once. Returns undefined if the process crashed before it printed its totals. */
async function runProcess(
  suite: Suite,
  paths: readonly string[],
  { size, verbose, concurrent }: Run,
): Promise<SuiteResult | undefined> {
  const results = new FileResults(performance.now());
  const child = new Deno.Command(Deno.execPath(), {
    args: ["test", "-A", "--no-check", ...verbose ? [] : ["--quiet"], ...paths],
    env: {
      TEST_SIZE: size === "ci" ? "all" : size,
      NO_COLOR: "1",
      PATH: await hostPath(),
      // Divide the host's CPUs among concurrent machines.
      ...concurrent ? { TEST_MACHINE_CPUS: "1" } : {},
    },
    stdin: "null",
    stdout: "piped",
    stderr: "inherit",
  }).spawn();
  const files: FileResult[] = [];
  // Keep the output of concurrent files separate.
  const held: string[] = [];
  const print = (line: string) => concurrent ? held.push(line) : say(line);
  const flush = () => {
    if (held.length > 0) say(held.splice(0).join("\n"));
  };
  const ended = (file: FileResult | undefined) => {
    if (!file) return;
    files.push(file);
    print(describeFile(file));
    flush();
  };
  const output: string[] = [];
  let rest = "";
  for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      ended(results.read(line, performance.now()));
      if (verbose) print(line);
      output.push(line);
    }
  }
  const { success } = await child.status;
  ended(results.end(performance.now()));
  flush();
  const outcome = readSummary([...output.slice(-100), rest].join("\n"));
  const failed = !success || !outcome || outcome.failed > 0;
  if (failed && !verbose) say(withoutPassed([...output, rest]));
  if (!outcome) return undefined;
  const skipReasons = output.flatMap((line) => readSkipReason(line) ?? []);
  const result = { ...outcome, files, errors: readErrors(output), skipReasons };
  if (!success && outcome.failed === 0) return { ...result, failed: 1 };
  if (suite.required && outcome.skipped > 0 && Deno.env.get("CI") === "true") {
    say(`${suite.name}: ${outcome.skipped} skipped, which is a failure with CI=true`);
    return { ...result, failed: outcome.failed + outcome.skipped, skipped: 0 };
  }
  return result;
}

function say(line: string): void {
  Deno.stdout.writeSync(new TextEncoder().encode(`${line}\n`));
}

/** Builds the image and, unless the run is a quick one, the programs that unit tests start. */
async function build({ size, suites, files }: Selection): Promise<BuiltImage> {
  // Only the tests of the image itself depend on its compression.
  const fast = size === "quick" || (files.length > 0 && suites.every(startsNodes));
  const image = await buildImageIfStale(say, { fast });
  if (image === "absent" || size === "quick") return image;
  return await buildComponents(say) ? image : "broken";
}

/** Variables with which a file tests something else than its row in docs/status.md says. */
const VARIANTS = ["TEST_FLAVOR", "TEST_FIRMWARE", "TEST_PLATFORMS", "TEST_ARM64_IMAGE"];

async function main(args: readonly string[]): Promise<number> {
  const selection = readArgs(args, Deno.env.get("CI") === "true");
  const { size, verbose } = selection;
  const variant = selection.record && VARIANTS.find((name) => Deno.env.get(name));
  if (variant) throw new TypeError(`Cannot record a run with ${variant}: unset it`);
  const settings = { size, verbose, commit: selection.record ? await testedCommit() : undefined };
  const selected = await selectFiles(selection);
  const suites = selection.suites.filter((suite) => selected.get(suite)!.length > 0);
  const table: string[] = [];
  const start = performance.now();
  const minutes = (since: number) => ((performance.now() - since) / 60_000).toFixed(1);
  await using scratch = await tempDir("test-talosctl-");
  if (suites.some(({ name }) => name !== "unit")) {
    const path = join(scratch.path, "talosctl.js");
    await bundleTalosctl(path);
    // Some tests start it as another user.
    await Deno.chmod(scratch.path, 0o755);
    Deno.env.set(BUNDLE_VARIABLE, path);
  }
  const building = suites.some((suite) => suite.image) ? build(selection) : undefined;
  building?.then((image) =>
    table.push(`${"build".padEnd(12)} ${minutes(start)} min  image ${image}`)
  );
  // Unit tests start these programs, too. A quick run skips such tests and does not wait.
  if (size !== "quick") await building;
  const run = async (suite: Suite, other?: Promise<unknown>) => {
    const broken = suite.image && await building === "broken";
    const began = performance.now();
    const result = broken
      ? failure(`${suite.name}: not run, because the image could not be built`)
      : await runSuite(suite, selected.get(suite)!, settings, other);
    const note = broken ? ": not run, because the image could not be built" : "";
    const line = `${suite.name.padEnd(12)} ${minutes(began)} min  ${result.passed} passed, ` +
      `${result.failed} failed, ${result.skipped} skipped${note}`;
    return { result, line };
  };
  // One suite runs beside the others. The only machine of a quick run has one CPU, and unit tests
  // wait half of the time. Clusters mostly wait, too, but leave room for only one more process.
  const beside = suites.find(({ name }) => name === (size === "quick" ? "boot" : "cluster"));
  const running = beside && run(beside);
  const results: SuiteResult[] = [];
  for (const suite of suites) {
    const other = size === "quick" ? undefined : running;
    const { result, line } = await (suite === beside ? running! : run(suite, other));
    results.push(result);
    table.push(line);
  }
  const repeated: string[] = [];
  if (size === "ci") {
    const endMs = start + REPEAT_MS;
    for (const [index, suite] of suites.entries()) {
      results[index] = await repeatFailed(suite, results[index]!, { settings, endMs, repeated });
    }
  }
  if (building) {
    // Remove the machines that boot tests have saved for each other.
    await Deno.remove("dist/saved", { recursive: true }).catch(() => {});
  }
  const { files, errors, skipReasons, passed, failed, skipped } = joinResults(results);
  say("");
  for (const line of table) say(line);
  if (files.length > 10) {
    say(`\nslowest files of ${minutes(start)} min:`);
    for (const file of slowest(files, 10)) say(describeFile(file));
  }
  if (skipReasons.length > 0) say("\nreasons for skipped tests:");
  for (const [reason, { length }] of Map.groupBy(skipReasons, (reason) => reason)) {
    say(`${String(length).padStart(8)}    ${reason}`);
  }
  if (size === "quick") {
    const count = async (size: Size) =>
      (await Promise.all(selection.suites.map((suite) => filesOf(suite, size)))).flat().length;
    const leftOut = await count("all") - await count("quick");
    say(`\n${leftOut} slow files were left out; "deno task test --all" runs them, too`);
  }
  if (selection.record) say(`\nCommit ${RECORD} and ${STATUS}. They omit the runs that CI makes.`);
  if (passed + failed + skipped === 0) {
    say(`\nNo test has the size "${size}"; long ones need --long`);
  }
  if (errors) say(`\nerrors of all failed tests:\n\n${errors}`);
  if (repeated.length > 0) say(`\npassed only when repeated: ${repeated.join(", ")}`);
  say(`\n${passed} passed, ${failed} failed, ${skipped} skipped`);
  return failed === 0 && passed > 0 ? 0 : 1;
}

if (import.meta.main) {
  try {
    Deno.exit(await main(Deno.args));
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    say(error.message);
    Deno.exit(2);
  }
}
