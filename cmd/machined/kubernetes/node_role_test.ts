import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import type { KubeObject, ObjectLocation } from "$lib/kube/mod.ts";
import { eventually } from "$lib/service/testing.ts";
import { settingsWorld } from "../config/testing.ts";
import { testConfig } from "../controllers_testing.ts";
import { kubeletPlan } from "./kubelet_plan.ts";
import { controlPlanePatch, nodeRoleSetting } from "./node.ts";

const MASTER = { key: "node-role.kubernetes.io/master", effect: "NoSchedule" };
const NOT_READY = { key: "node.kubernetes.io/not-ready", effect: "NoSchedule" };
const LABELS = {
  "node-role.kubernetes.io/master": "",
  "node-role.kubernetes.io/control-plane": "",
};

function node(labels: Record<string, string>, taints: readonly unknown[] = []): KubeObject {
  return {
    apiVersion: "v1",
    kind: "Node",
    metadata: { name: "a", labels, resourceVersion: "7" },
    spec: { taints },
  };
}

Deno.test("controlPlanePatch() adds the labels and the taint to a new node", () => {
  assert.deepEqual(controlPlanePatch(node({}, [NOT_READY]), { schedulable: false }), {
    metadata: { resourceVersion: "7", labels: LABELS },
    spec: { taints: [NOT_READY, MASTER] },
  });
});

Deno.test("controlPlanePatch() removes the taint if the configuration allows workloads", () => {
  const patch = controlPlanePatch(node(LABELS, [MASTER, NOT_READY]), { schedulable: true });
  assert.deepEqual(patch?.spec.taints, [NOT_READY]);
});

Deno.test("controlPlanePatch() returns undefined if nothing has to change", () => {
  assert.equal(controlPlanePatch(node(LABELS, [MASTER]), { schedulable: false }), undefined);
  assert.equal(controlPlanePatch(node(LABELS), { schedulable: true }), undefined);
});

shortenSleeps(100);

Deno.test("nodeRoleSetting() labels a node that gets its name late, and again when DHCP renames it", async () => {
  let connections = 0;
  const asked: string[] = [];
  const patched: string[] = [];
  const labelled = Promise.withResolvers<void>();
  const kube = {
    find(_type: unknown, { name = "" }: ObjectLocation) {
      if (asked.push(name) > 3) labelled.reject(new Error(`asked for ${asked}`));
      return Promise.resolve(name === "(none)" ? undefined : node({}));
    },
    patch(_type: unknown, { name = "" }: ObjectLocation) {
      if (patched.push(name) === 2) labelled.resolve();
      return Promise.resolve({});
    },
    [Symbol.dispose]() {},
  };
  const machine = {
    etcd: { access: { kube: () => Promise.resolve((connections++, kube)) } },
    nameOf: () => patched.length > 0 ? "b" : asked.length > 0 ? "a" : "(none)",
    log() {},
  } as unknown as Parameters<typeof nodeRoleSetting>[0];
  await using world = settingsWorld(nodeRoleSetting(machine));
  world.settings.start();
  await world.apply({});
  await labelled.promise;
  await world.apply({ type: "join" });
  assert.deepEqual(patched, ["a", "b"]);
  assert.equal(connections, 1);
});

Deno.test("nodeRoleSetting() labels a Node again that was replaced by one without labels", async () => {
  const states = [node({}), node(LABELS, [MASTER]), undefined, node({})];
  const patches: unknown[] = [];
  const kube = {
    find: () => Promise.resolve(states.shift()),
    patch: async (_type: unknown, _place: unknown, patch: unknown) => void patches.push(patch),
    [Symbol.dispose]() {},
  };
  const machine = {
    etcd: { access: { kube: () => Promise.resolve(kube) } },
    log() {},
  } as unknown as Parameters<typeof nodeRoleSetting>[0];
  await using world = settingsWorld(nodeRoleSetting(machine));
  world.settings.start();
  await world.apply({});
  await eventually(() => patches.length >= 2);
  await world.apply({ type: "join" });
  assert.deepEqual(patches[1], controlPlanePatch(node({}), { schedulable: false }));
});

Deno.test("kubeletPlan() registers a control plane with its taint, unless it allows workloads", async () => {
  const { config } = await testConfig();
  const hasTaint = (allowSchedulingOnMasters: boolean) =>
    kubeletPlan({ ...config, cluster: { ...config.cluster, allowSchedulingOnMasters } }, "a").files
      .some(({ text }) => text.includes(`registerWithTaints:\n  - key: ${MASTER.key}`));
  assert.deepEqual([hasTaint(false), hasTaint(true)], [true, false]);
});
