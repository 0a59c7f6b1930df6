import assert from "node:assert/strict";
import { pollUntil, retry } from "./mod.ts";

/** A clock on which only sleeps take time. */
function steppingClock() {
  const slept: number[] = [];
  return {
    slept,
    monotonic: () => slept.reduce((sum, ms) => sum + ms, 0),
    sleep: async (ms: number) => void slept.push(ms),
  };
}

function fail(): never {
  throw new Error("busy");
}

Deno.test("retry() reports each failure and returns the first result", async () => {
  const clock = steppingClock();
  const errors: unknown[] = [];
  const result = await retry(() => errors.length < 3 ? fail() : "done", {
    pauseMs: (failures) => failures * 10,
    onRetry: (error) => errors.push(error),
    clock,
  });
  assert.deepEqual([result, clock.slept], ["done", [10, 20, 30]]);
});

Deno.test("retry() throws the error at each of its limits", async () => {
  const cases = [[{ limitMs: 25 }, 3], [{ times: 2 }, 1], [
    { isRetriable: () => false },
    0,
  ]] as const;
  for (const [limit, pauses] of cases) {
    const clock = steppingClock();
    await assert.rejects(retry(fail, { pauseMs: 10, clock, ...limit }), /busy/);
    assert.equal(clock.slept.length, pauses);
  }
});

Deno.test("retry() and pollUntil() end a pause with the reason of an abort", async () => {
  const options = () => ({ pauseMs: 3_600_000, signal: AbortSignal.timeout(5) });
  await assert.rejects(retry(fail, options()), { name: "TimeoutError" });
  await assert.rejects(pollUntil(() => false, options()), { name: "TimeoutError" });
});

Deno.test("pollUntil() returns whether the test passed within the limit", async () => {
  for (const [limitMs, passed] of [[20, false], [30, true]] as const) {
    const clock = steppingClock();
    const test = () => clock.monotonic() >= 30;
    assert.equal(await pollUntil(test, { pauseMs: 10, limitMs, clock }), passed);
  }
});
