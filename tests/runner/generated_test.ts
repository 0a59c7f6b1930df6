import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { differences, readTree } from "./generated.ts";

Deno.test("differences() returns changed, missing and additional files", async () => {
  await using folder = await tempDir();
  await Deno.mkdir(`${folder.path}/a`);
  await Deno.writeTextFile(`${folder.path}/a/same.ts`, "1");
  await Deno.writeTextFile(`${folder.path}/a/changed.ts`, "1");
  await Deno.writeTextFile(`${folder.path}/left.ts`, "1");
  const committed = await readTree(folder.path);
  const fresh = new Map([["a/same.ts", "1"], ["a/changed.ts", "2"], ["new.ts", ""]]);
  assert.deepEqual(differences(committed, fresh), ["a/changed.ts", "left.ts", "new.ts"]);
  assert.deepEqual(differences(committed, committed), []);
});
