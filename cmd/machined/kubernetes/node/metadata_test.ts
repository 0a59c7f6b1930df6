// @isolated It runs a real API server, which would hold up a group.
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import type { MachineConfig, MachineSection } from "$lib/config/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { issueClientLeaf, NO_SANS } from "$lib/pki/mod.ts";
import { problemId, problemRemedy } from "$lib/problems/mod.ts";
import { ACTIVE_CONFIG, Service } from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { testConfig } from "../../testing.ts";
import { RealControlPlane } from "../testing.ts";
import { nodeMetadataController, updateNode, wantedMetadata } from "./metadata.ts";
import { taintRequestController } from "./taint_requests.ts";

const { config: BASE } = await testConfig();
const SIGNAL = new AbortController().signal;
const MASTER = "node-role.kubernetes.io/master";
const FAST_CLOCK = {
  ...systemClock,
  sleep: (ms: number, signal?: AbortSignal) => systemClock.sleep(ms / 100, signal),
};
const VALUES = {
  nodeLabels: { rack: "4" },
  nodeAnnotations: { note: "a b" },
  nodeTaints: { slow: "disk:PreferNoSchedule" },
};

function configOf(machine: Partial<MachineSection>, isSchedulable = false): MachineConfig {
  const cluster = { ...BASE.cluster, allowSchedulingOnControlPlanes: isSchedulable };
  return { ...BASE, machine: { ...BASE.machine, ...machine }, cluster };
}

function register(kube: KubeClient, name: string, labels = {}): Promise<unknown> {
  return kube.create(TYPES.nodes, {}, {
    apiVersion: "v1",
    kind: "Node",
    metadata: { name, labels },
  });
}

/** Returns the labels, annotations and taints of a Node as `key=value`, without internal ones. */
async function valuesOf(kube: KubeClient, name: string): Promise<string[]> {
  const { metadata, spec } = (await kube.find<KubeObject>(TYPES.nodes, { name }))!;
  const { taints = [] } = spec as { taints?: Record<string, string>[] };
  return [
    ...Object.entries({ ...metadata.labels, ...metadata.annotations }).map((one) => one.join("=")),
    ...taints.map(({ key, value = "", effect }) => `${key}=${value}:${effect}`),
  ].filter((text) => !/^talos\.dev|not-ready/.test(text)).toSorted();
}

async function untilValues(kube: KubeClient, name: string, test: (values: string[]) => boolean) {
  const limit = AbortSignal.timeout(30_000);
  while (!test(await valuesOf(kube, name))) {
    limit.throwIfAborted();
    await systemClock.sleep(50);
  }
}

testsWith("etcd", "kube-apiserver")("the Node follows the configuration", async (test) => {
  await using plane = await RealControlPlane.start();
  using admin = plane.client();
  const update = (kube: KubeClient, node: string, config: MachineConfig) =>
    updateNode({ kube, node }, wantedMetadata(config, []), SIGNAL);

  await test.step("a control plane removes only what it has set", async () => {
    const role = "node-role.kubernetes.io/control-plane";
    await register(admin, "a", { foreign: "1", [role]: "true" });
    assert.deepEqual(await update(admin, "a", configOf(VALUES)), []);
    const lasting = ["foreign=1", `${role}=true`, `${MASTER}=`];
    const set = ["note=a b", "rack=4", "slow=disk:PreferNoSchedule"];
    const all = [...lasting, `${role}=:NoSchedule`, ...set].toSorted();
    assert.deepEqual(await valuesOf(admin, "a"), all);
    await update(admin, "a", configOf({}, true));
    assert.deepEqual(await valuesOf(admin, "a"), lasting);
  });

  await test.step("a worker sets what it may, and gets its taints from a control plane", async () => {
    const subject = { commonName: "system:node:b", organization: ["system:nodes"] };
    const leaf = { subject, sans: NO_SANS, now: new Date(), lifetimeMs: 3_600_000 };
    const client = await issueClientLeaf({ ...leaf, ca: plane.sources.root.ca });
    using kubelet = new KubeClient({ ...plane.api, client });
    await register(kubelet, "b");
    const nodeLabels = { ...VALUES.nodeLabels, "node-role.kubernetes.io/worker": "" };
    const problems = await update(kubelet, "b", configOf({ ...VALUES, nodeLabels, type: "join" }));
    assert.deepEqual(problems.map(problemId), [
      "node.changeRefused/node-role.kubernetes.io/worker",
      "node.changeRefused/slow",
    ]);
    assert.deepEqual(problems.map((problem) => /"(.*)"/.exec(problemRemedy(problem))![1]), [
      "kubectl label node b --overwrite node-role.kubernetes.io/worker=",
      "kubectl taint node b --overwrite slow=disk:PreferNoSchedule",
    ]);
    assert.deepEqual(await valuesOf(admin, "b"), ["note=a b", "rack=4"]);
    let attempts = 0;
    const connect = () =>
      attempts++ === 0
        ? Promise.reject(new Error("the API server is starting"))
        : Promise.resolve({ kube: admin, node: "a", [Symbol.dispose]() {} });
    await using world = new ControllerHarness(taintRequestController(connect, FAST_CLOCK));
    await world.put(MachineConfigResource, ACTIVE_CONFIG, { text: "", config: configOf({}) });
    await world.put(Service, "kubelet", { running: true, healthy: true });
    await untilValues(admin, "b", (values) => values.includes("slow=disk:PreferNoSchedule"));
    await update(kubelet, "b", configOf({ type: "join" }));
    await untilValues(admin, "b", (values) => values.length === 0);
    assert.deepEqual(await update(kubelet, "b", configOf({ type: "join" })), []);
    const node = await admin.find<KubeObject>(TYPES.nodes, { name: "b" });
    assert.deepEqual([node?.metadata.labels, node?.metadata.annotations], [undefined, undefined]);
    // The open watch must not keep the controller busy.
    await world.settled();
  });

  await test.step("the controller labels a Node that registers late or again", async () => {
    let node = "c";
    const controller = nodeMetadataController({
      ownKube: () => Promise.resolve({ kube: admin, node, [Symbol.dispose]() {} }),
      names: () => ({ node, addresses: [] }),
    });
    await using world = new ControllerHarness(controller, { clock: FAST_CLOCK });
    await world.put(MachineConfigResource, ACTIVE_CONFIG, { text: "", config: configOf(VALUES) });
    await world.put(Service, "kubelet", { running: true, healthy: true });
    await world.settled();
    for (node of ["c", "d"]) {
      await register(admin, node);
      await untilValues(admin, node, (values) => values.includes("rack=4"));
    }
  });
});
