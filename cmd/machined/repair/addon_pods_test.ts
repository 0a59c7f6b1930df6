import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ContainerState, ListContainersResponseSchema } from "$proto/runtime/runtime_pb.ts";
import { addonDamage } from "./addon_pods.ts";
import { searchAt } from "./testing.ts";

Deno.test("addonDamage() finds only what the same container of our own pod has lost", async () => {
  const node = { id: "first", isIntact: false, isOwn: true };
  const parts = [{ loss: "lost", isIntact: async () => node.isIntact }];
  const state = ContainerState.CONTAINER_RUNNING;
  const find = addonDamage({ name: "kube-flannel", parts, explains: [] }, {
    cri: {
      listContainers: async () =>
        create(ListContainersResponseSchema, { containers: [{ id: node.id, state }] }),
      stopPodSandbox: () => assert.fail("a search changes nothing"),
    },
    isOwnPod: async () => node.isOwn,
  });
  for (
    const [change, count] of [
      [{}, 0],
      [{ isIntact: true }, 0],
      [{ isIntact: false }, 1],
      [{ isOwn: false }, 0],
      [{ isOwn: true, id: "second" }, 0],
    ] as const
  ) {
    Object.assign(node, change);
    assert.equal((await find(searchAt(0))).length, count, JSON.stringify(node));
  }
});
