import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { advice, problemRemedy } from "$lib/problems/mod.ts";
import { ProblemChecks, ProblemResource } from "$lib/resources/mod.ts";
import { repairCheck } from "./check.ts";
import type { Damage } from "./damage.ts";

/** Starts the check on a node whose damage comes back at once. */
async function damagedNode() {
  const node = { nowMs: 0, repairs: 0, isOnTrial: false };
  const damage: Damage = {
    subject: "tunnel",
    detail: "it is down",
    done: "restarted it",
    explains: [],
    remedy: advice("repair.reboot"),
    delayMs: 10_000,
    repair: async () => void node.repairs++,
  };
  const checks = new ProblemChecks();
  const world = new ControllerHarness([checks.controller(repairCheck({
    finders: [() => Promise.reject(new Error("no answer")), async () => [damage]],
    isRunning: () => true,
    isOnTrial: async () => node.isOnTrial,
    clock: { monotonic: () => node.nowMs },
    log() {},
  }))]);
  await world.until(ProblemResource, "node.damaged/tunnel");
  return Object.assign(node, {
    problem: (code: string) => world.find(ProblemResource, `${code}/tunnel`),
    async wait(ms: number) {
      node.nowMs += ms;
      await checks.repeat();
    },
    [Symbol.asyncDispose]: () => world[Symbol.asyncDispose](),
  });
}

Deno.test("repairCheck() repairs damage that has lasted, and reports that", async () => {
  await using node = await damagedNode();
  await node.wait(9_000);
  assert.equal(node.repairs, 0);
  await node.wait(1_000);
  assert.equal(node.repairs, 1);
  const report = await node.problem("node.repaired");
  assert.equal(report?.detail, "it is down, so the node restarted it");
});

Deno.test("repairCheck() reports a second repair with its own time", async () => {
  await using node = await damagedNode();
  await node.wait(10_000);
  const first = await node.problem("node.repaired");
  while (node.repairs < 2) await node.wait(10_000);
  const second = await node.problem("node.repaired");
  assert.ok(first && second && second.startedMs > first.startedMs);
});

Deno.test("repairCheck() stops after three repairs in an hour, and names the command", async () => {
  await using node = await damagedNode();
  for (let minute = 0; minute < 20; minute++) await node.wait(60_000);
  assert.equal(node.repairs, 3);
  assert.match(problemRemedy((await node.problem("node.damaged"))!), /run "talosctl reboot"$/);
  await node.wait(3_600_000);
  assert.equal(node.repairs, 4);
});

Deno.test("repairCheck() waits for the end of a trial", async () => {
  await using node = await damagedNode();
  node.isOnTrial = true;
  await node.wait(60_000);
  assert.equal(node.repairs, 0);
  node.isOnTrial = false;
  await node.wait(1_000);
  assert.equal(node.repairs, 1);
});
