import assert from "node:assert/strict";
import { shuffled } from "./balancer.ts";

Deno.test("shuffled() returns a permutation that depends on the random source", () => {
  assert.deepEqual(shuffled([1, 2, 3], () => 0), [2, 3, 1]);
  assert.deepEqual(shuffled([1, 2, 3]).sort(), [1, 2, 3]);
  assert.deepEqual(shuffled([]), []);
});
