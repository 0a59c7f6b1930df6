/**
 * Follows docs/move.md with real Talos nodes: try one worker, replace the nodes one at a time, and
 * go back. Each test continues the previous one. It needs TALOS_ROOTFS; see tests/README.md.
 */
// @size long
import assert from "node:assert/strict";
import { installClient } from "../api/talos_client.ts";
import { say } from "../support/served_images.ts";
import { lacksTalos } from "../support/talos_node.ts";
import { MixedCluster, OTHER_COREDNS, WAIT_MS } from "./_mixed.ts";
import { CALLS_WEB, Shop, shopObject, workload } from "./_shop.ts";
import { PUBLIC_SERVICE, Traffic } from "./_traffic.ts";
import { containerTest, eventually } from "./containers.ts";

const NEEDS = {
  size: "long",
  unless: lacksTalos() ?? await installClient(),
  startsMachine: true,
} as const;
const CP1 = "10.0.2.15";
const CP2 = "10.0.2.16";
const CP3 = "10.0.2.17";
const WORKER1 = "10.0.2.18";
const WORKER2 = "10.0.2.19";
const APPROVE_ANY_NAME = "system-bootstrap-approve-node-client-csr";
const NEW_SETTINGS = JSON.stringify({
  cluster: { coreDNS: { image: OTHER_COREDNS }, proxy: { extraArgs: { v: "1" } } },
});

const selector = { app: "web" };
const APPLICATION = [
  PUBLIC_SERVICE,
  shopObject("policy/v1", "PodDisruptionBudget", "web", {
    spec: { minAvailable: 1, selector: { matchLabels: selector } },
  }),
  // It is ready only if every worker can resolve and call the Service.
  workload("everywhere", { kind: "DaemonSet", probe: CALLS_WEB }),
];

let mixed: MixedCluster;
let shop: Shop;
let traffic: Traffic;
let talosAddOns: string;

Deno.test.afterAll(async () => {
  await traffic?.[Symbol.asyncDispose]();
  await mixed?.[Symbol.asyncDispose]();
});

/** Declares a stage, after which the cluster has to be healthy and no write may be lost. */
function stage(name: string, change: () => Promise<void>): void {
  containerTest(name, async () => {
    await change();
    await shop.untilReady(APPLICATION, WAIT_MS);
    await mixed.checkHealth();
    say(`${name}: ${await traffic.check()}`);
  }, NEEDS);
}

/** Returns a string that changes when one of Talos' add-ons, roles or bindings does. */
async function addOns(): Promise<string> {
  const template = "{range.items[*]}{.metadata.uid}{.metadata.generation}{.data}{.rules}{end}";
  const names = "daemonset/kube-flannel daemonset/kube-proxy deployment/coredns " +
    "configmap/coredns configmap/kube-flannel-cfg clusterrole/flannel clusterrole/system:coredns " +
    `clusterrolebinding/${APPROVE_ANY_NAME}`;
  return await mixed.kubectl(`get -n kube-system ${names} -o jsonpath=${template}`);
}

function nameOf(address: string): string {
  return mixed.cluster.node(address).name;
}

stage("a Talos control plane and a Talos worker run an application", async () => {
  mixed = await MixedCluster.create(3, 2);
  await mixed.install(CP1, "talos");
  await mixed.bootstrap(CP1);
  await mixed.join(WORKER1, "talos");
  shop = new Shop(mixed.cluster);
  await shop.open();
  await shop.apply(APPLICATION);
  await shop.untilReady(APPLICATION, WAIT_MS);
  talosAddOns = await addOns();
  traffic = await Traffic.start(mixed.cluster);
});

stage("our worker joins with Talos' worker.yaml, and rolls back a bad change", async () => {
  await mixed.join(WORKER2, "ours");
  await shop.untilReady(APPLICATION, WAIT_MS);
  assert.match(await mixed.talos(`version -e ${CP1} -n ${WORKER2}`), /Server:/);
  await mixed.kubectl(`get --raw /api/v1/nodes/${nameOf(WORKER2)}/proxy/healthz`);
  assert.match(await mixed.talosctl("status"), /test-worker-1 .*Talos v1\.12\./);
  const patch = JSON.stringify({ machine: { kubelet: { clusterDNS: ["10.96.0.99"] } } });
  await mixed.assertFails(`patch mc -n ${WORKER2} -p ${patch}`, /rolled back/);
});

stage("our control planes join with Talos' controlplane.yaml, and leave its add-ons", async () => {
  await mixed.join(CP2, "ours");
  await mixed.join(CP3, "ours");
  for (const node of [CP1, WORKER1, WORKER2]) await mixed.talos(`version -e ${CP2} -n ${node}`);
  await mixed.assertFails(`patch mc -n ${CP2} -p ${NEW_SETTINGS}`, /test-master-1 runs Talos/);
  await mixed.assertFails("takeover", /test-master-1 runs Talos/);
  await mixed.assertFails(`rotate-ca -n ${CP2} --dry-run=false`, /runs Talos/);
  await mixed.assertFails(`reboot -n ${WORKER1}`, /use Talos' own talosctl/);
  assert.equal(await addOns(), talosAddOns);
});

stage("the Talos control plane leaves, and its approval of any kubelet name with it", async () => {
  assert.match(await mixed.talosctl(`check-move cp1.yaml -n ${CP1}`), /can be replaced now/);
  await mixed.remove(CP1);
  await eventually(async () => {
    assert.doesNotMatch(await mixed.kubectl("get clusterrolebindings"), RegExp(APPROVE_ANY_NAME));
  }, WAIT_MS);
});

stage("sync takes over the add-ons, and then their settings take effect", async () => {
  const list = (...nodes: string[]) => nodes.map((node) => `${nameOf(node)}=${node}`).join();
  await mixed.talosctl(
    "gen cluster --import talos/controlplane.yaml talos/worker.yaml " +
      `--control-planes ${list(CP2, CP3)} --workers ${list(WORKER1, WORKER2)}`,
  );
  const plan = await mixed.tryTalosctl("plan --folder demo");
  assert.match(plan.stdout, /add-ons: take over kube-flannel, kube-proxy, coredns/);
  assert.match(plan.stdout, /coredns: changes the image from \S+:v1\.13\.2 to /);
  await mixed.talosctl("sync --folder demo --yes");
  await mixed.cluster.user.file("demo/control-plane/90-add-ons.yaml", NEW_SETTINGS);
  await mixed.talosctl("sync --folder demo --yes");
  const pods = (app: string) => mixed.kubectl(`get pods -n kube-system -l k8s-app=${app} -o yaml`);
  assert.ok((await pods("kube-dns")).includes(OTHER_COREDNS));
  assert.equal((await pods("kube-proxy")).match(/--v=1\b/g)?.length, mixed.systems.size);
  const healthz = ["curl", "--noproxy", "*", "--fail", `http://${WORKER1}:10256/healthz`];
  await eventually(async () => assert.equal((await mixed.cluster.inNetwork(healthz)).code, 0));
});

stage("the Talos worker leaves", () => mixed.remove(WORKER1));

stage("a Talos worker and a Talos control plane join again", async () => {
  await mixed.join(WORKER1, "talos");
  await mixed.join(CP1, "talos");
});

stage("our nodes leave", async () => {
  for (const node of [WORKER2, CP3, CP2]) await mixed.remove(node);
});
