import assert from "node:assert/strict";
import { newProblems } from "$lib/rollout/state.ts";
import { testWorkload } from "$lib/workloads/testing.ts";
import { testState } from "$lib/rollout/testing.ts";
import { earlierChanges, type KeptChange, regressionFromEarlierRun, removalOf } from "./spread.ts";

const PROFILE = "cluster.scheduler.config";
const TAINT = "machine.nodeTaints.gpu";

const NO_REMOVAL = removalOf([], []);

function kept(field: string, ageSeconds = 120): KeptChange {
  return { host: "c1", fields: [field], ageSeconds, previous: 1 };
}

for (
  const [title, intent, ageSeconds, counts] of [
    ["gives it to another node", { c2: [PROFILE] }, 86_400, true],
    ["repairs its node", { c1: [PROFILE], c2: [PROFILE] }, 120, false],
    ["changes another field", { c2: [TAINT] }, 120, false],
    ["has nothing to do soon after it", {}, 120, true],
    ["has nothing to do a day later", {}, 86_400, false],
  ] as const
) {
  Deno.test(`earlierChanges() ${counts ? "counts" : "ignores"} a change if the run ${title}`, () => {
    const found = earlierChanges([kept(PROFILE, ageSeconds)], new Map(Object.entries(intent)));
    assert.equal(found.length, Number(counts));
  });
}

Deno.test("regressionFromEarlierRun() blames only a change that can cause a problem, and came before it", () => {
  const { causes } = newProblems([], [testState("c2", "pods.notScheduled")]);
  const isBlamed = (change: KeptChange) =>
    regressionFromEarlierRun([change], causes, [], NO_REMOVAL) !== undefined;
  assert.deepEqual([kept(PROFILE), kept(PROFILE, 5), kept("machine.time")].map(isBlamed), [
    true,
    false,
    false,
  ]);
});

Deno.test("regressionFromEarlierRun() blames a taint for later losses of pods, but not for one that crashes", () => {
  const isBlamed = (pod: object) =>
    regressionFromEarlierRun(
      [kept(TAINT)],
      [],
      [testWorkload({ ready: 0, failing: [pod] })],
      NO_REMOVAL,
    ) !==
      undefined;
  const pods = [{ ageSeconds: 100 }, { ageSeconds: 900 }, { ageSeconds: 5, restarts: 9 }];
  assert.deepEqual(pods.map(isBlamed), [true, false, false]);
});

Deno.test("regressionFromEarlierRun() does not blame a change for a problem that may be older", () => {
  const { causes } = newProblems([], [testState("c2", "pods.transportBlocked")]);
  assert.equal(
    regressionFromEarlierRun([kept("machine.network.ethernet")], causes, [], NO_REMOVAL),
    undefined,
  );
});

/** Whether a pod on `node` counts against a change, given a step for the machine of `node-1`. */
function countsPod(action: string, node: string): boolean {
  const removal = removalOf([{ action, host: "old" }], [{ ...testState("node-1"), name: "old" }]);
  const workload = testWorkload({ ready: 1, failing: [{ name: "web-1", node, ageSeconds: 60 }] });
  return regressionFromEarlierRun([kept(PROFILE)], [], [workload], removal) !== undefined;
}

Deno.test("regressionFromEarlierRun() ignores the pods on a node that the rollout removes", () => {
  const actions = ["evict", "remove", "configure"];
  assert.deepEqual(actions.map((action) => countsPod(action, "node-1")), [false, false, true]);
  assert.equal(countsPod("evict", "node-2"), true);
});

Deno.test("regressionFromEarlierRun() ignores unscheduled pods when a failed node is removed", () => {
  assert.deepEqual([countsPod("evict", ""), countsPod("remove", "")], [false, true]);
});

Deno.test("regressionFromEarlierRun() ignores a problem that only a removed node has", () => {
  const states = [testState("c2", "pods.notScheduled")];
  const removal = removalOf([{ action: "remove", host: "c2" }], states);
  const { causes } = newProblems([], states);
  assert.equal(regressionFromEarlierRun([kept(PROFILE)], causes, [], removal), undefined);
});
