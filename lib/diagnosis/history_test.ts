import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { problemId } from "$lib/problems/mod.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { diagnose, isSerious } from "./diagnose.ts";
import type { NodeReport } from "./evidence.ts";
import { withHistory } from "./history.ts";
import { diagnoseWorkloads, failingWorkload } from "./testing.ts";

function problem(id: string, seconds: number, more: object = {}) {
  const [code = "", subject = ""] = id.split("/");
  return { code, subject, age: durationFromMs(seconds * 1_000), confirmed: true, ...more };
}

function report(node: string, ...problems: ReturnType<typeof problem>[]): NodeReport {
  return { node, answer: create(NodeProblemsSchema, { hostname: node, problems }) };
}

const diagnosed = (...reports: NodeReport[]) => withHistory(diagnose(reports, 0));

/** Returns each cause with its effects. */
function causesOf(...reports: NodeReport[]): string[] {
  return diagnosed(...reports).causes
    .map((cause) => [cause, ...cause.consequences].map(problemId).join(" > "));
}

Deno.test("withHistory() lists what is over apart from the causes, the latest first", () => {
  const { causes, history } = diagnosed(
    report("a", problem("addon.recreated/coredns", 900), problem("node.repaired/kube-proxy", 800)),
    report("b", problem("node.repaired/kube-proxy", 100), problem("dns.serverSilent", 5)),
  );
  assert.deepEqual(causes.map(problemId), ["dns.serverSilent"]);
  assert.deepEqual(history.map((event) => `${event.nodes} ${event.ageSeconds}`), [
    "b 100",
    "a 800",
    "a 900",
  ]);
});

Deno.test("withHistory() puts the newest first among new causes and among minor ones", () => {
  const causes = causesOf(report(
    "a",
    problem("dns.serverSilent", 900),
    problem("logging.unreachable", 20),
    problem("service.startFailed", 30, { confirmed: false }),
    problem("controller.failing", 10, { confirmed: false }),
    problem("disk.full", 5_000),
  ));
  assert.deepEqual(causes, [
    "disk.full",
    "controller.failing",
    "service.startFailed",
    "logging.unreachable",
    "dns.serverSilent",
  ]);
});

Deno.test("withHistory() puts a new problem of a node before workloads, and starting pods last", () => {
  const starting = failingWorkload(
    { starting: true, reason: "is starting", ageSeconds: 2 },
    { namespace: "kube-system", name: "starting" },
  );
  const fresh = failingWorkload({ ageSeconds: 5 }, { namespace: "kube-system", name: "fresh" });
  const node = report("a", problem("service.startFailed", 30, { confirmed: false }));
  const { causes } = diagnoseWorkloads([starting, failingWorkload(), fresh], [node]);
  assert.deepEqual(causes.map(problemId), [
    "service.startFailed",
    "workload.failing/Deployment kube-system/fresh",
    "workload.failing/Deployment shop/web",
    "workload.failing/Deployment kube-system/starting",
  ]);
});

Deno.test("withHistory() explains the pod of an add-on that a repair has just stopped", () => {
  const flannel = failingWorkload(
    { reason: "exits with code 137", ageSeconds: 3 },
    { kind: "DaemonSet", namespace: "kube-system", name: "kube-flannel", readyNodes: ["w2"] },
  );
  const repaired = report("10.0.0.1", problem("node.repaired/kube-flannel", 4));
  const { causes } = diagnoseWorkloads([flannel], [repaired]);
  assert.deepEqual(causes.map(problemId), ["node.repaired/kube-flannel"]);
});

const CASES: readonly [repair: string, symptom: string, node: string, isExplained: boolean][] = [
  ["node.repaired/kube-proxy", "pods.staleServices", "a", true],
  ["node.repaired/kube-proxy", "pods.staleServices", "b", false],
  ["node.repaired/kube-proxy", "disk.full", "a", false],
  ["node.repaired/kube-flannel", "pods.noNetwork", "b", true],
  ["node.repaired/kube-flannel", "addon.failing/kube-flannel", "b", true],
  ["node.repaired/kube-flannel", "addon.failing/coredns", "b", false],
  ["node.repaired/kube-flannel", "node.damaged/kube-flannel", "a", false],
  ["addon.recreated/coredns", "pods.noDns", "b", true],
  ["service.restarted/cri", "service.down/cri", "a", true],
  ["service.restarted/cri", "service.down/cri", "b", false],
];

for (const [repair, symptom, node, isExplained] of CASES) {
  const verb = isExplained ? "explains" : "does not explain";
  Deno.test(`withHistory() ${verb} ${symptom} on ${node} by ${repair} on a`, () => {
    const causesAfter = (seconds: number) =>
      causesOf(report("a", problem(repair, seconds)), report(node, problem(symptom, 15)));
    assert.deepEqual(causesAfter(20), [isExplained ? `${repair} > ${symptom}` : symptom]);
    assert.deepEqual(causesAfter(61), [symptom]);
  });
}

Deno.test("withHistory() does not explain pods that have failed before the repair", () => {
  const repaired = report("a", problem("node.repaired/kube-flannel", 20));
  const failing = report("b", problem("addon.failing/kube-flannel", 600));
  assert.deepEqual(causesOf(repaired, failing), ["addon.failing/kube-flannel"]);
});

Deno.test("withHistory() makes a repair as serious as the symptom that it explains", () => {
  for (const confirmed of [true, false]) {
    const repair = problem("node.repaired/kube-proxy", 5);
    const { causes, history } = diagnosed(
      report("a", repair, problem("pods.staleServices", 15, { confirmed })),
    );
    assert.deepEqual([causes.map(isSerious), history], [[confirmed], []]);
  }
});

Deno.test("withHistory() keeps a problem that an old event claims to explain", () => {
  const event = problem("node.repaired/x", 900, { explains: ["pods.noNetwork"] });
  const { causes } = diagnosed(report("a", event, problem("pods.noNetwork", 100)));
  assert.ok(causes.some(isSerious));
});
