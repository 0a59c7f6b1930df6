import assert from "node:assert/strict";
import { memorySize } from "./limits.ts";
import { NamespaceShares } from "./shares.ts";

Deno.test("NamespaceShares drops items only from the largest namespace, wherever it comes", () => {
  for (const order of [["evil", "shop"], ["shop", "evil"]]) {
    const overflowing: string[] = [];
    const shares = new NamespaceShares<string>(100_000, (name) => overflowing.push(name));
    for (const namespace of order) {
      const count = namespace === "evil" ? 100_000 : 500;
      for (let at = 0; at < count; at++) shares.add(namespace, namespace);
    }
    const items = shares.items();
    assert.equal(items.filter((item) => item === "shop").length, 500);
    assert.equal(items[0], order[0]);
    assert.ok(memorySize(items) <= 101_000);
    assert.deepEqual(overflowing, ["evil"]);
  }
});
