import assert from "node:assert/strict";
import { testConfig } from "../testing.ts";
import type { Machine } from "../machine.ts";
import { deleteNode, deleteNodeInMemory } from "./delete_node.ts";

const { signal } = new AbortController();

Deno.test("deleteNode() stops the kubelet first, and keeps the Node of a control plane that is not a member", async () => {
  const value = await testConfig("controlplane");
  const stepsOf = async (isMember: boolean) => {
    const steps: string[] = [];
    const services = { stop: async (id: string) => void steps.push(`stop ${id}`) };
    const kube = { delete: async () => void steps.push("delete"), [Symbol.dispose]() {} };
    const etcd = {
      data: { holdsMember: async () => isMember },
      access: { kube: async () => kube },
    };
    const machine = { config: { running: { value } }, etcd, services, log() {} };
    await deleteNode(machine as unknown as Machine).run(signal);
    return steps;
  };
  assert.deepEqual(await stepsOf(true), ["stop kubelet", "delete"]);
  assert.deepEqual(await stepsOf(false), []);
});

Deno.test("deleteNodeInMemory() tries to delete the Node only without STATE and with /var in memory", async () => {
  const value = await testConfig("join");
  const tries = async (available: boolean, varType: number) => {
    const logged: string[] = [];
    const machine = {
      config: { running: { value }, saved: { available } },
      services: { status: () => ({ state: "Running" }), async stop() {} },
      log: (line: string) => void logged.push(line),
    };
    await deleteNodeInMemory(machine as unknown as Machine, () => varType).run(signal);
    return /the kubelet has not joined/.test(logged.join());
  };
  const [tmpfs, xfs] = [0x01021994, 0x58465342];
  assert.equal(await tries(false, tmpfs), true);
  assert.deepEqual([await tries(true, tmpfs), await tries(false, xfs)], [false, false]);
});
