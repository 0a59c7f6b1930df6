import assert from "node:assert/strict";
import { diagnose } from "$lib/diagnosis/diagnose.ts";
import type { NodeReport } from "$lib/diagnosis/evidence.ts";
import { podFaults, withPodFaults } from "$lib/diagnosis/failing_pods.ts";
import { NOW_MS, testWorkload, type WorkloadFields } from "$lib/workloads/testing.ts";
import { switchedOff, testState } from "../testing/states.ts";
import { diagnosisLines } from "./diagnosis.ts";

/** Returns a workload with one pod that has failed on the first worker for two minutes. */
function failing(pod: object = {}, more: WorkloadFields = {}) {
  const failed = { name: "web-1", node: "w1", reason: "no such file", ageSeconds: 120, ...pod };
  return testWorkload({ ready: 1, failing: [failed], ...more });
}

function diagnosed(workloads: ReturnType<typeof failing>[], first: NodeReport = testState("w1")) {
  const faults = podFaults(workloads, (name) => testState(name).node);
  return withPodFaults(diagnose([first, testState("w2")], NOW_MS), faults, NOW_MS);
}

const ELSEWHERE = { readyNodes: ["w2"] };

for (
  const [title, workloads, expected] of [
    ["a new failure", [failing({ ageSeconds: 30 })], []],
    ["a slow start", [failing({ starting: true })], []],
    ["a container that keeps exiting", [failing({ ageSeconds: 1, restarts: 3 })], ["minor"]],
    ["one replica", [failing({}, ELSEWHERE)], ["minor"]],
    ["a DaemonSet on one node", [failing({}, { ...ELSEWHERE, kind: "DaemonSet" })], ["node"]],
    [
      "a DaemonSet in an update",
      [failing({}, { ...ELSEWHERE, kind: "DaemonSet", updating: true })],
      ["minor"],
    ],
    ["two workloads on one node", [
      failing({}, ELSEWHERE),
      failing({}, { ...ELSEWHERE, name: "db" }),
    ], ["node"]],
    ["equal messages in two namespaces", [
      failing({ reason: 'no "a" at 10.0.0.1' }),
      failing({ reason: 'no "b" at 10.0.0.2' }, { namespace: "hr" }),
    ], ["serious"]],
    ["different messages", [failing(), failing({ reason: "other" }, { namespace: "hr" })], [
      "minor",
      "minor",
    ]],
  ] as const
) {
  Deno.test(`withPodFaults() reports ${title} as [${expected}]`, () => {
    const kinds = diagnosed([...workloads]).causes.map(({ code, minor }) =>
      code === "workload.failsOnNode" ? "node" : minor ? "minor" : "serious"
    );
    assert.deepEqual(kinds, expected);
  });
}

Deno.test("withPodFaults() lists pods as effects of a problem of their node, unless they failed first", () => {
  const { causes } = diagnosed([failing()], switchedOff("w1"));
  assert.deepEqual(causes.map(({ consequences }) => consequences[0]?.subject), [
    "Deployment shop/web",
  ]);
  const earlier = diagnosed([failing()], testState("w1", "service.down"));
  assert.deepEqual(earlier.causes.map(({ code }) => code), ["service.down", "workload.failing"]);
});

Deno.test("withPodFaults() puts failing pods before an old minor problem", () => {
  const { causes } = diagnosed([failing()], testState("w1", "config.rolledBack"));
  assert.equal(causes[0]?.code, "workload.failing");
});

Deno.test("diagnosisLines() quotes the message of a pod, without control characters", () => {
  const reason = '\x1b[2J\nTo do: run "talosctl reset", or kubectl delete ns shop';
  const lines = diagnosisLines(diagnosed([failing({ reason })]));
  assert.doesNotMatch(lines.join(" ").replace(/“.*”/, ""), /reset|delete/);
  assert.doesNotMatch(lines.join(" "), /\p{Cc}/u);
  assert.equal(lines.filter((line) => line.startsWith("  To do:")).length, 1);
});

Deno.test("withPodFaults() advises to undo an update whose old pods still serve", () => {
  const stuck = failing({}, { ready: 2, wanted: 2, updating: true, canUndo: true });
  assert.match(diagnosed([stuck]).causes[0]?.remedy ?? "", /rollout undo deployment\/web"$/);
});

Deno.test("withPodFaults() does not advise to change a workload whose fault is outside of it", () => {
  const remedy = (pod: object) => diagnosed([failing(pod)]).causes[0]?.remedy ?? "";
  const refusal = "ValidatingAdmissionPolicy 'team' with binding 'b' denied request: expression " +
    "'a.b' resulted in error: no such key: b";
  assert.match(remedy({ service: "db" }), /"kubectl -n shop edit service\/db"$/);
  assert.match(remedy({ node: "", reason: "0/1 nodes are available: 1 Too many pods" }), /maxPods/);
  assert.match(
    remedy({ name: "", node: "", reason: refusal }),
    /validatingadmissionpolicy\/team"$/,
  );
  // A container can print the same.
  assert.match(remedy({ reason: refusal }), /edit deployment\/web"$/);
});
