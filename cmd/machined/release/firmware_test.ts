import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { hasSecureBoot } from "./slots.ts";

Deno.test("hasSecureBoot() reads an EFI variable, which can be missing", async () => {
  await using directory = await tempDir("efivars-");
  assert.equal(hasSecureBoot(directory.path), false);
  const secure = `${directory.path}/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c`;
  await Deno.writeFile(secure, Uint8Array.of(6, 0, 0, 0, 1));
  assert.equal(hasSecureBoot(directory.path), true);
});
