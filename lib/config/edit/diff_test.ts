import assert from "node:assert/strict";
import { unifiedDiff } from "./diff.ts";

Deno.test("unifiedDiff() numbers lines like diff -u", () => {
  const before = Array.from({ length: 20 }, (_, i) => `${i}\n`).join("");
  const after = before.replace("2\n", "").replace("15\n", "15\nnew\n");
  assert.equal(
    unifiedDiff(before, after),
    "@@ -1,6 +1,5 @@\n 0\n 1\n-2\n 3\n 4\n 5\n" +
      "@@ -14,6 +13,7 @@\n 13\n 14\n 15\n+new\n 16\n 17\n 18\n",
  );
  assert.equal(unifiedDiff(before, before), "");
  assert.equal(unifiedDiff("", "a\n"), "@@ -0,0 +1,1 @@\n+a\n");
});

Deno.test("unifiedDiff() shows very many differences as one replacement", () => {
  const lines = (count: number, line: (i: number) => string) =>
    Array.from({ length: count }, (_, i) => `${line(i)}\n`).join("");
  const head = lines(5, (i) => `head ${i}`);
  const tail = lines(5, (i) => `tail ${i}`);
  // Every second line stays the same, which a search for the shortest diff would find.
  const middle = (name: string) => lines(2_001, (i) => i % 2 === 0 ? `${name} ${i}` : `same ${i}`);
  const marked = (sign: string, text: string) => text.replaceAll(/^(?=.)/gm, sign);
  assert.equal(
    unifiedDiff(head + middle("old") + tail, head + middle("new") + tail),
    "@@ -3,2007 +3,2007 @@\n head 2\n head 3\n head 4\n" +
      `${marked("-", middle("old"))}${marked("+", middle("new"))} tail 0\n tail 1\n tail 2\n`,
  );
});
