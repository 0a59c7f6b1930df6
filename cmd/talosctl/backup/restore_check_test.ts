import assert from "node:assert/strict";
import { testWorkload } from "$lib/workloads/testing.ts";
import { switchedOff, testState } from "$lib/rollout/testing.ts";
import { findRemainders } from "./restore_check.ts";

const ON_LOST_NODE = {
  name: "a",
  node: "w2",
  reason: "its node is not reporting status",
  starting: true,
};

Deno.test("findRemainders() waits for DNS, and only names a workload that is on a lost node", () => {
  const states = [testState("w1", "pods.noDns"), switchedOff("w2")];
  const workloads = [
    testWorkload({ name: "db", wanted: 1, ready: 0, failing: [ON_LOST_NODE] }),
    testWorkload({ name: "web", ready: 1, failing: [ON_LOST_NODE] }),
    testWorkload({ name: "agent", kind: "DaemonSet", ready: 1, failing: [ON_LOST_NODE] }),
  ];
  const [dns, database, ...others] = findRemainders({ states, workloads });
  assert.match(dns?.text ?? "", /^w1: .*\[pods\.noDns\]$/);
  assert.match(database?.text ?? "", /^Deployment shop\/db has 0 of 1 pods ready; pod a on w2/);
  assert.deepEqual([dns?.mayHeal, database?.mayHeal, others], [true, false, []]);
});
