import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { listFault } from "$lib/diagnosis/mod.ts";
import { type MembersSchema, NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { unmet } from "./state.ts";

const CASES: readonly [title: string, MessageInitShape<typeof MembersSchema>, text: string][] = [
  ["a Node that is not in the list", { complete: true }, "the Node has not registered"],
  [
    "why there is no list",
    { error: "connection refused" },
    "Kubernetes did not return the node list (“connection refused”)",
  ],
  ["a missing list without a reason", {}, "Kubernetes did not return the node list"],
];

for (const [title, members, text] of CASES) {
  Deno.test(`unmet() reports ${title}`, () => {
    const controlPlane = { node: "10.0.0.1", answer: create(NodeProblemsSchema, { members }) };
    const found = unmet({
      name: "w1",
      node: "10.0.0.2",
      answer: create(NodeProblemsSchema),
      machine: { stage: "running", status: { ready: true, unmetConditions: [] } },
      listFault: listFault([controlPlane]),
    });
    assert.equal(found, text);
  });
}
