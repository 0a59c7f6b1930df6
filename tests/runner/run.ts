/**
 * Runs the test suites. Prints a line for each file, and failures in full. At the end it prints the
 * result of each suite, the ten slowest files, the start of each error again, and the totals in the
 * last line.
 *
 *     deno run -A tests/runner/run.ts [--all | --ci | --long] [--compiled] [--shard=I/N]
 *       [--verbose] [suite … | file …]
 *
 * By default it runs the tests for a commit, which take five minutes on two cores: the quick files
 * of `unit` and `spec`, and one real node beside them. With CI=true it runs all suites, and as many
 * boot tests as fit into the time of CI. `--all` runs everything that a release requires. It is the
 * default for selected suites and files. `--long` runs the tests that take many minutes. `--ci`
 * selects the files of CI, also of selected suites. Each file names its size; see sizes.ts.
 *
 * `--shard` runs one of N parts of the files. `--verbose` prints each test. `--compiled` tests a
 * node and a talosctl that are compiled with the runtime in DENORT_BIN.
 *
 * The image is built first if it is missing or older than its sources. Tests that this host cannot
 * run are skipped with the reason in their title. With CI=true a skipped image or boot test counts
 * as a failure, and a file with failed tests is repeated once. The output names such files and the
 * first errors.
 *
 * @module
 */
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { bundleTalosctl } from "../../mkimage/bundle.ts";
import { compileTalosctl, customCompiler } from "../../mkimage/compiler.ts";
import { setUp, USUAL_PURPOSES } from "../../mkimage/setup.ts";
import { hostPath } from "../../mkimage/tools.ts";
import { buildComponents } from "../support/built_components.ts";
import { buildImageIfStale, type BuiltImage, missingDenort } from "../support/built_image.ts";
import { useCompiledNode } from "../support/built_node.ts";
import { TALOSCTL_VARIABLE } from "../support/built_talosctl.ts";
import {
  failure,
  joinResults,
  runFiles,
  say,
  stopTestsOnSigterm,
  type SuiteResult,
} from "./processes.ts";
import { type Chain, groupFiles, type Others, planProcesses, runQueue } from "./queue.ts";
import { chooseNode } from "./quick_node.ts";
import { describeFile, type Outcome, slowest, withRepetition } from "./results.ts";
import { readArgs, selectFiles, type Selection } from "./selection.ts";
import { runShared } from "./shared_modules.ts";
import { filesWithUsualCases, isIsolated, sizesOf } from "./sizes.ts";
import { type Size, startsNodes, type Suite } from "./suites.ts";
import { answerHelp } from "../../mkimage/task_help.ts";

/** What applies to all files of a run. */
interface Settings {
  readonly size: Size;
  readonly verbose: boolean;
}

/** Runs a suite. `others` run at the same time, and need a core until they end. */
async function runSuite(
  suite: Suite,
  paths: readonly string[],
  settings: Settings,
  others: Others = [],
): Promise<SuiteResult> {
  const { size, verbose } = settings;
  if (suite.shared && !verbose) return await runInGroups(suite, paths, settings, others);
  const { alone, queue } = planProcesses(paths, suite);
  const results: SuiteResult[] = [];
  const runChain = async (chain: Chain, concurrent: boolean) => {
    for (const files of chain) {
      // These files take minutes. If the run is killed, its log shows which ones had not ended.
      if (startsNodes(suite) || verbose && files.length === 1) say(`${files[0]}: started`);
      results.push(await runFiles(suite, files, { ...settings, concurrent }));
    }
  };
  for (const chain of alone) await runChain(chain, false);
  const jobs = Math.min(suite.jobs ?? 1, queue.length);
  const concurrent = jobs > 1 || size === "quick";
  await runQueue(queue, { jobs, others }, (chain) => runChain(chain, concurrent));
  return joinResults(results);
}

/** Runs a suite whose files share their modules. */
async function runInGroups(
  suite: Suite,
  paths: readonly string[],
  settings: Settings,
  others: Others = [],
): Promise<SuiteResult> {
  const shared: string[] = [];
  for (const path of paths) {
    if (await mayShare(suite, path)) shared.push(path);
  }
  const separate = paths.filter((path) => !shared.includes(path)).map((path) => [path]);
  // Many separate files mostly wait. Between the groups, they leave no core idle.
  const groups = [...groupFiles(shared), ...separate]
    .toSorted((a, b) => paths.indexOf(a[0]!) - paths.indexOf(b[0]!));
  const results: SuiteResult[] = [];
  await runQueue(groups, { jobs: suite.jobs ?? 1, others }, async (group) => {
    results.push(await runShared(suite, group, { ...settings, concurrent: true }));
  });
  return joinResults(results);
}

/** Slow files gain little from a group, and would keep it running long after the others. */
async function mayShare(suite: Suite, path: string): Promise<boolean> {
  const sizes = await sizesOf(suite, path);
  return sizes.includes("quick") && !sizes.includes("long") && !await isIsolated(path);
}

/**
 * Time after the start of the run at which repetitions stop, so that CI ends within its 90 minutes.
 */
const REPEAT_MS = 70 * 60_000;

/**
 * Repeats the files with failed tests once, each alone, so that an overloaded host or a crash of
 * the emulator does not fail the whole run.
 */
async function repeatFailed(
  suite: Suite,
  result: SuiteResult,
  { settings, endMs }: {
    readonly settings: Settings;
    /** When to stop, as a value of `performance.now()`. */
    readonly endMs: number;
  },
): Promise<SuiteResult> {
  let outcome: Outcome = result;
  const repeated = [...result.repeated];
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
  return { ...result, ...outcome, repeated, failed: Math.max(outcome.failed, failing.length) };
}

/** Builds the image and, unless the run is a quick one, the programs that unit tests start. */
async function build({ size, suites, files, compiled }: Selection): Promise<BuiltImage> {
  // Only the tests of the image itself depend on its compression.
  const fast = size === "quick" || (files.length > 0 && suites.every(startsNodes));
  const image = await buildImageIfStale(say, { fast, compiled });
  if (image === "absent" || size === "quick") return image;
  return await buildComponents(say) ? image : "broken";
}

/** Builds the programs that tests start on this host, and names them in the environment. */
async function buildPrograms(directory: string, compiled: boolean): Promise<void> {
  // Some tests start talosctl as another user.
  await Deno.chmod(directory, 0o755);
  const bundle = join(directory, "talosctl.js");
  await bundleTalosctl(bundle);
  Deno.env.set(TALOSCTL_VARIABLE, bundle);
  if (!compiled) return;
  const compiler = await customCompiler(Deno.env.get("DENORT_BIN")!, directory);
  say(`compiling talosctl and the node with Deno ${compiler.version}`);
  const talosctl = join(directory, "talosctl");
  await compileTalosctl(compiler, bundle, talosctl);
  Deno.env.set(TALOSCTL_VARIABLE, talosctl);
  await useCompiledNode(compiler, directory);
}

/** Runs the suites at the same time, because each waits much. Only one of them starts a node. */
async function runTogether<T>(
  suites: readonly Suite[],
  run: (suite: Suite) => Promise<T>,
  building: Promise<BuiltImage> | undefined,
): Promise<T[]> {
  const runs = suites.filter((suite) => !startsNodes(suite)).map((suite) => run(suite));
  const nodeSuite = await building?.then(selectNode);
  runs.push(...suites.filter(({ name }) => name === nodeSuite).map((suite) => run(suite)));
  return await Promise.all(runs);
}

/**
 * Runs the suites in turn, while those that start nodes also run in turn. The clusters leave room
 * for one more process, and the machines for two.
 */
async function runInTurn<T>(
  suites: readonly Suite[],
  run: (suite: Suite, others?: Others) => Promise<T>,
): Promise<T[]> {
  const withNodes: Promise<T>[] = [];
  for (const suite of suites.filter(startsNodes)) {
    withNodes.push(Promise.resolve(withNodes.at(-1)).then(() => run(suite)));
  }
  const runs: T[] = [];
  for (const suite of suites) {
    if (!startsNodes(suite)) runs.push(await run(suite, withNodes));
  }
  return [...runs, ...await Promise.all(withNodes)];
}

/** Returns which suite starts the node for a quick run. */
async function selectNode(): Promise<string> {
  // The result of the check for KVM is cached for each QEMU, so use the one that `up` uses.
  Deno.env.set("PATH", await hostPath());
  const { suite, usesKvm, description } = await chooseNode();
  if (usesKvm) Deno.env.set("TEST_ACCELERATOR", "kvm");
  say(`the node of this run is ${description}`);
  return suite;
}

/** Prints how many files of each suite were not started, and the commands that run them. */
async function sayLeftOut(suites: readonly Suite[], started: readonly string[]): Promise<void> {
  say("\nleft out:");
  for (const suite of suites) {
    const files = await filesWithUsualCases(suite);
    const count = files.filter((file) => !started.includes(file)).length;
    const what = `${String(count).padStart(8)} of ${files.length} files of ${suite.name}`;
    if (count > 0) say(`${what.padEnd(36)}deno task test ${suite.name}`);
  }
  say(`${"        all of these".padEnd(36)}deno task test --all`);
  say(`${"        the long cases".padEnd(36)}deno task test --long`);
}

async function main(args: readonly string[]): Promise<number> {
  const selection = readArgs(args, Deno.env.get("CI") === "true");
  const { size, verbose, compiled } = selection;
  const settings = { size, verbose };
  const selected = await selectFiles(selection);
  if (compiled && missingDenort) {
    say(`skipped: ${missingDenort}`);
    say(`\n0 passed, 0 failed, ${[...selected.values()].flat().length} skipped`);
    return 1;
  }
  const suites = selection.suites.filter((suite) => selected.get(suite)!.length > 0);
  const table: string[] = [];
  const start = performance.now();
  const minutes = (since: number) => ((performance.now() - since) / 60_000).toFixed(1);
  await using scratch = await tempDir("test-talosctl-");
  if (suites.some(({ name }) => name !== "unit")) {
    // This installs only what is missing. If it fails, the tests that need a program are skipped.
    await setUp(USUAL_PURPOSES, say).catch((error) => say(messageOf(error)));
    await buildPrograms(scratch.path, compiled);
  }
  const building = suites.some((suite) => suite.image) ? build(selection) : undefined;
  building?.then((image) =>
    table.push(`${"build".padEnd(12)} ${minutes(start)} min  image ${image}`)
  );
  // Unit tests start these programs, too. A quick run skips such tests and does not wait.
  if (size !== "quick") await building;
  const run = async (suite: Suite, others?: Others) => {
    const broken = suite.image && await building === "broken";
    const began = performance.now();
    const result = broken
      ? failure(`${suite.name}: not run, because the image could not be built`)
      : await runSuite(suite, selected.get(suite)!, settings, others);
    const note = broken ? ": not run, because the image could not be built" : "";
    const line = `${suite.name.padEnd(12)} ${minutes(began)} min  ${result.passed} passed, ` +
      `${result.failed} failed, ${result.skipped} skipped${note}`;
    return { suite, result, line };
  };
  const runs = size === "quick"
    ? await runTogether(suites, run, building)
    : await runInTurn(suites, run);
  table.push(...runs.map(({ line }) => line));
  const results = runs.map(({ result }) => result);
  if (size === "ci") {
    const endMs = start + REPEAT_MS;
    for (const [index, suite] of suites.entries()) {
      results[index] = await repeatFailed(suite, results[index]!, { settings, endMs });
    }
  }
  if (building) {
    // Remove the machines that boot tests have saved for each other.
    await Deno.remove("dist/saved", { recursive: true }).catch(() => {});
  }
  const { files, errors, skipReasons, repeated, passed, failed, skipped } = joinResults(results);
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
  if (passed + failed + skipped === 0) {
    say(`\nNo test has the size "${size}"; long ones need --long`);
  }
  if (errors) say(`\nerrors of all failed tests:\n\n${errors}`);
  if (repeated.length > 0) say(`\npassed only when repeated: ${repeated.join(", ")}`);
  if (size === "quick") {
    const started = runs.flatMap(({ suite }) => selected.get(suite)!);
    await sayLeftOut(selection.suites, started);
  }
  say(`\n${passed} passed, ${failed} failed, ${skipped} skipped`);
  return failed === 0 && passed > 0 ? 0 : 1;
}

if (import.meta.main) {
  answerHelp();
  stopTestsOnSigterm();
  try {
    Deno.exit(await main(Deno.args));
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    say(error.message);
    Deno.exit(2);
  }
}
