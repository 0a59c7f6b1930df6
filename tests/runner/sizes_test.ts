import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { filesOf, markedSizes } from "./sizes.ts";
import type { Suite } from "./suites.ts";

Deno.test("markedSizes() reads the mark only at the start of a line", () => {
  assert.deepEqual(markedSizes("a", "/** A. */\n// @size ci, long\n"), ["ci", "long"]);
  assert.equal(markedSizes("a", 'const text = "// @size long";'), undefined);
});

Deno.test("markedSizes() rejects an unknown size", () => {
  assert.throws(() => markedSizes("a.ts", "// @size slow"), /size "slow" of a.ts: use quick, ci/);
});

Deno.test("filesOf() selects files by their marks", async () => {
  await using folder = await tempDir();
  const path = (name: string) => join(folder.path, `${name}_test.ts`);
  const sources = { a: "", b: "// @size ci, long", c: "// @size all", d: "// @size long" };
  for (const [name, text] of Object.entries(sources)) await Deno.writeTextFile(path(name), text);
  const paths = [folder.path];
  const suite: Suite = { name: "unit", required: false, size: "quick", paths };
  assert.deepEqual(await filesOf(suite, "quick"), ["a"].map(path));
  assert.deepEqual(await filesOf(suite, "ci"), ["a", "b"].map(path));
  assert.deepEqual(await filesOf(suite, "all"), ["a", "b", "c", "d"].map(path));
});
