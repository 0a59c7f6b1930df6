// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { KubeError, type KubeObject, type ObjectLocation } from "$lib/kube/mod.ts";
import { drain, DrainError, type DrainOptions, isEvictable, movablePods } from "./drain.ts";
import { cordon, uncordon } from "./node.ts";

shortenSleeps(200);

function pod(name: string, owner?: string, more: Partial<KubeObject["metadata"]> = {}): KubeObject {
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: {
      name,
      namespace: "apps",
      ...(owner ? { ownerReferences: [{ kind: owner, name: "o" }] } : {}),
      ...more,
    },
    status: { phase: "Running" },
  };
}

const NEVER = new AbortController().signal;
const MIRROR = { annotations: { "kubernetes.io/config.mirror": "x" } };

for (
  const [what, object, want] of [
    ["of a ReplicaSet", pod("a", "ReplicaSet"), true],
    ["of a DaemonSet", pod("a", "DaemonSet"), false],
    ["that mirrors a static pod", pod("a", "Node", MIRROR), false],
    ["without an owner", pod("a"), false],
    ["that has finished", { ...pod("a", "Job"), status: { phase: "Succeeded" } }, false],
  ] as const
) {
  Deno.test(`isEvictable() returns ${want} for a pod ${what}`, () => {
    assert.equal(isEvictable(object), want);
  });
}

function withSpec(object: KubeObject, spec: object): KubeObject {
  return { ...object, spec };
}

Deno.test("movablePods() keeps pods that a pod which cannot move may need", () => {
  const storage = withSpec(pod("storage", "StatefulSet"), { priority: 1_000 });
  const web = pod("web", "ReplicaSet");
  const agent = pod("agent", "DaemonSet");
  const withClaim = withSpec(agent, { volumes: [{ persistentVolumeClaim: {} }] });
  assert.deepEqual(movablePods([storage, web, agent]), [storage, web]);
  assert.deepEqual(movablePods([storage, web, withClaim]), [web]);
  assert.deepEqual(movablePods([storage, web, pod("writer")]), [web]);
});

/**
 * A node with these pods. An evicted pod is terminating in the next `rounds` lists. `refusals` says
 * how often the eviction of a pod is refused.
 */
function fakeNode(pods: KubeObject[], refusals: Record<string, number> = {}, rounds = 0) {
  const steps: string[] = [];
  const terminating = new Map<string, number>();
  const kube = {
    async list() {
      for (const [name, left] of terminating) {
        terminating.set(name, left - 1);
        if (left !== 0) continue;
        pods = pods.filter(({ metadata }) => metadata.name !== name);
        steps.push(`${name} is gone`);
      }
      const mark = ({ metadata }: KubeObject) =>
        terminating.has(metadata.name) ? { ...metadata, deletionTimestamp: "t" } : metadata;
      return { items: pods.map((one) => ({ ...one, metadata: mark(one) })), metadata: {} };
    },
    async create(_type: unknown, { name = "" }: ObjectLocation, body: { deleteOptions?: object }) {
      if (refusals[name] && refusals[name]--) throw new KubeError(429, "TooManyRequests", "budget");
      if (body.deleteOptions) return assert.deepEqual(body.deleteOptions, { dryRun: ["All"] });
      steps.push(`evict ${name}`);
      terminating.set(name, rounds);
    },
  } as unknown as Parameters<typeof drain>[0];
  const run = (options: Partial<DrainOptions> = {}) =>
    drain(kube, "n", {
      evicts: true,
      toleranceMs: 60_000,
      log() {},
      signal: AbortSignal.timeout(60_000),
      ...options,
    });
  return { steps, run };
}

Deno.test("drain() repeats a refused eviction, and evicts the other pods meanwhile", async () => {
  const pods = [pod("a", "ReplicaSet"), pod("b", "ReplicaSet"), pod("d", "DaemonSet")];
  const { steps, run } = fakeNode(pods, { a: 2 });
  await run();
  assert.deepEqual(steps, ["evict b", "b is gone", "evict a", "a is gone"]);
});

Deno.test("drain() evicts a pod with a higher priority when the others are gone", async () => {
  const storage = withSpec(pod("storage", "StatefulSet"), { priority: 1 });
  const { steps, run } = fakeNode([storage, pod("web", "ReplicaSet")], {}, 3);
  await run({
    toleranceMs: 0,
    onAllowed: () => steps.includes("allowed") || steps.push("allowed"),
  });
  assert.deepEqual(steps, [
    "evict web",
    "allowed",
    "web is gone",
    "evict storage",
    "storage is gone",
  ]);
});

for (const owner of ["StatefulSet", undefined]) {
  Deno.test(`drain() fails if a budget protects a pod of ${owner ?? "no controller"}`, async () => {
    const { steps, run } = fakeNode([pod("a", owner)], { a: Infinity });
    const onAllowed = () => assert.fail("allowed");
    const refusal = new DrainError("cannot evict pod apps/a: budget");
    await assert.rejects(run({ toleranceMs: 20, onAllowed }), refusal);
    await assert.rejects(run({ decisionMs: 20, onAllowed }), refusal);
    assert.deepEqual(steps, []);
  });
}

Deno.test("drain() ignores a budget that protects a pod of a DaemonSet", async () => {
  const pods = [pod("agent", "DaemonSet"), pod("web", "ReplicaSet")];
  const { steps, run } = fakeNode(pods, { agent: Infinity });
  await run({ toleranceMs: 20 });
  assert.deepEqual(steps, ["evict web", "web is gone"]);
});

Deno.test("drain() only checks the budgets if the kubelet does not run", async () => {
  const { steps, run } = fakeNode([pod("a", "ReplicaSet")], { a: 1 });
  await assert.rejects(run({ evicts: false, toleranceMs: 0 }), DrainError);
  await run({ evicts: false });
  assert.deepEqual(steps, []);
});

Deno.test("drain() ends although each evicted pod comes back on the same node", async () => {
  let evictions = 0;
  const kube = {
    list: async () => ({ items: [pod(`pinned-${evictions}`, "ReplicaSet")], metadata: {} }),
    async create(_type: unknown, _place: unknown, body: { deleteOptions?: object }) {
      if (!body.deleteOptions && ++evictions > 10) throw new KubeError(500, "", "enough");
    },
  } as unknown as Parameters<typeof drain>[0];
  await drain(kube, "n", { evicts: true, toleranceMs: 0, log() {}, signal: NEVER });
  assert.equal(evictions, 1);
});

Deno.test("drain() does not wait for a pod that should have ended long before it", async () => {
  const deletionTimestamp = new Date(Date.now() - 10 * 60_000).toISOString();
  const stuck = pod("stuck", "ReplicaSet", { deletionTimestamp, deletionGracePeriodSeconds: 30 });
  const lines: string[] = [];
  await fakeNode([stuck]).run({
    log: (line) => lines.push(line),
    signal: AbortSignal.timeout(5_000),
  });
  assert.deepEqual(lines, ["not waiting for pod apps/stuck, which should have terminated by now"]);
});

Deno.test("uncordon() only uncordons a node that cordon() has cordoned", async () => {
  let spec: Record<string, unknown> = {};
  let annotations: Record<string, string | null> = {};
  const kube = {
    find: () =>
      Promise.resolve({ kind: "Node", metadata: { name: "n", annotations }, spec } as never),
    patch(_type: unknown, _place: unknown, patch: { metadata: object; spec: object }) {
      annotations = { ...annotations, ...(patch.metadata as { annotations: object }).annotations };
      spec = { ...spec, ...patch.spec };
      return Promise.resolve({} as never);
    },
  };
  const signal = new AbortController().signal;
  await cordon(kube, "n", signal);
  assert.equal(spec["unschedulable"], true);
  assert.equal(await uncordon(kube, "n", signal), true);
  assert.equal(spec["unschedulable"], null);
  assert.equal(await uncordon(kube, "n", signal), false);
  spec = { unschedulable: true };
  await cordon(kube, "n", signal);
  assert.equal(await uncordon(kube, "n", signal), false);
  assert.equal(spec["unschedulable"], true);
});
