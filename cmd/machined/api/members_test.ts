import assert from "node:assert/strict";
import { readyNode } from "$lib/health/testing.ts";
import { KnownNodes } from "../kubernetes/approval/known_nodes.ts";
import { clusterMembers } from "./members.ts";

Deno.test("clusterMembers() returns the last list without Kubernetes, also after a reboot", async () => {
  const texts = ['[{"name":"without-role","address":"10.0.0.9"}]'];
  const file = {
    read: () => Promise.resolve(texts.at(-1)),
    write: (text: string) => Promise.resolve(void texts.push(text)),
  };
  const own = {
    hostname: "a",
    machineType: "controlplane",
    operatingSystem: "Talos",
    addresses: ["10.0.0.1"],
  } as const;
  const nodes = [
    readyNode("a", "10.0.0.1"),
    readyNode("b", "10.0.0.2", "control-plane"),
    readyNode("c", "10.0.0.3"),
  ];
  const list = async (listed?: typeof nodes) =>
    Object.values(await clusterMembers(own, listed, new KnownNodes(file)))
      .map(({ hostname, machineType, addresses }) => `${hostname} ${machineType} ${addresses}`);
  const all = ["a controlplane 10.0.0.1", "b controlplane 10.0.0.2", "c worker 10.0.0.3"];
  assert.deepEqual(await list(), all.slice(0, 1));
  await list([...nodes, readyNode("deleted", "10.0.0.4")]);
  assert.deepEqual(await list(nodes), all);
  assert.deepEqual(await list(), all);
});
