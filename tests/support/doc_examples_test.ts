import assert from "node:assert/strict";
import { findOutdatedLine, omitProgress } from "./doc_examples.ts";

const OUTPUT = "$ talosctl why\npod web-7d9f8b6c5-x2k4p failed\n  Since:  1m15s ago\nDone.";

Deno.test("findOutdatedLine() accepts omitted lines, other numbers and other pod names", () => {
  const example = "$ talosctl why\npod web-55b8c6998d-q7zvn failed\n  Since: 9s ago\n...";
  assert.equal(findOutdatedLine(example, OUTPUT), undefined);
});

Deno.test("findOutdatedLine() returns a line that was reworded or has moved", () => {
  assert.equal(findOutdatedLine("$ talosctl why\nFinished.", OUTPUT), "Finished.");
  assert.equal(findOutdatedLine("Done.\n$ talosctl why", OUTPUT), "$ talosctl why");
});

Deno.test("omitProgress() replaces consecutive progress lines with one ellipsis", () => {
  assert.equal(omitProgress("a\nw1: waiting for etcd\nw1: starting [8s]\nb"), "a\n...\nb");
});
