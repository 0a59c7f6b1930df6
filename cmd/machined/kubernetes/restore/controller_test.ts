import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { ACTIVE_CONFIG, Service } from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { testConfig } from "../../testing.ts";
import { RestoreController } from "./controller.ts";

/** Starts a node whose API server announces the revision that was last passed to `see()`. */
async function startNode(type: "join" | "controlplane") {
  const controller = new RestoreController();
  let notice: number | undefined;
  const world = new ControllerHarness(controller.controller({
    readNotice: async () => notice ?? assert.fail("no answer"),
    ownRestore: async () => node.ownRestore,
    restartKubelet: async () => void node.restarts++,
    verify: async () => assert.ok(node.fault === "", node.fault),
    log() {},
  }));
  const node = {
    controller,
    restarts: 0,
    ownRestore: 0,
    fault: "",
    /** Without `revision`, no API server answers. */
    async see(revision?: number) {
      notice = revision;
      await controller.refresh();
    },
    [Symbol.asyncDispose]: () => world[Symbol.asyncDispose](),
  };
  await world.put(MachineConfigResource, ACTIVE_CONFIG, await testConfig(type));
  await world.put(Service, "kubelet", { running: true, healthy: true });
  await world.settled();
  return node;
}

Deno.test("RestoreController restarts the kubelet once for each later restore", async () => {
  await using node = await startNode("join");
  const restarts = [];
  // Right after a restore, Kubernetes still has the notice that was in the backup.
  for (const notice of [0, undefined, 10, 10, undefined, 0, 20, 10, 20]) {
    await node.see(notice);
    restarts.push(node.restarts);
  }
  assert.deepEqual(restarts, [0, 0, 1, 1, 1, 1, 2, 2, 2]);
  assert.deepEqual(node.controller.progress(0), { revision: 20n, pending: "" });
});

Deno.test("RestoreController does not restart the kubelet for a restore before the boot", async () => {
  await using node = await startNode("join");
  for (const notice of [undefined, 10]) await node.see(notice);
  assert.equal(node.restarts, 0);
  assert.equal(node.controller.progress(0).revision, 10n);
});

Deno.test("RestoreController is pending on a control plane until it has passed its checks", async () => {
  await using node = await startNode("controlplane");
  // Another control plane answers before this one has joined etcd.
  await node.see(10);
  assert.match(node.controller.progress(10).pending, /no API server has responded/);
  node.ownRestore = 10;
  node.fault = "kube-scheduler is starting";
  await node.see(10);
  assert.equal(node.controller.progress(10).pending, node.fault);
  node.fault = "";
  await node.see(10);
  assert.equal(node.controller.progress(10).pending, "");
});

Deno.test("RestoreController does not restart the kubelet of an erased control plane", async () => {
  await using node = await startNode("controlplane");
  node.ownRestore = 20;
  for (const notice of [10, 20]) await node.see(notice);
  assert.equal(node.restarts, 0);
  assert.deepEqual(node.controller.progress(20), { revision: 20n, pending: "" });
});
