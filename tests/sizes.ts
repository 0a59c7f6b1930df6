/**
 * Finds the sizes of a file's tests in its source. Loading the file would be exact, but some files
 * install programs before they declare their tests.
 */
import { filesOf, type Suite } from "./suites.ts";

/** The values of TEST_SIZE for which tests are declared. */
export type CaseSize = "all" | "long";

/**
 * A call such as `bootTest(…);`, as `deno fmt` indents it. A `Deno.test()` beside such calls checks
 * a helper, not the subject of the file.
 */
const DECLARATION = /^( *)(\w+Test)\((?:.*\);$|[^]*?^\1[})].*;$)/gm;
const CONSTANT = /^const (\w+) = (\{[^;]*);$/gm;
const READS_SIZE = /Deno\.env\.get\("TEST_SIZE"\)/;

/** Returns the sizes in which a file of boot or cluster tests has tests of its own. */
export function declaredSizes(source: string): Set<CaseSize> {
  let long = /size: "long"/;
  for (const [, name, value = ""] of source.matchAll(CONSTANT)) {
    if (long.test(value)) long = new RegExp(`${long.source}|(,\\s+|\\.\\.\\.)${name}(\\)|,| })`);
  }
  const sizes = new Set<CaseSize>(READS_SIZE.test(source) || long.test(source) ? ["long"] : []);
  const calls = [...source.matchAll(DECLARATION)];
  for (const [call, , name] of calls) {
    const isLong = !/size: "(all|every)"/.test(call) && (name === "clusterTest" || long.test(call));
    sizes.add(isLong ? "long" : "all");
  }
  return calls.length > 0 ? sizes : sizes.add("all");
}

/** Whether a suite declares its tests with `declareTest()`. */
export function startsNodes({ name }: Suite): boolean {
  return name === "boot" || name === "cluster";
}

/** Returns the sizes in which a file has tests of its own. */
export async function sizesOf(suite: Suite, file: string): Promise<Set<CaseSize>> {
  const source = await Deno.readTextFile(file);
  if (startsNodes(suite)) return declaredSizes(source);
  if (!READS_SIZE.test(source)) return new Set(["all"]);
  const onlyLong = /^if \(.*"TEST_SIZE".*\{$/m.test(source) &&
    !/^(\w+Test|Deno\.test)\(/m.test(source);
  return new Set(onlyLong ? ["long"] : ["all", "long"]);
}

/** Whether CI runs a file in this size. */
export async function runsInCi(suite: Suite, file: string, size: CaseSize): Promise<boolean> {
  return size === "all" && (await filesOf(suite, "ci")).includes(file);
}

/** Returns the files with tests of this size that CI does not run. */
export async function filesOutsideCi(suite: Suite, size: CaseSize): Promise<string[]> {
  const inCi = size === "all" ? await filesOf(suite, "ci") : [];
  const outside: string[] = [];
  for (const file of await filesOf(suite, "all")) {
    if (!inCi.includes(file) && (await sizesOf(suite, file)).has(size)) outside.push(file);
  }
  return outside;
}

/** Leaves out files of nodes that have only long tests, because loading one takes seconds. */
export async function filesWithCiCases(suite: Suite): Promise<string[]> {
  if (!startsNodes(suite)) return await filesOf(suite, "ci");
  const files: string[] = [];
  for (const file of await filesOf(suite, "ci")) {
    const source = await Deno.readTextFile(file);
    if (source.includes("Deno.test(") || declaredSizes(source).has("all")) files.push(file);
  }
  return files;
}
