import assert from "node:assert/strict";
import { testWorkload, type WorkloadFields } from "$lib/workloads/testing.ts";
import { lossText, lostWorkloads, requiredWorkloads } from "./gate.ts";

const FAILING = [{ name: "web-1", node: "w1", reason: "no space" }];

const CASES: readonly [title: string, before: WorkloadFields, now: WorkloadFields, RegExp?][] = [
  [
    "loses a pod",
    {},
    { ready: 1, failing: FAILING },
    /1 of 2 pods ready; pod web-1 on w1: “no space”/,
  ],
  ["keeps restarting", {}, { restartAgeSeconds: 3 }, /has just restarted/],
  [
    "cannot create new pods",
    { admitted: true },
    { refusal: "quota" },
    /cannot create new pods: “quota”/,
  ],
  ["was refused before", { refusal: "quota" }, { refusal: "quota" }],
  ["lacked that pod before", { ready: 1 }, { ready: 1 }],
  ["is scaled down", {}, { wanted: 1, ready: 1 }],
  ["is scaled up", {}, { wanted: 9 }],
  ["gets another template", {}, { revision: "2", ready: 0 }],
  ["was in a rolling update", { updating: true }, { ready: 0 }],
  ["has restarted nine minutes ago", { restartAgeSeconds: 540 }, { ready: 0 }],
  ["has restarted eleven minutes ago", { restartAgeSeconds: 660 }, { ready: 0 }, /0 of 2/],
];

for (const [title, before, now, text] of CASES) {
  Deno.test(`lostWorkloads() ${text ? "reports" : "ignores"} a workload that ${title}`, () => {
    const lost = lostWorkloads(requiredWorkloads([testWorkload(before)]), [testWorkload(now)]);
    assert.match(lost.map((one) => lossText(one)).join(), text ?? /^$/);
  });
}
