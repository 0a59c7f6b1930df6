import assert from "node:assert/strict";
import { entryFile, entryText, slotProgram } from "$lib/bootloader/mod.ts";
import { readEntry, startedEntry } from "./entries.ts";

function entry(slot: "a" | "b", generation: number, triesLeft?: number) {
  const tries = triesLeft === undefined ? {} : { triesLeft };
  const options = { slot, generation, version: "v1.0.0", options: ["quiet"], ...tries };
  return readEntry(entryFile(options), entryText(options))!;
}

const OLD = entry("a", 1);
const NEW = entry("b", 2, 1);
const TRIED = entry("b", 2, 0);

Deno.test("startedEntry() returns the newest entry, on trial or not", () => {
  assert.equal(startedEntry([OLD, entry("b", 2)], () => true)?.program, slotProgram("b"));
  assert.equal(startedEntry([OLD, NEW], () => true), NEW);
});

Deno.test("startedEntry() returns the old entry when the new one has no attempts left", () => {
  assert.equal(startedEntry([OLD, TRIED], () => true), OLD);
  assert.equal(startedEntry([TRIED], () => true), TRIED, "rather than none");
});

Deno.test("startedEntry() ignores an entry whose program is missing", () => {
  assert.equal(startedEntry([OLD, NEW], (program) => program === OLD.program), OLD);
  assert.equal(startedEntry([OLD, NEW], () => false), undefined);
});

Deno.test("readEntry() ignores an incomplete file", () => {
  assert.equal(readEntry("/loader/entries/slot-b+1.conf", "title v1"), undefined);
});
