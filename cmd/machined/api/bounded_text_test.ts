import assert from "node:assert/strict";
import { boundedText } from "../config/refusals.ts";

Deno.test("boundedText() does not change a short text", () => {
  const text = "2 errors occurred:\n\t* öne\n\t* two";
  assert.equal(boundedText(text), text);
});

for (
  const { name, line } of [
    { name: "ASCII", line: "x".repeat(79) },
    { name: "non-ASCII", line: "ö€😀".repeat(30) },
    { name: "empty", line: "" },
    { name: "very long", line: "y".repeat(10_000) },
  ]
) {
  Deno.test(`boundedText() truncates 9,000 ${name} lines to fit into a header`, () => {
    const all = 9_000;
    const bounded = boundedText(`first\n${`${line}\n`.repeat(all)}`);
    const shown = bounded.split("\n").length - 1;
    assert.ok(shown > 5 && encodeURIComponent(bounded).length < 7_500);
    assert.ok(bounded.startsWith("first\n"));
    assert.ok(bounded.endsWith(`\n... and ${all + 2 - shown} more lines`));
  });
}
