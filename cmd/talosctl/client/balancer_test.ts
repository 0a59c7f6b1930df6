import assert from "node:assert/strict";
import { shuffled } from "./balancer.ts";

Deno.test("shuffled() returns all items in the order of the random numbers", () => {
  assert.deepEqual(shuffled([1, 2, 3], () => 0), [2, 3, 1]);
  assert.deepEqual(shuffled([1, 2, 3]).sort(), [1, 2, 3]);
  assert.deepEqual(shuffled([]), []);
});
