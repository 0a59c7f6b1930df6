import assert from "node:assert/strict";
import { planRound } from "./plan.ts";

const rounds = (seed: number, length: number) =>
  Array.from({ length }, (_, round) => planRound(seed, round, 3));

Deno.test("planRound() depends only on its arguments", () => {
  assert.deepEqual(rounds(1, 20), rounds(1, 20));
  assert.notDeepEqual(rounds(1, 20), rounds(2, 20));
});

Deno.test("planRound() begins the first four rounds with four kinds of faults", () => {
  for (let seed = 0; seed < 50; seed++) {
    assert.equal(new Set(rounds(seed, 4).map(([first]) => first?.kind)).size, 4);
  }
});

Deno.test("planRound() resets one node at a time, and a whole init node without other faults", () => {
  for (const [first, ...others] of rounds(1, 1_000)) {
    assert.ok(others.every(({ kind }) => kind !== "reset"));
    if (first?.kind !== "reset" || first.node !== 0 || first.keepsState) continue;
    assert.deepEqual(others, []);
  }
});
