import assert from "node:assert/strict";
import { problemId } from "$lib/problems/mod.ts";
import { type MeasuredPath, pathProblems } from "./packet_loss.ts";

function path(node: string, lost: number, delayMs = 1): MeasuredPath {
  return { node, sent: 20, lost, delayMs };
}

Deno.test("pathProblems() names each node with loss or delay, but not for one lost ping", () => {
  const problems = pathProblems([path("a", 1), path("b", 6), path("c", 0, 400)]);
  assert.deepEqual(problems.map(problemId), ["pods.packetLoss/b", "pods.packetLoss/c"]);
  assert.equal(problems[0]?.detail, "6 of 20 pings to b were lost (30%), and replies took 1 ms");
});

Deno.test("pathProblems() blames this node only if several paths are bad, and none is good", () => {
  const ids = (...paths: MeasuredPath[]) => pathProblems(paths).map(problemId);
  assert.deepEqual(ids(path("a", 5), path("b", 6)), ["pods.packetLoss"]);
  assert.deepEqual(ids(path("a", 5)), ["pods.packetLoss/a"]);
});
