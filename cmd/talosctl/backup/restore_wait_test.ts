import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { remainingSteps } from "./restore_wait.ts";

Deno.test("remainingSteps() names a Node to delete only if it is at the worker's address", () => {
  const nodes = [{ name: "w1", address: "10.0.0.1" }, { name: "w2", address: "10.0.0.2" }];
  const listing = create(NodeProblemsSchema, { members: { complete: true, nodes } });
  const stepsFor = (hostname: string) => {
    const problems = [{ code: "kubelet.notApproved", confirmed: true }];
    const worker = { node: "10.0.0.1", answer: create(NodeProblemsSchema, { hostname, problems }) };
    return remainingSteps([{ node: "10.0.0.9", isProven: true, answer: listing }, worker]).join();
  };
  assert.match(stepsFor("w1"), /"kubectl delete node w1"$/);
  assert.match(stepsFor("w2"), /"kubectl delete node NAME"$/);
});
