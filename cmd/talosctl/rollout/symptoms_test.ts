import assert from "node:assert/strict";
import { requiredWorkloads } from "$lib/rollout/mod.ts";
import { findSymptoms, type Observation } from "$lib/rollout/symptoms.ts";
import { testWorkload } from "$lib/workloads/testing.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { switchedOff, testState } from "$lib/rollout/testing.ts";
import { failingProbeText, foreignProblem, probeDelayMs, symptomError, track } from "./symptoms.ts";

const HEALTHY = [testState("w1"), testState("w2")];
const BEFORE = { states: HEALTHY, workloads: requiredWorkloads([testWorkload()]) };

function lacksPod(starting: boolean): Partial<Observation> {
  return {
    workloads: [testWorkload({ ready: 1, failing: [{ name: "web-1", node: "w2", starting }] })],
  };
}

const NO_FILE =
  'MountVolume.SetUp failed for volume "a" : hostPath type check failed: /a is not a file';
const POD_SECURITY = 'violates PodSecurity "restricted:latest": runAsNonRoot != true';

/** Returns the seconds after which a run gives up on these workloads after a drain. */
function shortestSeconds(...workloads: Workload[]): number {
  const required = requiredWorkloads(
    workloads.map(({ name }) => testWorkload({ name, admitted: true })),
  );
  const before = { states: HEALTHY, workloads: required };
  const scope = { hosts: ["w1"], isDisruptive: true };
  const symptoms = findSymptoms(before, { states: HEALTHY, workloads }, scope);
  return Math.min(...symptoms.map(({ toleranceMs }) => toleranceMs)) / 1_000;
}

function failing(name: string, ...pods: { reason: string; starting?: boolean }[]): Workload {
  return testWorkload({ name, ready: 0, failing: pods.map((pod) => ({ name: "a", ...pod })) });
}

Deno.test("findSymptoms() gives an error that cannot heal a minute, unless a pod starts", () => {
  const stuck = failing("agent", { reason: NO_FILE });
  const starting = { reason: "its containers have not started", starting: true };
  assert.equal(shortestSeconds(stuck), 60);
  assert.equal(shortestSeconds(stuck, failing("client", { reason: "probe failed" })), 60);
  assert.equal(shortestSeconds(stuck, failing("driver", starting)), 600);
  assert.equal(shortestSeconds(failing("agent", { reason: NO_FILE }, starting)), 600);
  assert.equal(shortestSeconds(failing("agent", { reason: "ErrImagePull: i/o timeout" })), 600);
});

Deno.test("findSymptoms() gives a refusal by a rule ten seconds, and a silent webhook more", () => {
  assert.equal(shortestSeconds(testWorkload({ refusal: POD_SECURITY })), 10);
  assert.equal(shortestSeconds(testWorkload({ refusal: 'failed calling webhook "a"' })), 600);
});

Deno.test("symptomError() advises the label of the namespace after a refusal by Pod Security", () => {
  const before = { ...BEFORE, workloads: requiredWorkloads([testWorkload({ admitted: true })]) };
  const now = { states: HEALTHY, workloads: [testWorkload({ refusal: POD_SECURITY })] };
  const [symptom] = findSymptoms(before, now, { hosts: [], isDisruptive: false });
  const { message } = symptomError("now", symptom!);
  assert.match(message, /namespace shop with a pod-security\.kubernetes\.io\/enforce/);
  assert.doesNotMatch(message, /--skip-workload-check/);
});

Deno.test("findSymptoms() names the services that a node waits for", () => {
  const withStatus = (...reasons: string[]) => {
    const unmetConditions = reasons.map((reason) => ({ name: "services", reason }));
    const status = { ready: reasons.length === 0, unmetConditions };
    const machine = { stage: "running", status } as const;
    return { states: [{ ...testState("w1"), machine }], workloads: [] };
  };
  const scope = { hosts: ["w1"], isDisruptive: false };
  const [symptom] = findSymptoms(withStatus(), withStatus("not healthy: cri"), scope);
  assert.equal(symptom?.text, "w1: the machine is not ready: “not healthy: cri”");
});

const CASES: readonly [
  string,
  Partial<Observation>,
  isDisruptive: boolean,
  RegExp,
  seconds: number,
][] = [
  ["a failing pod on another node", lacksPod(false), false, /web-1 on w2/, 60],
  ["a starting pod", lacksPod(true), false, /web-1/, 600],
  ["a failing pod after a drain", lacksPod(false), true, /web-1/, 600],
  ["unreadable workloads", { workloadsFault: "timeout" }, false, /cannot list/, 90],
  [
    "a new problem",
    { states: [testState("w1"), testState("w2", "pods.noRoom")] },
    false,
    /^w2: /,
    90,
  ],
];

for (const [title, changed, isDisruptive, text, seconds] of CASES) {
  Deno.test(`findSymptoms() gives ${title} ${seconds} seconds`, () => {
    const now = { states: HEALTHY, workloads: [testWorkload()], ...changed };
    const [symptom, ...more] = findSymptoms(BEFORE, now, { hosts: ["w1"], isDisruptive });
    assert.match(symptom!.text, text);
    assert.deepEqual([symptom!.toleranceMs, more], [seconds * 1_000, []]);
  });
}

Deno.test("findSymptoms() ignores a problem from before the run", () => {
  const states = [testState("w1", "pods.noRoom")];
  const cluster = { states, workloads: [] };
  assert.deepEqual(findSymptoms(cluster, cluster, { hosts: ["w1"], isDisruptive: false }), []);
});

Deno.test("track() counts the time of a symptom again after a break", () => {
  const symptom = { kind: "condition", key: "a", text: "", toleranceMs: 10 } as const;
  const { times } = track(new Map(), [symptom], 0);
  assert.equal(track(times, [symptom], 10).overdue, symptom);
  assert.equal(track(track(times, [], 5).times, [symptom], 10).overdue, undefined);
});

for (
  const [title, state, touched, isForeign] of [
    ["an untouched node that is off", switchedOff("w2"), ["w1"], true],
    ["a service that is down on an untouched node", testState("w2", "service.down"), ["w1"], true],
    ["a service that is down on a changed node", testState("w2", "service.down"), ["w2"], false],
    ["a problem of pods on an untouched node", testState("w2", "pods.noRoom"), ["w1"], false],
  ] as const
) {
  Deno.test(`foreignProblem() ${isForeign ? "does not blame" : "blames"} the run for ${title}`, () => {
    assert.equal(foreignProblem(HEALTHY, [HEALTHY[0]!, state], touched) !== undefined, isForeign);
  });
}

Deno.test("probeDelayMs() waits for the probes of the user, and not for those of add-ons", () => {
  const dns = testWorkload({ namespace: "kube-system", name: "coredns", probeSeconds: 60 });
  assert.equal(probeDelayMs([dns, testWorkload({ probeSeconds: 7 })], ["coredns"]), 12_000);
  assert.equal(probeDelayMs([dns], []), 35_000);
});

Deno.test("failingProbeText() names a workload unless it was flapping or has changed", () => {
  const failing = testWorkload({ probesPassingSeconds: 0 });
  const textAfter = (before: Workload, now = failing) =>
    failingProbeText(requiredWorkloads([before]), [now]);
  assert.match(textAfter(testWorkload()) ?? "", /Deployment shop\/web is still ready/);
  assert.equal(textAfter(testWorkload(), testWorkload({ probesPassingSeconds: 3 })), undefined);
  assert.equal(textAfter(testWorkload({ probesPassingSeconds: 60 })), undefined);
  assert.equal(textAfter(testWorkload({ revision: "0" })), undefined);
});
