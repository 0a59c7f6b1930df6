import assert from "node:assert/strict";
import { dirname, join } from "node:path/posix";
import { PROBLEM_TYPES } from "./mod.ts";

const ROOT = new URL("../../", import.meta.url);
/** These tests take problems as their input, and cause none. */
const READERS = ["lib/problems", "cmd/talosctl/output"];

async function* testFiles(folder: string): AsyncGenerator<string> {
  if (READERS.includes(folder)) return;
  for await (const { name, isDirectory } of Deno.readDir(new URL(folder, ROOT))) {
    if (isDirectory) yield* testFiles(`${folder}/${name}`);
    else if (name.endsWith("_test.ts")) yield `${folder}/${name}`;
  }
}

/**
 * Returns the code of all tests, and of the modules below `tests` that they import, such as tables.
 */
async function testCode(): Promise<string> {
  const paths = new Set<string>();
  for (const folder of ["cmd", "lib", "tests"]) {
    for await (const path of testFiles(folder)) paths.add(path);
  }
  const texts: string[] = [];
  // The loop also visits the paths that it adds.
  for (const path of paths) {
    const text = await Deno.readTextFile(new URL(path, ROOT));
    texts.push(text.replace(/^\s*(\/\/|\/\*\*|\* ).*$/gm, ""));
    for (const [, source = ""] of text.matchAll(/^(?:import .*|\}) from "(\.[^"]+)";$/gm)) {
      const imported = join(dirname(path), source);
      if (imported.startsWith("tests/")) paths.add(imported);
    }
  }
  return texts.join("\n");
}

Deno.test("PROBLEM_TYPES has no code that no test names", async () => {
  const words = new Set((await testCode()).match(/\b[a-z]+\.\w+/g));
  assert.deepEqual(
    Object.keys(PROBLEM_TYPES).filter((code) => !words.has(code)),
    [],
    "cause each of these problems in a test next to the code that reports it",
  );
});
