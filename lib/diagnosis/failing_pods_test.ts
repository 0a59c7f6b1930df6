import assert from "node:assert/strict";
import type { NodeReport } from "./mod.ts";
import { diagnoseWorkloads, failingWorkload as failing, UNCHANGED } from "./testing.ts";
import { Workload_Symptom as Symptom } from "$proto/cluster/cluster_pb.ts";
import { switchedOff, testState } from "$lib/rollout/testing.ts";

function diagnosed(workloads: ReturnType<typeof failing>[], first: NodeReport = testState("w1")) {
  return diagnoseWorkloads(workloads, [first, testState("w2")]);
}

const ELSEWHERE = { readyNodes: ["w2"] };
const DATABASE = { name: "db", ready: 0, wanted: 1 };
const DOWN = { ...UNCHANGED, ready: 0, downSeconds: 60 };
const FAILED_JOB = { ...DOWN, kind: "Job", symptom: Symptom.RUN_FAILED };
const SURGE = { ready: 2, updating: true };

for (
  const [title, workloads, expected] of [
    ["a failure of one second", [failing({ ageSeconds: 1 })], ["new"]],
    ["a slow start", [failing({ starting: true })], ["new"]],
    ["a start of ten minutes", [failing({ starting: true, ageSeconds: 600 })], ["minor"]],
    ["a rolling update", [failing({ starting: true }, SURGE)], []],
    ["an update that has just failed", [failing({ ageSeconds: 1 }, SURGE)], ["new"]],
    ["a start in kube-system", [failing({ starting: true }, { namespace: "kube-system" })], [
      "new",
    ]],
    ["an outage of a minute", [failing({ starting: true }, DOWN)], ["serious"]],
    ["a shorter outage", [failing({ ageSeconds: 59 }, { ...DOWN, downSeconds: 59 })], ["new"]],
    ["a container that keeps exiting", [failing({ ageSeconds: 1, restarts: 3 })], ["minor"]],
    ["failed Jobs in kube-system and elsewhere", [
      failing({}, { ...FAILED_JOB, namespace: "kube-system" }),
      failing({}, FAILED_JOB),
    ], ["minor"]],
    ["a failure that has brought down a client", [
      failing({}, DATABASE),
      failing({ reason: "other", dependsOn: "Deployment shop/db" }, DOWN),
    ], ["serious"]],
    ["two workloads that depend on each other", [
      failing({ dependsOn: "Deployment shop/web" }, DATABASE),
      failing({ reason: "other", dependsOn: "Deployment shop/db" }),
    ], ["minor", "minor"]],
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
    ["a single pod that fails for another reason on the same node", [
      failing({}, ELSEWHERE),
      failing({ reason: "other", ageSeconds: 130 }, { ...DATABASE, ...UNCHANGED }),
    ], ["minor", "minor"]],
    ["equal messages in two namespaces", [
      failing({ reason: "12:00:01 no reply from 10.0.0.1" }),
      failing({ reason: "12:00:07 no reply from 10.0.0.1" }, { namespace: "hr" }),
    ], ["serious"]],
    ["an equal message that is new", [failing(), failing({ ageSeconds: 1 }, { namespace: "hr" })], [
      "new",
      "minor",
    ]],
    ["different messages", [failing(), failing({ reason: "other" }, { namespace: "hr" })], [
      "minor",
      "minor",
    ]],
  ] as const
) {
  Deno.test(`withPodFaults() reports ${title} as [${expected}]`, () => {
    const kinds = diagnosed([...workloads]).causes.map(({ code, minor, confirmed }) => {
      if (!confirmed) return "new";
      if (code === "workload.failsOnNode") return "node";
      return minor ? "minor" : "serious";
    });
    assert.deepEqual(kinds, expected);
  });
}

Deno.test("withPodFaults() lets an outage confirm a new problem of its node", () => {
  const report = testState("w1", "service.down");
  report.answer!.problems[0]!.confirmed = false;
  const causes = (more: object) =>
    diagnosed([failing({ ageSeconds: 60 }, more)], report).causes.map(({ code, confirmed }) =>
      `${code} ${confirmed}`
    );
  assert.deepEqual(causes(DOWN), ["service.down true"]);
  assert.deepEqual(causes({}), ["service.down false", "workload.failing true"]);
});

Deno.test("withPodFaults() lists pods as effects of a problem of their node, unless they failed first", () => {
  const { causes } = diagnosed([failing()], switchedOff("w1"));
  assert.deepEqual(causes.map(({ consequences }) => consequences[0]?.subject), [
    "Deployment shop/web",
  ]);
  const earlier = diagnosed([failing()], testState("w1", "service.down"));
  assert.deepEqual(earlier.causes.map(({ code }) => code), ["service.down", "workload.failing"]);
});

Deno.test("withPodFaults() keeps what the node says about an add-on, and quotes its pod", () => {
  const report = testState("w1", "addon.notReady");
  const detail = "clusterrole/system:coredns was edited; no coredns pod is ready";
  Object.assign(report.answer!.problems[0]!, { subject: "coredns", detail });
  const coreDns = failing({ reason: "forbidden" }, { namespace: "kube-system", name: "coredns" });
  const [cause] = diagnosed([coreDns], report).causes;
  assert.match(
    cause!.detail,
    /^clusterrole\S+ was edited; no coredns pod .*; pod \S+: “forbidden”$/,
  );
});

Deno.test("withPodFaults() keeps workloads apart unless they have the same error", () => {
  const exit = { reason: "container app exits with code 1", exited: true };
  const unready = { reason: "Readiness probe failed: statuscode: 503" };
  const count = (a: object, b = a) => diagnosed([failing(a), failing(b, DATABASE)]).causes.length;
  const logging = (error: string) => ({ ...exit, excerpt: [error, "ERROR: try --verbose"] });
  assert.equal(count(logging("ERROR: no license")), 1);
  assert.equal(count(logging("ERROR: no license"), logging("ERROR: wrong password")), 2);
  assert.equal(count({ reason: 'no "a" at 10.0.0.1' }, { reason: 'no "b" at 10.0.0.1' }), 2);
  assert.equal(count({ ...exit, reason: `${exit.reason}37 (OOMKilled)` }), 2);
  assert.equal(count(unready), 2);
});

Deno.test("withPodFaults() lists pods under a DNS failure that was noticed after they failed", () => {
  const unready = failing({ reason: "Readiness probe failed: timeout" }, DOWN);
  const { causes } = diagnosed([unready], testState("w1", "dns.stoppedAnswering"));
  assert.deepEqual(causes.map(({ consequences }) => consequences[0]?.subject), [
    "Deployment shop/web",
  ]);
});

Deno.test("withPodFaults() lists pods that have lost DNS under a crashing CoreDNS", () => {
  const report = testState("w1", "addon.failing", "pods.noDns");
  const explains = ["cluster:pods.noDns"];
  Object.assign(report.answer!.problems[0]!, { subject: "coredns", explains });
  const unready = failing({ reason: "Readiness probe failed: timeout" }, DOWN);
  const [cause, ...others] = diagnosed([unready], report).causes;
  assert.deepEqual([cause?.subject, others], ["coredns", []]);
  assert.equal(cause?.consequences.at(-1)?.subject, "Deployment shop/web");
});

Deno.test("withPodFaults() lists an unavailable APIService under the workload that serves it", () => {
  const subject = "v1beta1.metrics.k8s.io";
  const report = testState("w1", "apiserver.apiServiceDown");
  Object.assign(report.answer!.problems[0]!, { subject });
  const server = failing({ starting: true, retrying: true }, { apiServices: [subject] });
  const { causes } = diagnosed([server], report);
  assert.deepEqual(causes.map((cause) => [cause.subject, cause.consequences[0]?.subject]), [[
    "Deployment shop/web",
    subject,
  ]]);
  assert.equal(diagnosed([failing()], report).causes.length, 2);
});

Deno.test("withPodFaults() puts the error of a failing add-on into the headline", () => {
  const report = testState("w1", "addon.failing");
  Object.assign(report.answer!.problems[0]!, { subject: "coredns" });
  const reason = "container coredns exits with code 1: [FATAL] plugin/loop: Loop detected";
  const coreDns = failing({ reason }, { namespace: "kube-system", name: "coredns" });
  assert.match(
    diagnosed([coreDns], report).causes[0]?.headline ?? "",
    /\(coredns\): “\[FATAL\] plugin\/loop/,
  );
});

Deno.test("withPodFaults() dates a crash loop from its first crash", () => {
  const looping = failing({ ageSeconds: 7, restarts: 2 }, { failingSeconds: 180 });
  const [cause] = diagnosed([looping]).causes;
  assert.deepEqual([cause?.ageSeconds, cause?.confirmed], [180, true]);
});
