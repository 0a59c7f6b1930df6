import assert from "node:assert/strict";
import { aborted, afterRunning, cancellableTimeout, unlessAborted } from "./mod.ts";
import { pauseProcess } from "./testing.ts";

Deno.test("unlessAborted() causes no unhandled rejection when the promise rejects after the abort", async () => {
  const late = Promise.withResolvers<void>();
  const signal = AbortSignal.abort(new Error("enough"));
  await assert.rejects(unlessAborted(late.promise, signal), /enough/);
  late.reject(new Error("late"));
  await new Promise((resolve) => setTimeout(resolve));
});

Deno.test("afterRunning() does not count a pause of the process, and can be canceled", async () => {
  const calls: string[] = [];
  afterRunning(5, () => calls.push("canceled"))();
  const ended = new Promise<void>((resolve) => afterRunning(10, resolve));
  setTimeout(() => calls.push("result"), 20);
  pauseProcess(50);
  await ended.then(() => calls.push("limit"));
  assert.deepEqual(calls, ["result", "limit"]);
});

Deno.test("cancellableTimeout() aborts with a TimeoutError unless it was disposed of", async () => {
  const cancelled = cancellableTimeout(1);
  cancelled[Symbol.dispose]();
  using timeout = cancellableTimeout(5);
  await aborted(timeout.signal);
  assert.equal(timeout.signal.reason.name, "TimeoutError");
  assert.equal(cancelled.signal.aborted, false);
});
