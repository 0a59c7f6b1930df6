import assert from "node:assert/strict";
import { Backoff } from "./backoff.ts";

Deno.test("Backoff doubles up to its limit and restarts after reset()", () => {
  const backoff = new Backoff({ initialMs: 100, maximumMs: 500, random: () => 0.5 });
  assert.deepEqual([1, 2, 3, 4, 5].map(() => backoff.next()), [100, 200, 400, 500, 500]);
  backoff.reset();
  assert.equal(backoff.next(), 100);
});

Deno.test("Backoff varies delays by 20 % and never exceeds its limit", () => {
  for (const random of [0, 1]) {
    const backoff = new Backoff({ initialMs: 100, maximumMs: 300, random: () => random });
    assert.equal(Math.round(backoff.next()), random ? 120 : 80);
    for (let i = 0; i < 2_000; i++) assert.ok(backoff.next() <= 300);
  }
});
