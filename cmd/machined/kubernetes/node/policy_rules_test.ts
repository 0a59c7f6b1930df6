import assert from "node:assert/strict";
import type { Pass } from "$lib/cosi/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { Service } from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { type PolicyRules, policyRulesCheck, policyRulesController } from "./policy_rules.ts";

const OUR_TABLE = "ip daddr @podips-v4 queue to 7401";
const OUR_QUEUE = " 7401 2938     0 2   128     0     0       12  1\n";

interface NodeState {
  hasPod: boolean;
  queues: string | undefined;
  table: string | undefined;
}

function rulesOf(node: NodeState): PolicyRules {
  return {
    hasPod: async () => node.hasPod,
    queues: async () => node.queues,
    table: async () => node.table,
    removeTable: async () => void (node.table = undefined),
  };
}

/** Returns whether the table is still there after some polls of four seconds. */
async function keepsTable(node: NodeState, polls: number, healthy = true): Promise<boolean> {
  const clock = new FakeClock();
  await using world = new ControllerHarness(policyRulesController(rulesOf(node), clock), { clock });
  await world.put(Service, "kubelet", { running: healthy, healthy });
  await world.settled();
  for (let poll = 0; poll < polls; poll++) {
    await clock.advance(4_000);
    await world.settled();
  }
  return node.table !== undefined;
}

const abandoned = (): NodeState => ({ hasPod: false, queues: "", table: OUR_TABLE });

Deno.test("policyRulesController() removes the rules ten seconds after the pod", async () => {
  assert.equal(await keepsTable(abandoned(), 2), true);
  assert.equal(await keepsTable(abandoned(), 3), false);
});

Deno.test("policyRulesController() keeps the rules of a program that runs or restarts", async () => {
  assert.ok(await keepsTable({ ...abandoned(), queues: OUR_QUEUE }, 5));
  assert.ok(await keepsTable({ ...abandoned(), hasPod: true }, 5));
});

Deno.test("policyRulesController() keeps the rules of the user, and all during a shutdown", async () => {
  assert.ok(await keepsTable({ ...abandoned(), table: "queue to 98" }, 5));
  assert.ok(await keepsTable(abandoned(), 5, false));
});

Deno.test("policyRulesCheck() reports a pod without rules", async () => {
  const codes = async (hasPod: boolean, table: string | undefined) => {
    const check = policyRulesCheck(rulesOf({ hasPod, queues: "", table }));
    return (await check.find({} as Pass, new AbortController().signal)).map(({ code }) => code);
  };
  assert.deepEqual(await codes(true, undefined), ["pods.policiesNotEnforced"]);
  assert.deepEqual(await codes(true, OUR_TABLE), []);
  assert.deepEqual(await codes(false, undefined), []);
});
