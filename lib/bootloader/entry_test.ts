import assert from "node:assert/strict";
import { entryFile, entryText, readEntry } from "./mod.ts";

Deno.test("entryText() contains the slot's program and its kernel arguments", () => {
  const entry = { slot: "a", generation: 3, version: "v1.2.3", options: ["panic=10", "quiet"] };
  assert.equal(
    entryText({ ...entry, slot: "a" }),
    "title v1.2.3 (slot A)\nsort-key node\nversion 3\nefi /EFI/slots/a.efi\n" +
      "options panic=10 quiet\n",
  );
});

Deno.test("entryFile() contains the remaining attempts", () => {
  assert.equal(entryFile({ slot: "a" }), "/loader/entries/slot-a.conf");
  assert.equal(entryFile({ slot: "b", triesLeft: 1 }), "/loader/entries/slot-b+1.conf");
});

const TEXT = entryText({
  slot: "b",
  generation: 7,
  version: "v1.2.3",
  options: ["panic=10", "talos.platform=metal"],
});

Deno.test("readEntry() parses the result of entryText() and the attempts in the file name", () => {
  const entry = {
    slot: "b",
    generation: 7,
    version: "v1.2.3",
    options: ["panic=10", "talos.platform=metal"],
  };
  assert.deepEqual(readEntry("slot-b.conf", TEXT), entry);
  assert.deepEqual(readEntry("slot-b+1.conf", TEXT), { ...entry, triesLeft: 1 });
  assert.deepEqual(readEntry("slot-b+0-1.conf", TEXT), { ...entry, triesLeft: 0, triesDone: 1 });
});

for (
  const [name, text] of [
    ["linux.conf", TEXT],
    ["slot-c.conf", TEXT],
    ["slot-b.conf.new", TEXT],
    ["slot-b.conf", "title v1 (slot B)\n"],
    ["slot-b.conf", ""],
  ] as const
) {
  Deno.test(`readEntry() ignores ${name} with ${text.length} characters`, () => {
    assert.equal(readEntry(name, text), undefined);
  });
}

Deno.test("entryText() starts with the values for GRUB, and readEntry() keeps them", () => {
  const sectors = { kernel: "140+16108", initrd: "16248+223320" };
  const entry = { slot: "a", generation: 3, version: "v1", options: ["a=\\"], sectors } as const;
  const text = entryText(entry);
  assert.equal(
    text.split("title ")[0],
    "# GRUB Environment Block\ngeneration=3\nkernel=140+16108\ninitrd=16248+223320\n" +
      "arguments='a=\\\\'\n",
  );
  assert.deepEqual(readEntry("slot-a.conf", text), entry);
});
