/**
 * Checks that every commit must pass: format, lint, types, .proto files, and generated files that
 * match their sources. On a developer's machine it also runs the unit tests. With CI=true it does
 * not, because the next command runs them.
 *
 * @module
 */
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { generatedDocs } from "$lib/config/docs.ts";
import { tempDir } from "$lib/files/mod.ts";
import { problemDocs } from "$lib/problems/docs.ts";
import { hostPath } from "../../mkimage/tools.ts";
import { differences, readTree } from "./generated.ts";
import { answerHelp } from "../../mkimage/task_help.ts";

const ROOT = fileURLToPath(new URL("../../", import.meta.url));
/** Must match the version in the task `gen`. */
const BUF = "npm:@bufbuild/buf@1.74.0";

interface Step {
  readonly name: string;
  /** @throws {Error} if the check fails */
  run(): Promise<void>;
}

const STEPS: readonly Step[] = [
  { name: "format", run: () => deno("fmt", "--check") },
  { name: "lint", run: () => deno("lint", "--quiet") },
  { name: "types", run: () => deno("task", "--quiet", "check") },
  { name: "examples", run: checkExamples },
  { name: "buf lint", run: () => deno("run", "-A", "--quiet", BUF, "lint") },
  { name: "proto/gen", run: checkProto },
  { name: "docs", run: () => checkDocs(generatedDocs(), "lib/config/docs.ts") },
  { name: "problem codes", run: () => checkDocs(problemDocs(), "lib/problems/docs.ts") },
  ...Deno.env.get("CI") === "true"
    ? []
    : [{ name: "unit tests", run: () => deno("run", "-A", "tests/runner/run.ts", "unit") }],
];

async function deno(...args: string[]): Promise<void> {
  const { code } = await new Deno.Command(Deno.execPath(), {
    args,
    cwd: ROOT,
    env: { PATH: await hostPath() },
    stdin: "null",
  }).spawn().status;
  if (code !== 0) throw new Error(`"deno ${args.join(" ")}" gave ${code}`);
}

/** Runs the examples in the documentation of all modules in lib. */
async function checkExamples(): Promise<void> {
  const entries = await Array.fromAsync(Deno.readDir(join(ROOT, "lib")));
  const folders = entries.filter(({ isDirectory }) => isDirectory);
  await deno("test", "-A", "--quiet", "--doc", ...folders.map(({ name }) => `lib/${name}/mod.ts`));
}

/** Generates into another directory, because other processes may be reading the files. */
async function checkProto(): Promise<void> {
  await using work = await tempDir("gate-");
  await deno("run", "-A", "--quiet", BUF, "generate", "--output", work.path);
  const fresh = await readTree(join(work.path, "proto/gen"));
  assertUpToDate(differences(await readTree(join(ROOT, "proto/gen")), fresh), "deno task gen");
}

async function checkDocs(files: Record<string, string>, generator: string): Promise<void> {
  const fresh = new Map(Object.entries(files));
  const committed = new Map<string, string>();
  for (const path of fresh.keys()) {
    committed.set(path, await Deno.readTextFile(join(ROOT, path)).catch(() => ""));
  }
  assertUpToDate(differences(committed, fresh), `deno run -A ${generator}`);
}

function assertUpToDate(different: readonly string[], command: string): void {
  if (different.length === 0) return;
  throw new Error(
    `run "${command}", these are not what their sources say: ${different.join(", ")}`,
  );
}

function say(line: string): void {
  Deno.stdout.writeSync(new TextEncoder().encode(`${line}\n`));
}

if (import.meta.main) {
  answerHelp();
  const failed: string[] = [];
  for (const { name, run } of STEPS) {
    const start = performance.now();
    try {
      await run();
      say(`ok      ${name} (${((performance.now() - start) / 1000).toFixed(1)} s)`);
    } catch (error) {
      failed.push(name);
      say(`FAILED  ${name}: ${error instanceof Error ? error.message : error}`);
    }
  }
  if (failed.length > 0) Deno.exit(1);
}
