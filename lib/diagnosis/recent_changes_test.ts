import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { diagnoseWorkloads, failingWorkload, UNCHANGED } from "./testing.ts";

/** Returns an edit of `<kind>/<name>` from this long before a failure of two minutes. */
function edit(object: string, secondsBefore: number, more = {}) {
  const [kind = "", name = ""] = object.split("/");
  return { kind, name, manager: "kubectl", ageSeconds: 120 + secondsBefore, ...more };
}

const SYSTEM = { namespace: "kube-system" };

/** The workload has no error of its own, so changes to the whole cluster count. */
function objectsBefore(...changes: ReturnType<typeof edit>[]): string[] | undefined {
  return diagnoseWorkloads([failingWorkload({ vague: true })], [], changes).causes[0]?.changes
    .map(({ description }) => description.replace(/ .*/, ""));
}

Deno.test("changesBeforeProblem() lists first what selects the pod, and five changes at most", () => {
  const roles = [1, 2, 3, 4].map((seconds) => edit(`clusterrole/r${seconds}`, seconds));
  assert.deepEqual(
    objectsBefore(
      ...roles,
      edit("configmap/coredns", 14, SYSTEM),
      edit("mutatingwebhookconfiguration/mesh", 200, { selects: [0] }),
      edit("node/w1", 100),
    ),
    [
      "node/w1",
      "mutatingwebhookconfiguration/mesh",
      "configmap/coredns",
      "clusterrole/r1",
      "clusterrole/r2",
    ],
  );
});

Deno.test("changesBeforeProblem() leaves out what is later, older or in another place", () => {
  const changes = [
    edit("clusterrole/later", -10),
    edit("clusterrole/older", 400),
    edit("node/w2", 5),
    edit("namespace/hr", 5),
    edit("priorityclass/unused", 5, { created: true }),
    edit("networkpolicy/deny", 5, { namespace: "hr", selects: [1] }),
  ];
  assert.deepEqual(objectsBefore(...changes), []);
});

Deno.test("changesBeforeProblem() lists only related changes for one workload with its own error", () => {
  const shop = { namespace: "shop" };
  const changes = [
    edit("deployment/db", 5, shop),
    edit("deployment/web", 7, shop),
    edit("configmap/settings", 8, { ...shop, selects: [0] }),
    edit("node/w1", 9),
    edit("service/metrics", 240, { ...SYSTEM, created: true }),
  ];
  const before = (...workloads: ReturnType<typeof failingWorkload>[]) =>
    diagnoseWorkloads(workloads, [], changes).causes[0]
      ?.changes.map(({ description }) => description.replace(/ .*/, ""));
  const related = ["deployment/web", "configmap/settings", "node/w1"];
  assert.deepEqual(before(failingWorkload()), related);
  assert.deepEqual(before(failingWorkload(), failingWorkload({}, { namespace: "hr" })), [
    ...related,
    "service/metrics",
  ]);
});

Deno.test("changesBeforeProblem() gives a problem of a node the changes, and quotes foreign names", () => {
  const problems = [{ code: "pods.noDns", age: durationFromMs(120_000), confirmed: true }];
  const report = { node: "10.0.0.1", answer: create(NodeProblemsSchema, { problems }) };
  const changes = [
    edit("clusterrole/a; b", 14, { manager: "c”\x1b" }),
    edit("service/a", 1, { namespace: "shop" }),
  ];
  assert.deepEqual(diagnoseWorkloads([], [report], changes).causes[0]?.changes, [
    {
      kind: "kubernetes",
      description: '“clusterrole/a; b” was edited by “c"\ufffd”',
      secondsBefore: 14,
    },
  ]);
});

Deno.test("withPodFaults() offers to undo a node's change only for a problem of that node", () => {
  const changes = [{
    kind: "configuration",
    description: "searchDomains",
    fields: ["machine.network.searchDomains"],
    age: durationFromMs(150_000),
    previous: 3,
  }];
  const members = { complete: true, nodes: [{ name: "w1", address: "10.0.0.1" }] };
  const answer = create(NodeProblemsSchema, { hostname: "w1", changes, members });
  const report = { node: "10.0.0.1", answer };
  const outcome = (pod: object, more = {}) => {
    const failing = failingWorkload(pod, { ...UNCHANGED, ...more });
    const [cause] = diagnoseWorkloads([failing], [report]).causes;
    const undoes = cause?.remedy.endsWith('"talosctl -n 10.0.0.1 config-history restore 3"');
    return { lists: cause?.changes.length === 1, undoes };
  };
  const onlyThere = { kind: "DaemonSet", readyNodes: ["w2"] };
  const noSecret = { reason: 'CreateContainerConfigError: secret "a" not found' };
  assert.deepEqual(outcome({}), { lists: false, undoes: false });
  assert.deepEqual(outcome({ vague: true }), { lists: true, undoes: false });
  assert.deepEqual(outcome({}, onlyThere), { lists: true, undoes: true });
  assert.deepEqual(outcome(noSecret, onlyThere), { lists: false, undoes: false });
});

Deno.test("changesBeforeProblem() leaves out a webhook that isn't called for the failing pod", () => {
  assert.deepEqual(objectsBefore(edit("validatingwebhookconfiguration/other", 5)), []);
});
