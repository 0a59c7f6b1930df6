import assert from "node:assert/strict";
import { memberships, nodeFacts, trimNode } from "./members.ts";
import { testNode, testPool } from "./testing.ts";

Deno.test("memberships() uses the pool label for a pool without a selector", () => {
  const nodes = [testNode("two", "a"), testNode("one", "a"), testNode("other", "b")];
  const { members, contested } = memberships([testPool({})], nodes).get("a")!;
  assert.deepEqual(members.map(({ name }) => name), ["one", "two"]);
  assert.deepEqual(contested, []);
});

Deno.test("memberships() assigns a node selected by two pools to neither", () => {
  const everything = testPool({ nodeSelector: {} }, { metadata: { name: "all" } });
  const of = memberships([testPool({}), everything], [testNode("one", "a"), testNode("two", "b")]);
  assert.deepEqual(of.get("a"), { members: [], contested: ["one (all)"] });
  assert.deepEqual(of.get("all")!.members.map(({ name }) => name), ["two"]);
  assert.deepEqual(of.get("all")!.contested, ["one (a)"]);
});

Deno.test("nodeFacts() reads the release from osImage", () => {
  assert.equal(nodeFacts(testNode("one", "a", "v0.1.0-beta.1")).version, "v0.1.0-beta.1");
  const node = testNode("one", "a");
  const debian = { ...node, status: { ...node.status, nodeInfo: { osImage: "Debian 12" } } };
  assert.equal(nodeFacts(debian).version, "");
  assert.deepEqual(nodeFacts({ metadata: { name: "new" } }), {
    name: "new",
    address: "",
    version: "",
    ready: false,
    schedulable: true,
    controlPlane: false,
    bootId: "",
  });
});

Deno.test("trimNode() keeps the labels and the fields that nodeFacts() reads, and drops the image list", () => {
  const { metadata, ...rest } = testNode("one", "a");
  const node = { apiVersion: "v1", kind: "Node", metadata: { ...metadata }, ...rest };
  const images = Array.from({ length: 50 }, (_, at) => ({ names: [`image-${at}`], sizeBytes: 1 }));
  const kept = trimNode({ ...node, status: { ...node.status, images } });
  assert.deepEqual(nodeFacts(kept), nodeFacts(node));
  assert.deepEqual(kept.metadata.labels, node.metadata.labels);
  assert.ok(JSON.stringify(kept).length < 400);
  const cordoned = trimNode({ ...node, spec: { unschedulable: true } });
  assert.equal(nodeFacts(cordoned).schedulable, false);
});
