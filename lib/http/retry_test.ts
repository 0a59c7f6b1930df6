import assert from "node:assert/strict";
import { isTransientStatus, retryAfterMs, retryRequest } from "./retry.ts";

/** Returns the pauses between attempts that all fail with this `Retry-After`. */
async function pausesFor(askedMs: number | undefined, limitMs = Infinity): Promise<number[]> {
  const pauses: number[] = [];
  const clock = {
    sleep: async (ms: number) => void pauses.push(ms),
    monotonic: () => pauses.reduce((sum, ms) => sum + ms, 0),
  };
  const error = Object.assign(new Error("busy"), { retryAfterMs: askedMs });
  const policy = { isTransient: () => true, firstPauseMs: 1_000, times: 4, limitMs, clock };
  await assert.rejects(retryRequest(() => Promise.reject(error), policy), error);
  return pauses;
}

Deno.test("retryRequest() doubles its pause when the server names none", async () => {
  assert.deepEqual(await pausesFor(undefined), [1_000, 2_000, 4_000]);
});

Deno.test("retryRequest() waits as long as the server asks", async () => {
  assert.deepEqual(await pausesFor(7_000), [7_000, 7_000, 7_000]);
});

Deno.test("retryRequest() gives up instead of starting a pause that is too long", async () => {
  assert.deepEqual(await pausesFor(3_600_000), []);
  assert.deepEqual(await pausesFor(7_000, 15_000), [7_000, 7_000]);
});

Deno.test("retryAfterMs() reads seconds, and dates by the server's clock", () => {
  const read = (value: string) =>
    retryAfterMs(new Headers({ "retry-after": value, date: "Sun, 06 Nov 1994 08:49:37 GMT" }));
  assert.equal(read("120"), 120_000);
  assert.equal(read("Sun, 06 Nov 1994 08:49:40 GMT"), 3_000);
  assert.equal(read("Sun, 06 Nov 1994 08:00:00 GMT"), 0);
  assert.deepEqual(["", "soon", "-1", "1.5"].map(read), Array(4).fill(undefined));
});

Deno.test("isTransientStatus() accepts overload and timeouts, but no refusal", () => {
  const statuses = [400, 401, 404, 408, 429, 500, 501, 502, 503, 504];
  assert.deepEqual(statuses.filter(isTransientStatus), [408, 429, 500, 502, 503, 504]);
});
