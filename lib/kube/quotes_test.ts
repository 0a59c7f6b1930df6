import assert from "node:assert/strict";
import { quotable, quoteMessage } from "./quotes.ts";

Deno.test("quoteMessage() prefers the last error, and otherwise joins the last lines", () => {
  assert.equal(quoteMessage("starting\nError: no subnet\nstopping\n"), "Error: no subnet");
  assert.equal(quoteMessage("bad address\nwaiting\n".repeat(9)), "bad address; waiting");
  assert.equal(quoteMessage("starting\nstopping\n"), "starting; stopping");
});

Deno.test("quotable() makes one short line without escapes, and keeps the end", () => {
  const text = quotable(`\x1b[2Ja\nb${"x".repeat(900)} the cause`);
  assert.ok(!text.includes("\x1b") && !text.includes("\n") && text.length < 410);
  assert.match(text, /the cause$/);
});
