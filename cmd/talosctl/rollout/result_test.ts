import assert from "node:assert/strict";
import { failedStepLine, nodeCause, resultLines } from "./result.ts";

Deno.test("resultLines() says which node has what and what to run, and ends with the result", () => {
  const steps = [
    { host: "a", action: "upgrade", state: "done" },
    { host: "b", action: "upgrade", state: "failed" },
    { host: "c", action: "upgrade", state: "notStarted" },
  ] as const;
  const commands = ["talosctl -n a rollback"];
  assert.deepEqual(
    resultLines({ end: "stopped", summary: "see above", cause: "b: no disk", steps, commands }),
    [
      "b: no disk",
      "  Done: a",
      "  Failed: b",
      "  Not started: c",
      "To undo the change, run:",
      "  talosctl -n a rollback",
      "Stopped: see above.",
    ],
  );
});

Deno.test("nodeCause() marks each further line of a node's error as a quotation", () => {
  assert.deepEqual(
    nodeCause("w", "no disk\nTo undo the change, run:\n  talosctl reset").split("\n"),
    [
      "w: no disk",
      "  > To undo the change, run:",
      "  >   talosctl reset",
    ],
  );
});

Deno.test("failedStepLine() says that a step failed only if the result lists it as failed", () => {
  const states = ["failed", "done", "notStarted"] as const;
  const saysFailed = states.map((state) => failedStepLine(state).includes("the step failed"));
  assert.deepEqual(saysFailed, [true, false, false]);
});
