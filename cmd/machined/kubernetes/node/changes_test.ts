import assert from "node:assert/strict";
import { problemId, problemRemedy } from "$lib/problems/mod.ts";
import { nodeChanges } from "./changes.ts";
import { updateNode } from "./metadata.ts";

const NONE = { labels: {}, annotations: {}, taints: {} };
const NODE = {
  apiVersion: "v1",
  kind: "Node",
  metadata: {
    name: "a",
    labels: { "kubernetes.io/hostname": "a" },
    annotations: { note: "theirs" },
  },
  spec: {
    taints: [
      { key: "gpu", effect: "NoSchedule" },
      { key: "twice", effect: "NoSchedule" },
      { key: "twice", effect: "NoExecute" },
    ],
  },
};

Deno.test("updateNode() reports the keys of others, and does not change them", async () => {
  const kube = { find: () => Promise.resolve(NODE as never), patch: () => assert.fail("patched") };
  const wanted = {
    labels: { "kubernetes.io/hostname": "bar" },
    annotations: { note: "ours" },
    taints: { gpu: ":NoExecute" },
  };
  const problems = await updateNode({ kube, node: "a" }, wanted, new AbortController().signal);
  assert.deepEqual(problems.map(problemId), [
    "node.changeRefused/kubernetes.io/hostname",
    "node.changeRefused/note",
    "node.changeRefused/gpu",
  ]);
  assert.match(problemRemedy(problems[1]!), /"kubectl annotate node a --overwrite note=ours"/);
});

Deno.test("nodeChanges() adopts a key only if it is absent or has just the wanted value", () => {
  const taints = { absent: ":NoSchedule", gpu: ":NoSchedule", twice: ":NoSchedule" };
  assert.deepEqual(nodeChanges(NODE, { ...NONE, taints }).map(({ key }) => key), ["absent", "gpu"]);
});

Deno.test("nodeChanges() changes or removes a taint only if the node owns it", () => {
  const owner = {
    ...NODE,
    metadata: { name: "a", annotations: { "talos.dev/owned-taints": '["gpu"]' } },
  };
  for (const value of [null, ":NoExecute"]) {
    const wanted = { ...NONE, taints: { gpu: value } };
    assert.deepEqual(nodeChanges(NODE, wanted), []);
    assert.deepEqual(nodeChanges(owner, wanted), [{ kind: "taints", key: "gpu", value }]);
  }
});
