import assert from "node:assert/strict";
import { Progress } from "./progress.ts";

function shown(columns: number | undefined): string {
  let all = "";
  const write = (text: string) => void (all += text);
  using progress = new Progress(() => ({ write, columns }), (text) => text.replace("key", "***"));
  progress.queue(["a", "bb"]);
  progress.set("a", "the key is on trial", true);
  progress.note("note");
  return all;
}

Deno.test("Progress redraws one line for each node on a terminal, and prints plain lines elsewhere", () => {
  const block = "a   the *** is on\nbb  not started\n";
  assert.equal(shown(18), `${block}\r\x1b[2A\x1b[Jnote\n${block}`);
  assert.equal(shown(undefined), "a: the *** is on trial\nnote\n");
});
