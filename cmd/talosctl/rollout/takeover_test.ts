import assert from "node:assert/strict";
import { StallWatch } from "./takeover.ts";

Deno.test("StallWatch fails a pod that keeps crashing, even if it is ready in between", () => {
  const watch = new StallWatch();
  const crashed = { waiting: "1 of 3", failure: "exit status 1" };
  assert.equal(watch.fault(crashed, 0), undefined);
  assert.equal(watch.fault({ ...crashed, failure: "" }, 80_000), undefined);
  assert.equal(watch.fault(crashed, 90_000), "exit status 1");
});

Deno.test("StallWatch gives each pod ten minutes to start", () => {
  const watch = new StallWatch();
  const at = (waiting: string, minutes: number) =>
    watch.fault({ waiting, failure: "" }, minutes * 60_000);
  assert.deepEqual([at("1 of 3", 0), at("2 of 3", 9), at("2 of 3", 18)], Array(3).fill(undefined));
  assert.match(at("2 of 3", 19) ?? "", /^no progress for .*: 2 of 3$/);
});
