import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { EtcdState, NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { diagnose } from "./diagnose.ts";
import type { NodeReport } from "./evidence.ts";

function survivor(node: string): NodeReport {
  const problems = [
    { code: "etcd.slow", explains: ["service.down/etcd"], confirmed: true },
    { code: "service.down", subject: "etcd", confirmed: true },
  ];
  const state = { machineType: "controlplane", etcd: EtcdState.NO_QUORUM };
  const answer = create(NodeProblemsSchema, { hostname: node, problems, state });
  return { node, answer, isProven: true, isControlPlane: true };
}

function lost(node: string): NodeReport {
  return { node, error: "no route to host", isControlPlane: true };
}

Deno.test("diagnose() says once that the quorum is lost when two of three members are off", () => {
  const [cause, ...others] = diagnose([survivor("a"), lost("b"), lost("c")], 0).causes;
  assert.match(
    cause?.detail ?? "",
    /etcd has lost quorum: only 1 of 3 control plane nodes is responding$/,
  );
  assert.deepEqual(cause?.consequences.map(({ code }) => code), ["etcd.noQuorum"]);
  assert.deepEqual(others, []);
});

Deno.test("diagnose() does not blame one lost member of three for the quorum", () => {
  const [cause] = diagnose([survivor("a"), survivor("b"), lost("c")], 0).causes;
  assert.doesNotMatch(cause?.detail ?? "quorum", /quorum/);
});
