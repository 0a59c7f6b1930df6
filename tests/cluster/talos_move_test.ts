/**
 * Follows docs/move.md with real Talos nodes: try one worker, replace the nodes one at a time, and
 * go back. Each test continues the previous one. It needs TALOS_ROOTFS; see CONTRIBUTING.md.
 */
// @size long
import assert from "node:assert/strict";
import { installClient } from "../api/talos_client.ts";
import { say } from "../support/served_images.ts";
import { lacksTalos } from "../support/talos_node.ts";
import { MixedCluster, OTHER_COREDNS, WAIT_MS } from "./_mixed.ts";
import { CALLS_WEB, Shop, shopObject, workload } from "./_shop.ts";
import { NODE_PORT, Traffic } from "./_traffic.ts";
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

const selector = { app: "web" };
const APPLICATION = [
  shopObject("v1", "Service", "public", {
    spec: { type: "NodePort", selector, ports: [{ port: 8080, nodePort: NODE_PORT }] },
  }),
  shopObject("policy/v1", "PodDisruptionBudget", "web", {
    spec: { minAvailable: 1, selector: { matchLabels: selector } },
  }),
  // It is ready only if every worker can resolve and call the Service.
  workload("everywhere", { kind: "DaemonSet", probe: CALLS_WEB }),
];

let mixed: MixedCluster;
let shop: Shop;
let traffic: Traffic;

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

/** Returns everything that Talos' add-ons and role bindings consist of, without their status. */
async function addOns(): Promise<string> {
  const template = "{range.items[*]}{.metadata.uid}{.metadata.generation}{.data}{.rules}{end}";
  const names = "daemonset/kube-flannel daemonset/kube-proxy deployment/coredns " +
    "configmap/coredns configmap/kube-flannel-cfg clusterrole/flannel clusterrole/system:coredns " +
    `clusterrolebinding/${APPROVE_ANY_NAME}`;
  return await mixed.kubectl(`get -n kube-system ${names} -o jsonpath=${template}`);
}

const APPROVE_ANY_NAME = "system-bootstrap-approve-node-client-csr";
let talosAddOns: string;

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

stage("our worker joins with Talos' worker.yaml", async () => {
  await mixed.join(WORKER2, "ours");
  assert.match(await mixed.talos(`version -e ${CP1} -n ${WORKER2}`), /Server:/);
  await mixed.talosctl(
    `patch mc -n ${WORKER2} -p {"machine":{"sysctls":{"net.core.somaxconn":"8192"}}}`,
  );
});

stage("our control planes join with Talos' controlplane.yaml, and leave its add-ons", async () => {
  await mixed.join(CP2, "ours");
  await mixed.join(CP3, "ours");
  for (const node of [CP1, WORKER1, WORKER2]) await mixed.talos(`version -e ${CP2} -n ${node}`);
  assert.equal(await addOns(), talosAddOns);
});

stage("the Talos control plane leaves, and its approval of any kubelet name with it", async () => {
  await mixed.remove(CP1);
  await eventually(async () => {
    assert.doesNotMatch(await mixed.kubectl("get clusterrolebindings"), RegExp(APPROVE_ANY_NAME));
  }, WAIT_MS);
});

stage("the takeover lets a new CoreDNS image and a kube-proxy flag take effect", async () => {
  await mixed.talosctl("takeover");
  const cluster = { coreDNS: { image: OTHER_COREDNS }, proxy: { extraArgs: { v: "1" } } };
  await mixed.talosctl(`patch mc -n ${CP2},${CP3} -p ${JSON.stringify({ cluster })}`);
  const pods = (app: string) => mixed.kubectl(`get pods -n kube-system -l k8s-app=${app} -o yaml`);
  assert.ok((await pods("kube-dns")).includes(OTHER_COREDNS));
  assert.equal((await pods("kube-proxy")).match(/--v=1\b/g)?.length, mixed.systems.size);
});

stage("the Talos worker leaves", () => mixed.remove(WORKER1));

stage("a Talos worker and a Talos control plane join again", async () => {
  await mixed.join(WORKER1, "talos");
  await mixed.join(CP1, "talos");
});

stage("our nodes leave", async () => {
  for (const node of [WORKER2, CP3, CP2]) await mixed.remove(node);
});
