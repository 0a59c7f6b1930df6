import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { Pass } from "$lib/cosi/mod.ts";
import { Service } from "$lib/resources/mod.ts";
import { RestoreProgress, untilNoContainerStarts, verifyLeaders } from "./check.ts";

/** Returns a node that looks at the notice of Kubernetes whenever `see()` is called. */
function nodeOf(type: "join" | "controlplane") {
  const progress = new RestoreProgress();
  const node = { progress, restarts: 0, ownRestore: 0, fault: "", see };
  const config = { machine: { type } };
  const find = async (kind: unknown) => kind === Service ? { running: true } : { config };
  const pass = { find, pollAfter() {} } as unknown as Pass;
  /** Without `notice`, no API server answers. */
  async function see(notice?: number): Promise<void> {
    await progress.check({
      readNotice: async () => notice ?? assert.fail("no answer"),
      ownRestore: async () => node.ownRestore,
      restartKubelet: async () => void node.restarts++,
      verify: async () => assert.ok(node.fault === "", node.fault),
      log() {},
    }).find(pass, new AbortController().signal);
  }
  return node;
}

Deno.test("RestoreProgress restarts the kubelet once for each later restore", async () => {
  const node = nodeOf("join");
  const restarts = [];
  // Right after a restore, Kubernetes still has the notice that was in the backup.
  for (const notice of [0, undefined, 10, 10, undefined, 0, 20, 10, 20]) {
    await node.see(notice);
    restarts.push(node.restarts);
  }
  assert.deepEqual(restarts, [0, 0, 1, 1, 1, 1, 2, 2, 2]);
  assert.deepEqual(node.progress.message(0), { revision: 20n, pending: "" });
});

Deno.test("RestoreProgress does not restart the kubelet for a restore before the boot", async () => {
  const node = nodeOf("join");
  for (const notice of [undefined, 10]) await node.see(notice);
  assert.equal(node.restarts, 0);
  assert.equal(node.progress.message(0).revision, 10n);
});

Deno.test("RestoreProgress is pending on a control plane until it has passed its checks", async () => {
  const node = nodeOf("controlplane");
  // Another control plane answers before this one has joined etcd.
  await node.see(10);
  assert.match(node.progress.message(10).pending, /no API server has answered/);
  node.ownRestore = 10;
  node.fault = "kube-scheduler is starting";
  await node.see(10);
  assert.equal(node.progress.message(10).pending, node.fault);
  node.fault = "";
  await node.see(10);
  assert.equal(node.progress.message(10).pending, "");
});

Deno.test("verifyLeaders() rejects while a lease is the one from the backup", async () => {
  const verify = (schedulerLease: number, scheduler = {}) => {
    const find = async (_type: unknown, { name }: { name: string }) => {
      const resourceVersion = String(name === "kube-scheduler" ? schedulerLease : 101);
      return { metadata: { resourceVersion } };
    };
    const config = { cluster: { scheduler } } as MachineConfig;
    return verifyLeaders({ find } as never, config, 100, new AbortController().signal);
  };
  await assert.rejects(verify(7), /kube-scheduler has no leader yet/);
  await verify(102);
  await verify(7, { extraArgs: { "leader-elect": "false" } });
});

Deno.test("RestoreProgress does not restart the kubelet of an erased control plane", async () => {
  const node = nodeOf("controlplane");
  node.ownRestore = 20;
  for (const notice of [10, 20]) await node.see(notice);
  assert.equal(node.restarts, 0);
  assert.deepEqual(node.progress.message(20), { revision: 20n, pending: "" });
});

Deno.test("untilNoContainerStarts() waits for new containers, but not forever", async () => {
  const waitedMs = async (createdMs: (nowMs: number) => number) => {
    let nowMs = 100_000;
    const sleep = async (ms: number) => void (nowMs += ms);
    const clock = { now: () => nowMs, monotonic: () => nowMs, sleep };
    const listContainers = async () => {
      return { containers: [{ createdAt: BigInt(createdMs(nowMs)) * 1_000_000n }] };
    };
    await untilNoContainerStarts({ listContainers } as never, clock);
    return nowMs - 100_000;
  };
  assert.equal(await waitedMs(() => 0), 0);
  assert.equal(await waitedMs(() => 97_000), 7_000);
  assert.equal(await waitedMs((nowMs) => nowMs), 45_000);
});
