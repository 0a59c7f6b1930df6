import assert from "node:assert/strict";
import { unlessAborted } from "./mod.ts";

Deno.test("unlessAborted() causes no unhandled rejection when the promise rejects after the abort", async () => {
  const late = Promise.withResolvers<void>();
  const aborted = AbortSignal.abort(new Error("enough"));
  await assert.rejects(unlessAborted(late.promise, aborted), /enough/);
  late.reject(new Error("late"));
  await new Promise((resolve) => setTimeout(resolve));
});
