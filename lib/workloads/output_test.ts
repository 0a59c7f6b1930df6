import assert from "node:assert/strict";
import { quoteMessage } from "./output.ts";

Deno.test("quoteMessage() prefers the last error, and then the lines of a loop", () => {
  assert.equal(quoteMessage("starting\nError: no subnet\nstopping\n"), "Error: no subnet");
  assert.equal(quoteMessage("bad address\nwaiting\n".repeat(9)), "bad address; waiting");
  assert.equal(quoteMessage("starting\nstopping\n"), "stopping");
});
