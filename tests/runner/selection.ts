/** Decides from the arguments of the test runner which files it runs. */
import { relative, resolve } from "node:path";
import { ROOT } from "../../mkimage/paths.ts";
import { filesOf } from "./sizes.ts";
import { allFiles, type Size, type Suite, SUITES } from "./suites.ts";

export interface Selection {
  readonly size: Size;
  readonly suites: readonly Suite[];
  /** The files that the arguments name, relative to the root of the repository. */
  readonly files: readonly string[];
  readonly verbose: boolean;
  /** Whether the node and talosctl are compiled with the runtime in DENORT_BIN. */
  readonly compiled: boolean;
  /** The part of the files to run, counted from 1. */
  readonly shard?: { readonly index: number; readonly count: number };
}

const SIZES = ["--all", "--ci", "--long"];
const OPTIONS = [...SIZES, "--compiled", "--verbose"];
/** The suites that `--compiled` runs by default. */
const COMPILED_SUITES = ["api", "cluster", "boot"];

/** @throws {TypeError} for an unknown suite or option, or options that contradict each other */
export function readArgs(args: readonly string[], ci = false): Selection {
  const compiled = args.includes("--compiled");
  const operands = args.filter((arg) => !arg.startsWith("--"));
  const names = compiled && operands.length === 0 ? COMPILED_SUITES : operands;
  const options = args.filter((arg) => arg.startsWith("--") && arg !== "--");
  const shard = options.find((option) => option.startsWith("--shard="));
  const unknown = options.find((option) => option !== shard && !OPTIONS.includes(option));
  if (unknown !== undefined) {
    throw new TypeError(`Cannot use option "${unknown}": use ${OPTIONS.join(", ")} or --shard=I/N`);
  }
  const [given, second] = SIZES.filter((size) => options.includes(size));
  if (second) throw new TypeError(`Cannot use ${given} with ${second}: choose one size`);
  const files = names.filter(isFile).map((name) => relative(ROOT, resolve(ROOT, name)));
  if (files.length > 0 && files.length < names.length) {
    throw new TypeError("Cannot run suites and files at once: name only one kind");
  }
  const named = files.length > 0 ? files.map(suiteWith) : names.map(suiteNamed);
  const usual = names.length > 0 ? "all" : ci ? "ci" : "quick";
  return {
    size: given?.slice(2) as Size | undefined ?? usual,
    suites: SUITES.filter((suite) => names.length === 0 || named.includes(suite)),
    files,
    compiled,
    verbose: options.includes("--verbose"),
    ...shard ? { shard: readShard(shard) } : {},
  };
}

function isFile(name: string): boolean {
  return name.endsWith("_test.ts");
}

function suiteNamed(name: string): Suite {
  const suite = SUITES.find((suite) => suite.name === name);
  if (suite) return suite;
  const known = SUITES.map(({ name }) => name).join(", ");
  throw new TypeError(`Cannot run suite "${name}": the suites are ${known}`);
}

function suiteWith(file: string): Suite {
  const suite = SUITES.find(({ paths }) => paths.some((path) => `${file}/`.startsWith(`${path}/`)));
  if (suite) return suite;
  throw new TypeError(`Cannot run "${file}": it is in no suite of tests/runner/suites.ts`);
}

function readShard(option: string): { index: number; count: number } {
  const [, index = 0, count = 0] = /^--shard=(\d+)\/(\d+)$/.exec(option)?.map(Number) ?? [];
  if (index >= 1 && index <= count) return { index, count };
  throw new TypeError(`Cannot use option "${option}": write the second of four parts as 2/4`);
}

/**
 * Returns the files to run for each selected suite.
 *
 * @throws {TypeError} if a named file does not exist
 */
export async function selectFiles(
  { size, suites, files, shard = { index: 1, count: 1 } }: Selection,
): Promise<Map<Suite, string[]>> {
  const selected = new Map<Suite, string[]>();
  const missing = new Set(files);
  let position = 0;
  for (const suite of suites) {
    const candidates = files.length > 0
      ? (await allFiles(suite)).filter((file) => missing.delete(file))
      : await filesOf(suite, size);
    selected.set(suite, candidates.filter(() => position++ % shard.count === shard.index - 1));
  }
  for (const file of missing) throw new TypeError(`Cannot run "${file}": there is no such file`);
  return selected;
}
