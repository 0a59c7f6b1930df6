import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { advice } from "$lib/problems/mod.ts";
import { NodeProblemsSchema, ProblemSchema } from "$proto/inspect/inspect_pb.ts";
import { acceptedAdvice } from "./node_advice.ts";

const NODES = [
  { name: "cp", address: "10.0.0.1", ready: true },
  { name: "replaced", address: "10.0.0.2", ready: false },
  { name: "down", address: "10.0.0.9", ready: false },
];
const CONTROL_PLANE = {
  node: "10.0.0.1",
  isProven: true,
  answer: create(NodeProblemsSchema, { hostname: "cp", members: { complete: true, nodes: NODES } }),
};
const WORKER = { node: "10.0.0.2", answer: create(NodeProblemsSchema, { hostname: "replaced" }) };

function accepted(sender: typeof WORKER, fields: MessageInitShape<typeof ProblemSchema>) {
  const problem = { ...create(ProblemSchema, fields), remedy: "its own words" };
  return acceptedAdvice(problem, sender, [CONTROL_PLANE, WORKER]);
}

Deno.test("acceptedAdvice() takes a label of a Node only from a control plane", () => {
  const change = "--overwrite node-restriction.kubernetes.io/trusted=yes";
  const label = advice("node.changeAsAdministrator", { verb: "label", node: "replaced", change });
  const problem = { code: "node.changeRefused", advice: label };
  assert.deepEqual(accepted(CONTROL_PLANE, problem), { advice: label });
  assert.deepEqual(accepted(WORKER, problem), {});
});

Deno.test("acceptedAdvice() lets a worker name only its own Node", () => {
  const rejoin = (node: string) =>
    accepted(WORKER, { code: "kubelet.notApproved", advice: advice("kubelet.rejoin", { node }) });
  assert.equal(rejoin("replaced").advice?.name, "kubelet.rejoin");
  for (const other of ["cp", "down", "unlisted"]) assert.deepEqual(rejoin(other), {});
});

Deno.test("acceptedAdvice() takes no row that only talosctl can choose", () => {
  const problem = { code: "etcd.slow", advice: advice("etcd.recover") };
  assert.deepEqual(accepted(CONTROL_PLANE, problem), {});
});

Deno.test("acceptedAdvice() quotes a node's remedy only if it does not know the advice or the code", () => {
  const hint = { hint: "its own words" };
  assert.deepEqual(accepted(WORKER, { code: "disk.full", advice: { name: "disk.future" } }), hint);
  assert.deepEqual(accepted(WORKER, { code: "disk.future" }), hint);
  assert.deepEqual(accepted(WORKER, { code: "disk.full" }), {});
});
