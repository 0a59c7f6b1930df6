/**
 * Tests `upgrade-k8s` on one node. Each test continues with the cluster of the previous one.
 *
 * The long tests start with the previous minor version. The others compile only one version, and
 * start with its images under the tag of an earlier patch release.
 */
import assert from "node:assert/strict";
import { IMAGES, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { CONTROL_PLANE, KUBELET, PROXY } from "../../cmd/talosctl/commands/images.ts";
import { OLDER_KUBERNETES } from "../../mkimage/components/catalog.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const isLong = Deno.env.get("TEST_SIZE") === "long";
const NEW = KUBERNETES_VERSION;
const OLD = isLong ? OLDER_KUBERNETES : NEW.replace(/\d+$/, "0");
const NODE = "test-master-1";
const COMPONENTS = [...CONTROL_PLANE, PROXY, KUBELET];
const ALWAYS = { size: "every" } as const;
const POD = {
  apiVersion: "v1",
  kind: "Pod",
  metadata: { name: "idle", namespace: "default" },
  spec: { containers: [{ name: "pause", image: IMAGES.pause }] },
};

let cluster: ContainerCluster;
let marker: unknown;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

/** Returns the versions in the image names of these pods, separated by spaces. */
async function podVersions(components: readonly { name: string }[]): Promise<string> {
  const { items } = await cluster.kubectl.get("-n", "kube-system", "pods");
  return components.flatMap(({ name }) =>
    // deno-lint-ignore no-explicit-any
    items.flatMap(({ metadata, spec }: any) =>
      metadata.labels?.["k8s-app"] === name ? [spec.containers[0].image.split(":v").at(-1)] : []
    )
  ).join(" ");
}

/** Waits until the pod runs. Returns the ID of its container. */
async function containerId(): Promise<string> {
  const { kubectl } = cluster;
  await eventually(() => kubectl.print(["wait", "pod/idle", "--for=condition=Ready"]));
  return (await kubectl.get("pod", "idle")).status.containerStatuses[0].containerID;
}

async function assertKubelet(version: string): Promise<void> {
  const image = await cluster.talosctl(NODE, "read", "/var/lib/kubelet/last-image");
  assert.equal(image.trim().split(":v").at(-1), version);
  const { status } = await cluster.kubectl.get("node", NODE);
  assert.equal(status.nodeInfo.kubeletVersion, `v${isLong ? version : NEW}`);
}

function upgrade(): Promise<string> {
  return cluster.talosctl(NODE, "upgrade-k8s", "--from", OLD, "--to", NEW);
}

containerTest(`a cluster starts with Kubernetes ${OLD}`, async () => {
  const flags = ["--kubernetes-version", OLD];
  const alias = (name: string) => name.replace(`:v${NEW}`, `:v${OLD}`);
  cluster = await ContainerCluster.create({
    flags,
    ...isLong ? { images: [`:v${OLD}`] } : { alias },
  });
  await cluster.writeMarker("before the upgrade");
  marker = await cluster.readMarker();
  await eventually(() => cluster.kubectl.apply(POD));
  assert.equal(await podVersions(COMPONENTS), Array(4).fill(OLD).join(" "));
  await assertKubelet(OLD);
}, { ...ALWAYS, startsMachine: true });

containerTest("upgrade-k8s replaces one component after the other, and no other pod", async () => {
  const container = await containerId();
  const seen = new Set([await podVersions(CONTROL_PLANE)]);
  let isDone = false;
  const watching = (async () => {
    while (!isDone) {
      // The API server does not respond while it is replaced.
      seen.add(await podVersions(CONTROL_PLANE).catch(() => ""));
      await new Promise((resolve) => setTimeout(resolve, 2_000));
    }
  })();
  const output = await upgrade().finally(() => isDone = true);
  await watching;
  const order = [...output.matchAll(/^updating (?:daemonset )?"?([\w-]+)"? to version/gm)];
  assert.deepEqual(order.map(([, name]) => name), COMPONENTS.map(({ name }) => name));
  const steps = [0, 1, 2, 3].map((done) => [0, 1, 2].map((i) => i < done ? NEW : OLD).join(" "));
  const complete = [...seen].filter((versions) => /^\S+ \S+ \S+$/.test(versions));
  assert.deepEqual(complete, steps.filter((step) => seen.has(step)));
  assert.equal(await podVersions(COMPONENTS), Array(4).fill(NEW).join(" "));
  await assertKubelet(NEW);
  assert.equal(await containerId(), container);
}, ALWAYS);

containerTest("the cluster keeps its data, and another upgrade changes nothing", async () => {
  await cluster.talosctl(NODE, "health");
  assert.deepEqual(await cluster.readMarker(), marker);
  const output = await upgrade();
  assert.equal(output.match(/ already$/gm)?.length, 5, output);
  assert.doesNotMatch(output, /patched/);
}, ALWAYS);
