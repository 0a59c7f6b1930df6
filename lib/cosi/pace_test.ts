import assert from "node:assert/strict";
import { Pace } from "./pace.ts";

Deno.test("Pace allows a burst and delays later passes", () => {
  const pace = new Pace(0, { burst: 3, perSecond: 10 });
  assert.deepEqual([1, 2, 3, 4, 5].map(() => pace.take(0)), [0, 0, 0, 100, 200]);
  assert.equal(pace.take(10_000), 0);
});

Deno.test("Pace without a limit never waits", () => {
  const pace = new Pace(0, { perSecond: Infinity });
  for (let i = 0; i < 1_000; i++) assert.equal(pace.take(0), 0);
});
