import assert from "node:assert/strict";
import { kubernetesImages } from "$lib/config/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { changeKubernetes } from "./downgrade.ts";
import type { ClusterNode } from "./downgrade_checks.ts";
import { downgradedConfig, nodeUpgrade } from "./images.ts";
import { Cluster, OPTIONS } from "./testing.ts";
import type { ImageStep, UpgradeDeps } from "./upgrade_steps.ts";

const NEW = parseKubernetesRelease("1.37.3");
const DOWN = { ...OPTIONS, from: NEW, to: parseKubernetesRelease("1.36.8"), downgrade: true };
const NODES: readonly ClusterNode[] = [1, 2, 3, 4].map((number) => (
  { address: `10.0.0.${number}`, isControlPlane: number < 3, kubeletVersion: "v1.37.3" }
));

/** A cluster with 1.37.3 that records its steps. */
class NewCluster extends Cluster {
  readonly steps: ImageStep[] = [];
  /** The image of kube-proxy at the start of each step. */
  readonly proxies: string[] = [];
  override proxyImage = kubernetesImages("1.37.3").proxy;

  constructor() {
    super();
    for (const [node, text] of this.configs) this.configs.set(node, nodeUpgrade(text, NEW).text);
  }

  step: NonNullable<UpgradeDeps["step"]> = (change, run) => {
    this.steps.push(change);
    this.proxies.push(this.proxyImage);
    return run();
  };

  get order(): string[] {
    return this.steps.map(({ component, node }) => `${component.image} ${node.at(-1)}`);
  }
}

const ORDER = [
  ...["kubelet 3", "kubelet 4", "kubelet 1", "kubelet 2", "proxy 1", "proxy 2"],
  ...["scheduler 1", "scheduler 2", "controllerManager 1", "controllerManager 2"],
  ...["apiServer 1", "apiServer 2"],
];

Deno.test("changeKubernetes() lowers the kubelets first, and the API servers last", async () => {
  const cluster = new NewCluster();
  const before = cluster.configs.get("10.0.0.1")!;
  await changeKubernetes(cluster, NODES, DOWN);
  assert.deepEqual(cluster.order, ORDER);
  assert.match(cluster.proxies[ORDER.indexOf("scheduler 1")]!, /:v1\.36\.8$/);
  assert.equal(cluster.configs.get("10.0.0.1"), downgradedConfig(before, DOWN.to));
  assert.doesNotMatch([...cluster.configs.values()].join(), /1\.37/);
});

Deno.test("changeKubernetes() lowers nothing without --downgrade", async () => {
  const cluster = new NewCluster();
  await assert.rejects(
    changeKubernetes(cluster, NODES, { ...DOWN, downgrade: false, force: true }),
    /the cluster runs 1\.37\.3; pass a newer version to --to, or add --downgrade/,
  );
  assert.deepEqual(cluster.order, []);
});

Deno.test("the undo of a step waits for the kubelet, and puts back the image of kube-proxy", async () => {
  const cluster = new NewCluster();
  await changeKubernetes(cluster, NODES, DOWN);
  await cluster.steps[ORDER.indexOf("proxy 1")]!.untilUndone();
  assert.match(cluster.proxyImage, /:v1\.37\.3$/);
  const images = ["kubelet:v1.36.8", undefined, "kubelet:v1.37.3@sha256:00"];
  cluster.kubeletImage = () => Promise.resolve(images.shift());
  await cluster.steps[0]!.untilUndone();
  assert.deepEqual(images, []);
});

Deno.test("changeKubernetes() goes down while Kubernetes does not answer", async () => {
  const cluster = new NewCluster();
  const silent = () => Promise.reject(new Error("connection refused"));
  Object.assign(cluster, { nodes: silent, pods: silent, proxy: silent, objectsOfNewKinds: silent });
  const unlisted = NODES.map((node) => ({ ...node, kubeletVersion: undefined }));
  await changeKubernetes(cluster, unlisted, { ...DOWN, timeoutMs: 20 });
  assert.deepEqual(cluster.order, ORDER);
  assert.match(cluster.lines.join("\n"), /warning: Kubernetes is not responding/);
});

Deno.test("changeKubernetes() takes back only what an interrupted upgrade has raised", async () => {
  const cluster = new NewCluster();
  for (const [node, text] of cluster.configs) {
    cluster.configs.set(node, downgradedConfig(text, DOWN.to));
  }
  cluster.configure("10.0.0.1", "cluster", { apiServer: { image: "kube-apiserver:v1.37.3" } });
  await changeKubernetes(cluster, NODES, DOWN);
  assert.deepEqual(cluster.order, ["apiServer 1"]);
});

const REFUSALS: readonly [what: string, prepare: (cluster: Cluster) => void, error: RegExp][] = [
  ["there are objects of a new kind", (cluster) => {
    cluster.objectsOfNewKinds = () => Promise.resolve(["DeviceTaintRule"]);
  }, /--force\n\t\* Kubernetes 1\.36 would ignore DeviceTaintRule/],
  ["a worker with the newer kubelet is down", (cluster) => {
    cluster.down = "10.0.0.4";
  }, /--force\n\t\* 10\.0\.0\.4 is down, so its kubelet may end up newer/],
  ["a control plane is down", (cluster) => {
    cluster.down = "10.0.0.2";
  }, /Cannot downgrade Kubernetes: no route to host/],
  ["a control plane knows that the cluster has run a higher version", (cluster) => {
    cluster.refusal = () => Promise.resolve("too old");
  }, /Cannot downgrade Kubernetes: 10\.0\.0\.1: too old/],
  ["the running version is newer than this talosctl", (cluster) => {
    cluster.configure("10.0.0.1", "cluster", { apiServer: { image: "kube-apiserver:v1.99.0" } });
  }, /this version of talosctl supports Kubernetes .*, but not 1\.99/],
];

for (const [what, prepare, error] of REFUSALS) {
  Deno.test(`changeKubernetes() lowers nothing if ${what}`, async () => {
    const cluster = new NewCluster();
    prepare(cluster);
    await assert.rejects(changeKubernetes(cluster, NODES, DOWN), error);
    assert.deepEqual(cluster.applied, []);
  });
}

Deno.test("changeKubernetes() does not go back by two minor versions, even with force", async () => {
  const options = { ...DOWN, to: parseKubernetesRelease("1.35.4"), force: true };
  await assert.rejects(changeKubernetes(new NewCluster(), NODES, options), /as far as 1\.36/);
});

Deno.test("changeKubernetes() with force lowers the other nodes, and names a worker that is down", async () => {
  const cluster = new NewCluster();
  cluster.down = "10.0.0.4";
  await assert.rejects(
    changeKubernetes(cluster, NODES, { ...DOWN, force: true }),
    /10\.0\.0\.4: Cannot downgrade the kubelet/,
  );
  assert.deepEqual(cluster.order, ORDER.filter((step) => step !== "kubelet 4"));
});
