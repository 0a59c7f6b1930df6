import assert from "node:assert/strict";
import { stageDurations } from "./_timeline.ts";

Deno.test("stageDurations() returns the duration of each boot stage and omits missing stages", () => {
  const console = [
    "[    0.000000] Linux version",
    "[    4.500000] Run /init as init process",
    "[    6.000000] [talos] image v0.1.0, root hash ab",
    "[    9.250000] [talos] initialize sequence: starting, phases: 8",
    "[   12.250000] [talos] task loadConfig (1/1): done, 1s",
  ].join("\r\n");
  assert.deepEqual(stageDurations(console), {
    kernel: 4.5,
    "early stage": 1.5,
    machined: 3.3,
    configuration: 3,
  });
});
