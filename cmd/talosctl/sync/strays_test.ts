import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { EtcdState, KubernetesNodeSchema, NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import type { Identified } from "./identity.ts";
import { findStrays, memberOf } from "./strays.ts";

const ADDRESS = "10.0.0.7";

const node = (name: string, controlPlane: boolean) =>
  create(KubernetesNodeSchema, { name, address: ADDRESS, controlPlane });
const member = (name: string, address = ADDRESS) => ({ id: 1n, name, address });

const LIVE: Identified = {
  name: "live",
  node: ADDRESS,
  isControlPlane: true,
  isProven: true,
  answer: create(NodeProblemsSchema, { hostname: "live", state: { etcd: EtcdState.QUORUM } }),
  listed: node("live.lan", true),
};
const DEAD: Identified = {
  name: "dead",
  node: ADDRESS,
  isControlPlane: true,
  nodeName: "dead",
  otherMachine: "live",
  listed: node("dead", true),
};

Deno.test("memberOf() goes by name when two control planes have had the same address", () => {
  const machines = [DEAD, LIVE];
  for (const address of [ADDRESS, "10.0.0.8"]) {
    const members = [member("live", address), member("dead")];
    assert.equal(memberOf(DEAD, machines, members), members[1]);
    assert.equal(memberOf(LIVE, machines, members), members[0]);
  }
  assert.equal(memberOf(DEAD, machines, [member("live")]), undefined);
});

Deno.test("memberOf() leaves a renamed control plane the member with its old name", () => {
  const members = [member("dead")];
  assert.equal(memberOf(LIVE, [DEAD, LIVE], members), members[0]);
});

Deno.test("memberOf() never goes by an address at which another machine responds", () => {
  assert.equal(memberOf(DEAD, [DEAD], [member("unknown")]), undefined);
});

Deno.test("findStrays() reports a Node at an entry's address, without the entry's member", () => {
  const nodes = [node("live.lan", true), node("stale", true)];
  assert.deepEqual(findStrays([LIVE], nodes, [member("live")]), [
    { name: "stale", address: ADDRESS, isControlPlane: false },
  ]);
});

Deno.test("findStrays() gives a worker's Node no member that a control plane's Node fits", () => {
  const nodes = [node("cp", false), node("cp.lan", true)];
  const strays = findStrays([], nodes, [member("cp")]);
  assert.deepEqual(strays.map(({ isControlPlane }) => isControlPlane), [false, true]);
});
