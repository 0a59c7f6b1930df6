import assert from "node:assert/strict";
import { exists, tempDir } from "./mod.ts";

Deno.test("tempDir() creates a private directory, and removes it with its content", async () => {
  await using parent = await tempDir();
  const directory = await tempDir("inner-", parent.path);
  assert.ok(directory.path.startsWith(`${parent.path}/inner-`));
  assert.equal((await Deno.stat(directory.path)).mode! & 0o777, 0o700);
  await Deno.writeTextFile(`${directory.path}/file`, "");
  assert.equal(await exists(`${directory.path}/file`), true);
  await directory[Symbol.asyncDispose]();
  assert.equal(await exists(directory.path), false);
});
