// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { until } from "$lib/grpc/testing.ts";
import { Service, StaticPod } from "$lib/resources/mod.ts";
import { PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import { outdatedApiServerCheck, stalePodController } from "./stale_pods.ts";

shortenSleeps(500);

const NAME = "kube-apiserver";

function sandbox(id: string, annotations: object, source = "file") {
  return {
    id,
    state: PodSandboxState.SANDBOX_READY,
    labels: { "k8s-app": NAME },
    annotations: { ...annotations, "kubernetes.io/config.source": source },
  };
}

Deno.test("stalePodController() restarts the kubelet once, and then stops only the old pod", async () => {
  let items = [
    sandbox("old", { version: "1" }),
    sandbox("of the user", {}),
    sandbox("of a tenant", { version: "1" }, "api"),
  ];
  let nowMs = 0;
  let restarts = 0;
  let polls = 0;
  const cri = {
    listPodSandbox: async () => (polls++, { items }),
    listContainers: async () => ({ containers: [] }),
    podSandboxStatus: async () => ({}),
    async stopPodSandbox({ podSandboxId }: { podSandboxId: string }) {
      items = items.filter(({ id }) => id !== podSandboxId);
    },
  } as unknown as Cri;
  await using world = new ControllerHarness(stalePodController({
    cri,
    restartKubelet: async () => void restarts++,
    clock: { monotonic: () => nowMs },
  }));
  const restartsAfter = async (ms: number) => {
    [nowMs, polls] = [nowMs + ms, 0];
    await until("two polls", () => polls >= 2);
    return restarts;
  };
  const stopKubeletFor = async (ms: number) => {
    await world.put(Service, "kubelet", { running: false, healthy: false });
    await world.settled();
    nowMs += ms;
    await world.put(Service, "kubelet", { running: true, healthy: true });
    await restartsAfter(0);
  };
  await world.put(StaticPod, NAME, { metadata: { annotations: { version: "2" } } });
  await stopKubeletFor(0);
  assert.equal(await restartsAfter(50_000), 0);
  await stopKubeletFor(60_000);
  assert.equal(await restartsAfter(50_000), 0);
  assert.equal(await restartsAfter(10_000), 1);
  await stopKubeletFor(0);
  assert.equal(await restartsAfter(600_000), 1);
  assert.equal(items.length, 3, "a pod without a successor keeps running");

  items.push(sandbox("new", { version: "2" }));
  await until("a pod has stopped", () => items.length < 4);
  assert.deepEqual(items.map(({ id }) => id), ["of the user", "of a tenant", "new"]);
});

Deno.test("outdatedApiServerCheck() reports the old pod until it has stopped, and then stops asking", async () => {
  let items = [sandbox("old", { version: "1" })];
  let calls = 0;
  const cri = { listPodSandbox: async () => (calls++, { items }) } as unknown as Cri;
  await using world = new ControllerHarness([]);
  const check = outdatedApiServerCheck(world.state, cri);
  const isOutdated = () => check(new AbortController().signal);
  await world.put(StaticPod, NAME, { metadata: { annotations: { version: "1" } } });
  assert.equal(await isOutdated(), false);
  await world.put(StaticPod, NAME, { metadata: { annotations: { version: "2" } } });
  assert.equal(await isOutdated(), true);
  items = [sandbox("new", { version: "2" })];
  assert.equal(await isOutdated(), false);
  assert.equal(await isOutdated(), false);
  assert.equal(calls, 3);
});
