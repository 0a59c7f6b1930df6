import assert from "node:assert/strict";
import { KubeError } from "$lib/kube/mod.ts";
import { testConfig } from "../testing.ts";
import type { Machine } from "../machine.ts";
import { deleteNode, deleteNodeInMemory } from "./delete_node.ts";

const { signal } = new AbortController();

/** Returns what the task does on a control plane whose first requests fail with `errors`. */
async function stepsOf(isMember: boolean, ...errors: Error[]): Promise<string[]> {
  const value = await testConfig("controlplane");
  const steps: string[] = [];
  const services = { stop: async (id: string) => void steps.push(`stop ${id}`) };
  const connect = async () => {
    const error = errors.shift();
    return {
      async delete() {
        if (error) throw error;
        steps.push("delete");
      },
      [Symbol.dispose]() {},
    };
  };
  const etcd = { data: { holdsMember: async () => isMember }, access: { kube: connect } };
  const machine = { config: { running: { value } }, etcd, services, log() {} };
  await deleteNode(machine as unknown as Machine).run(signal);
  return steps;
}

Deno.test("deleteNode() stops the kubelet first, and keeps the Node of a control plane that is not a member", async () => {
  assert.deepEqual(await stepsOf(true), ["stop kubelet", "delete"]);
  assert.deepEqual(await stepsOf(false), []);
});

Deno.test("deleteNode() connects again if an API server fails, but not if it refuses", async () => {
  const failures = [new Error("connection reset"), new KubeError(500, "", "leader changed")];
  assert.deepEqual(await stepsOf(true, ...failures), ["stop kubelet", "delete"]);
  assert.deepEqual(await stepsOf(true, new KubeError(403, "Forbidden", "")), ["stop kubelet"]);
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
  const tmpfs = 0x01021994;
  const xfs = 0x58465342;
  assert.equal(await tries(false, tmpfs), true);
  assert.deepEqual([await tries(true, tmpfs), await tries(false, xfs)], [false, false]);
});
