/** Planned stops from the API call to the eviction, with an API server that is simulated. */
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually, shortenSleeps } from "$lib/clock/testing.ts";
import { until } from "$lib/grpc/testing.ts";
import { KubeError, type ResourceType } from "$lib/kube/mod.ts";
import { RebootRequest_Mode } from "$proto/machine/machine_pb.ts";
import { PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import { PowerRequests } from "../init/power.ts";
import { type Sequence, Sequencer } from "../init/sequencer.ts";
import type { Machine } from "../machine.ts";
import { TestDisk } from "../release/testing.ts";
import { drainStep } from "../sequences/drain.ts";
import { lifecycleApi, type LifecycleDeps, lifecycleDeps, powerApi } from "./lifecycle.ts";
import { clientOf } from "./testing.ts";

// The clock advances only while the code sleeps, so a busy host cannot change the results.
shortenSleeps(1_000);
const { sleep } = systemClock;
let nowMs = 0;
systemClock.monotonic = () => nowMs;
systemClock.sleep = (ms, signal) =>
  sleep(ms, signal).then(() => void (nowMs += Math.min(ms, 2_000)));

const DATABASE = {
  metadata: { name: "database-0", namespace: "apps", ownerReferences: [{ kind: "StatefulSet" }] },
};
const BLOCKED = /cannot evict pod apps\/database-0: its budget; .*--(force|graceful=false)/;

/** A control plane with one pod. Its sequences end after the drain. */
async function makeNode(
  { nodes = 2, budget = true, isApiUp = true, graceSeconds = 0 } = {},
) {
  const disk = await TestDisk.make();
  const steps: string[] = [];
  let node = { metadata: {}, spec: {} };
  let goneMs = Infinity;
  const kube = {
    find: async () => ({ ...node, status: { conditions: [{ type: "Ready", status: "True" }] } }),
    async patch(_type: unknown, _name: unknown, patch: { spec: { unschedulable: true | null } }) {
      node = patch as never;
      steps.push(patch.spec.unschedulable ? "cordon" : "uncordon");
    },
    async list({ plural }: ResourceType) {
      if (plural === "nodes") return { items: Array(nodes - 1).fill({}), metadata: {} };
      if (goneMs === Infinity) return { items: [DATABASE], metadata: {} };
      const leaving = { deletionTimestamp: "t", deletionGracePeriodSeconds: graceSeconds };
      return {
        items: nowMs < goneMs ? [{ metadata: { ...DATABASE.metadata, ...leaving } }] : [],
        metadata: {},
      };
    },
    async create() {
      if (budget) throw new KubeError(429, "TooManyRequests", "its budget");
      goneMs = nowMs + graceSeconds * 1_000;
      steps.push("evict");
    },
    [Symbol.dispose]() {},
  };
  const power = new PowerRequests();
  power.next().then(({ action }) => steps.push(action));
  const slots = disk.booted("a");
  const sandbox = { state: PodSandboxState.SANDBOX_READY, annotations: {} };
  const machine = {
    host: { power },
    config: {
      running: {
        value: { config: { machine: { type: "controlplane" }, cluster: { controlPlane: {} } } },
      },
    },
    services: { status: () => ({ state: "Running" }) },
    containers: { cri: { listPodSandbox: async () => ({ items: [sandbox] }) } },
    etcd: { access: { kube: async () => isApiUp ? kube : assert.fail("connection refused") } },
    sequencer: new Sequencer({ log() {}, report() {} }),
    releases: { slots, onTrial: false, reportFailedUpgrade: async () => steps.push("report") },
    log() {},
  } as unknown as Machine;
  power.drain = drainStep(machine);
  const real = lifecycleDeps(machine);
  const untilDrain = ({ name, phases }: Sequence) => ({
    name,
    phases: [
      ...phases.filter((phase) => phase.name === "drain"),
      { name, tasks: [{ name, run: () => void steps.push(name) }] },
    ],
  });
  const deps: LifecycleDeps = {
    ...real,
    installer: {
      fetch: async (reference) => ({ reference, digest: "sha256:0", version: "v2" }) as never,
      async forget() {},
    },
    healthyParts: async () => ({ services: [] }),
    acquireUpgradeLock: async () => undefined,
    checkLeave: async () => {},
    sequences: {
      ...real.sequences,
      upgrade: (order) => untilDrain(real.sequences.upgrade(order)),
      stageUpgrade: (order) => untilDrain(real.sequences.stageUpgrade(order)),
      reset: (order) => untilDrain(real.sequences.reset(order)),
    },
  };
  const client = clientOf({ ...lifecycleApi(deps), ...powerApi({ power }) });
  const reach = (step: string) => until(step, () => steps.includes(step));
  const remove = async () => {
    // Ends the attempts to uncordon.
    isApiUp = true;
    power.drainHold.renew(0);
    await disk[Symbol.asyncDispose]();
  };
  const allow = () => budget = false;
  const hold = async (ms: number) =>
    (await client.holdDrain({ duration: durationFromMs(ms) })).messages[0]!.refusal;
  return { client, power, slots, steps, reach, allow, hold, [Symbol.asyncDispose]: remove };
}

for (const stage of [false, true]) {
  const request = { image: "registry/installer:v2", preserve: true, stage };
  Deno.test(`upgrade() ends without a reboot if a budget refuses (stage: ${stage})`, async () => {
    await using node = await makeNode();
    await node.client.upgrade(request);
    await until("ended", () => node.power.work === undefined);
    assert.deepEqual(node.steps, ["cordon", "uncordon", "report"]);
    assert.match((await node.slots.record())?.cause ?? "", BLOCKED);
    assert.equal(await node.slots.takeStaged(), undefined);
    await node.client.upgrade({ ...request, force: true });
    await node.reach(stage ? "stageUpgrade" : "upgrade");
  });
}

Deno.test("upgrade() ignores budgets in a cluster of one node, and evicts nothing", async () => {
  await using node = await makeNode({ nodes: 1 });
  await node.client.upgrade({ image: "x" });
  await node.reach("upgrade");
  assert.deepEqual(node.steps, ["cordon", "upgrade"]);
});

Deno.test("reboot(), shutdown() and reset() are refused if a budget refuses, unless forced", async () => {
  await using node = await makeNode();
  await assert.rejects(node.client.reboot({}), BLOCKED);
  await assert.rejects(node.client.shutdown({}), BLOCKED);
  await assert.rejects(node.client.reset({ graceful: true }), BLOCKED);
  assert.deepEqual(node.steps, Array(3).fill(["cordon", "uncordon"]).flat());
  await node.client.shutdown({ force: true });
  await node.reach("shutdown");
});

Deno.test("reboot() responds before a long grace period has ended, and waits for it", async () => {
  await using node = await makeNode({ budget: false, graceSeconds: 900 });
  const startMs = nowMs;
  await node.client.reboot({});
  assert.deepEqual(node.steps, ["cordon", "evict"]);
  await node.reach("reboot");
  assert.ok(nowMs - startMs >= 900_000);
});

Deno.test("reboot() with force cancels a reset that waits for a pod", async () => {
  await using node = await makeNode({ budget: false, graceSeconds: 1e9 });
  await node.client.reset({ graceful: true });
  await assert.rejects(node.client.reboot({}), /would interrupt the running reset/);
  await node.client.reboot({ mode: RebootRequest_Mode.FORCE });
  await until("ended", () => node.power.work === undefined);
  assert.deepEqual(node.steps, ["cordon", "evict", "reboot"]);
  assert.ok(node.power.hurried.aborted);
});

Deno.test("a node without an API server reboots, and upgrades only with force", async () => {
  await using node = await makeNode({ isApiUp: false });
  await node.client.upgrade({ image: "x" });
  await until("ended", () => node.power.work === undefined);
  assert.match(
    (await node.slots.record())?.cause ?? "",
    /cannot check PodDisruptionBudgets: connection/,
  );
  await node.client.reboot({});
  await node.reach("reboot");
  await using other = await makeNode({ isApiUp: false });
  await other.client.upgrade({ image: "x", force: true });
  await other.reach("upgrade");
});

Deno.test("upgrade() waits for a budget as long as a client holds the drain", async () => {
  await using node = await makeNode();
  await node.hold(60_000);
  const startMs = nowMs;
  await node.client.upgrade({ image: "x" });
  await until("15 minutes", () => nowMs - startMs > 15 * 60_000 || node.power.work === undefined);
  assert.deepEqual(node.steps, ["cordon"]);
  assert.equal(await node.hold(60_000), "cannot evict pod apps/database-0: its budget");
  node.allow();
  await node.reach("upgrade");
  assert.deepEqual(node.steps, ["cordon", "evict", "upgrade"]);
  assert.equal(await node.hold(0), "");
});

Deno.test("upgrade() is cancelled as soon as its client ends the hold", async () => {
  await using node = await makeNode();
  await node.hold(60_000);
  await node.client.upgrade({ image: "x" });
  await eventually(async () => await node.hold(60_000) !== "");
  await node.hold(0);
  const endMs = nowMs;
  await node.reach("report");
  assert.ok(nowMs - endMs < 60_000);
  assert.deepEqual(node.steps, ["cordon", "uncordon", "report"]);
  assert.match((await node.slots.record())?.cause ?? "", /^canceled at \S+: cannot evict pod \S+/);
});

Deno.test("reboot() leaves the node cordoned after a refusal, until the hold expires", async () => {
  await using node = await makeNode();
  await node.hold(60_000);
  await assert.rejects(node.client.reboot({}), /Cannot reboot: cannot evict pod \S+/);
  await assert.rejects(node.client.reboot({}), BLOCKED);
  // A rollout retries a step only if this count has risen.
  const { messages } = await node.client.holdDrain({ duration: { seconds: 60n } });
  assert.equal(messages[0]?.refusedDrains, 2);
  assert.deepEqual(node.steps, ["cordon"]);
  await node.hold(1);
  await node.reach("uncordon");
});

Deno.test("upgrade() reports the pod that its drain is waiting for", async () => {
  await using node = await makeNode();
  await node.hold(60_000);
  await node.client.upgrade({ image: "x" });
  await eventually(() =>
    assert.match(node.power.drainHold.progress ?? "", /^cannot evict pod \S+: /)
  );
  await node.hold(0);
  await eventually(() => assert.equal(node.power.drainHold.progress, undefined));
});

Deno.test("upgrade() with force ignores a budget although a client holds the drain", async () => {
  await using node = await makeNode();
  await node.hold(60_000);
  await node.client.upgrade({ image: "x", force: true });
  await node.reach("upgrade");
  assert.ok(node.power.drainHold.isActive);
});
