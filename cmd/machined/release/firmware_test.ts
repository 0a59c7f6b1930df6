import assert from "node:assert/strict";
import { hasSecureBoot } from "./slots.ts";

Deno.test("hasSecureBoot() reads an EFI variable, which can be missing", async () => {
  const directory = await Deno.makeTempDir({ prefix: "efivars-" });
  try {
    assert.equal(hasSecureBoot(directory), false);
    const secure = `${directory}/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c`;
    await Deno.writeFile(secure, Uint8Array.of(6, 0, 0, 0, 1));
    assert.equal(hasSecureBoot(directory), true);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});
