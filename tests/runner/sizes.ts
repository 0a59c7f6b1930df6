/**
 * Reads the marks with which a test file says when and how it runs. They stand before its imports:
 *
 *     // @size ci, long
 *     // @isolated It replaces Date.now().
 *
 * `@size` names the smallest run with the usual cases of the file, and `long` if it has long cases.
 * Without this mark, the file has the size of its suite. `@isolated` gives the reason why a unit
 * file needs its own process.
 *
 * @module
 */
import { allFiles, type Size, SIZES, type Suite } from "./suites.ts";

/** The usual cases of a file, or its long ones. Tests read this from the variable TEST_SIZE. */
export type CaseSize = "all" | "long";

/** Returns the text after a mark, or undefined if the source does not have the mark. */
function readMark(source: string, mark: "@size" | "@isolated"): string | undefined {
  const start = `// ${mark} `;
  return source.split("\n").find((line) => line.startsWith(start))?.slice(start.length);
}

/**
 * Returns the sizes that the source of a file names, or undefined if it names none.
 *
 * @throws {TypeError} for an unknown size
 */
export function markedSizes(file: string, source: string): Size[] | undefined {
  return readMark(source, "@size")?.split(",").map((word) => {
    const size = SIZES.find((size) => size === word.trim());
    if (size) return size;
    throw new TypeError(`Cannot use the size "${word.trim()}" of ${file}: use ${SIZES.join(", ")}`);
  });
}

export async function sizesOf(suite: Suite, file: string): Promise<Size[]> {
  return markedSizes(file, await Deno.readTextFile(file)) ?? [suite.size];
}

export async function isIsolated(file: string): Promise<boolean> {
  return readMark(await Deno.readTextFile(file), "@isolated") !== undefined;
}

/** Whether a file with these sizes has usual or long cases. */
export function hasCases(sizes: readonly Size[], cases: CaseSize): boolean {
  return sizes.some((size) => (size === "long") === (cases === "long"));
}

/** Whether a run includes a file with these sizes. `all` and `long` load every file. */
function includes(run: Size, sizes: readonly Size[]): boolean {
  if (run === "quick") return sizes.includes("quick");
  if (run === "ci") return sizes.includes("quick") || sizes.includes("ci");
  return true;
}

async function filesWhere(
  suite: Suite,
  matches: (sizes: readonly Size[]) => boolean,
): Promise<string[]> {
  const files: string[] = [];
  for (const file of await allFiles(suite)) {
    if (matches(await sizesOf(suite, file))) files.push(file);
  }
  return files;
}

/** Returns the files of a suite that a run of this size includes. */
export function filesOf(suite: Suite, size: Size): Promise<string[]> {
  return filesWhere(suite, (sizes) => includes(size, sizes));
}

export function filesWithUsualCases(suite: Suite): Promise<string[]> {
  return filesWhere(suite, (sizes) => hasCases(sizes, "all"));
}
