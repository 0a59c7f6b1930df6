import assert from "node:assert/strict";
import { readyNode } from "$lib/health/testing.ts";
import { KnownNodes } from "./known_nodes.ts";

const A = readyNode("a", "10.0.0.1");
const B = readyNode("b", "10.0.0.2");

function fileWith(...texts: string[]) {
  return {
    texts,
    read: () => Promise.resolve(texts.at(-1)),
    write: (text: string) => Promise.resolve(void texts.push(text)),
  };
}

Deno.test("KnownNodes knows a deleted node after a reboot, and writes only changes", async () => {
  const file = fileWith("damaged");
  assert.deepEqual(await new KnownNodes(file).update([A, B], 1), []);
  for (const nowMs of [2, 3]) {
    assert.deepEqual(await new KnownNodes(file).update([A], nowMs), [
      { name: "b", address: "10.0.0.2", removedMs: 2 },
    ]);
  }
  assert.equal(file.texts.length, 3);
});

Deno.test("KnownNodes forgets a deleted node when its name or its address returns", async () => {
  for (const next of [readyNode("b", "10.0.0.3"), readyNode("c", "10.0.0.2")]) {
    const known = new KnownNodes(fileWith());
    await known.update([A, B], 1);
    await known.update([A], 2);
    assert.deepEqual(await known.update([A, next], 3), []);
  }
});

Deno.test("KnownNodes keeps the 20 nodes that were deleted last", async () => {
  const known = new KnownNodes(fileWith());
  for (let at = 0; at < 30; at++) await known.update([readyNode(`n${at}`, `10.0.1.${at}`)], at);
  const names = (await known.update([A], 30)).map(({ name }) => name);
  assert.deepEqual([names.length, names[0], names.at(-1)], [20, "n29", "n10"]);
});
