/** Runs test files in a process of `deno test`, and collects their results. */
import { hostPath } from "../../mkimage/tools.ts";
import {
  describeFile,
  type FileResult,
  FileResults,
  type Outcome,
  readErrors,
  readSkipReason,
  readSummary,
  total,
  withoutPassed,
} from "./results.ts";
import type { Size, Suite } from "./suites.ts";

export interface SuiteResult extends Outcome {
  readonly files: readonly FileResult[];
  /** The errors of failed tests, as `deno test` prints them. */
  readonly errors: string;
  /** The reason for each skipped test. */
  readonly skipReasons: readonly string[];
  /** The files that passed only when they were repeated. */
  readonly repeated: readonly string[];
}

export interface Run {
  readonly size: Size;
  readonly verbose: boolean;
  /** Whether other test processes run at the same time. */
  readonly concurrent: boolean;
}

export function joinResults(results: readonly SuiteResult[]): SuiteResult {
  return {
    ...total(results),
    files: results.flatMap(({ files }) => files),
    errors: results.map(({ errors }) => errors).filter(Boolean).join("\n"),
    skipReasons: results.flatMap(({ skipReasons }) => skipReasons),
    repeated: results.flatMap(({ repeated }) => repeated),
  };
}

/**
 * Runs files in one process. Repeats the run if the process crashed before it printed its totals,
 * which Deno's HTTP/2 can cause.
 */
export async function runFiles(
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

/** Returns the result of tests that could not run. */
export function failure(reason: string): SuiteResult {
  return {
    passed: 0,
    failed: 1,
    skipped: 0,
    files: [],
    errors: reason,
    skipReasons: [],
    repeated: [],
  };
}

const running = new Set<Deno.ChildProcess>();

/** Makes SIGTERM stop the running tests too. Ctrl-C reaches them through the terminal. */
export function stopTestsOnSigterm(): void {
  if (Deno.build.os === "windows") return;
  Deno.addSignalListener("SIGTERM", () => {
    for (const child of running) child.kill("SIGTERM");
    Deno.exit(143);
  });
}

/** Starts `deno test`. Its output is piped. */
export async function startTests(
  paths: readonly string[],
  { size, verbose, concurrent }: Run,
): Promise<Deno.ChildProcess> {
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
  running.add(child);
  child.status.then(() => running.delete(child));
  return child;
}

/** Yields the lines that a process prints. */
export async function* outputLines(child: Deno.ChildProcess): AsyncGenerator<string> {
  let rest = "";
  for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    yield* lines;
  }
  yield rest;
}

/** Runs files once. Returns undefined if the process crashed before it printed its totals. */
async function runProcess(
  suite: Suite,
  paths: readonly string[],
  run: Run,
): Promise<SuiteResult | undefined> {
  const { verbose, concurrent } = run;
  const results = new FileResults(performance.now());
  const child = await startTests(paths, run);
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
  for await (const line of outputLines(child)) {
    ended(results.read(line, performance.now()));
    if (verbose) print(line);
    output.push(line);
  }
  const { success } = await child.status;
  ended(results.end(performance.now()));
  flush();
  const outcome = readSummary(output.slice(-100).join("\n"));
  const failed = !success || !outcome || outcome.failed > 0;
  if (failed && !verbose) say(withoutPassed(output));
  if (!outcome) return undefined;
  const skipReasons = output.flatMap((line) => readSkipReason(line) ?? []);
  const result = { ...outcome, files, errors: readErrors(output), skipReasons, repeated: [] };
  if (!success && outcome.failed === 0) return { ...result, failed: 1 };
  if (suite.required && outcome.skipped > 0 && Deno.env.get("CI") === "true") {
    say(`${suite.name}: ${outcome.skipped} skipped, which is a failure with CI=true`);
    return { ...result, failed: outcome.failed + outcome.skipped, skipped: 0 };
  }
  return result;
}

export function say(line: string): void {
  Deno.stdout.writeSync(new TextEncoder().encode(`${line}\n`));
}
