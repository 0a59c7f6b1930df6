/**
 * `check-move` finds what would strand a Talos cluster, and its advice moves the cluster. Here, the
 * user's files are old, etcd is 3.7, and the endpoint is the only control plane node. Each test
 * continues the previous one. It needs TALOS_ROOTFS; see tests/README.md.
 */
// @size long
import assert from "node:assert/strict";
import { applyPatch, IMPLICIT_KUBERNETES, NEWER_ETCD_IMAGE } from "$lib/config/mod.ts";
import { installClient } from "../api/talos_client.ts";
import { assertDocumented } from "../support/doc_examples.ts";
import { say } from "../support/served_images.ts";
import { lacksTalos } from "../support/talos_node.ts";
import { MixedCluster, WAIT_MS } from "./_mixed.ts";
import { Shop } from "./_shop.ts";
import { PUBLIC_SERVICE, Traffic } from "./_traffic.ts";
import { containerTest, eventually } from "./containers.ts";

const NEEDS = {
  size: "long",
  unless: lacksTalos() ?? await installClient(),
  startsMachine: true,
} as const;
const CP1 = "10.0.2.15";
const CP2 = "10.0.2.16";
const WORKER = "10.0.2.17";

let mixed: MixedCluster;
let shop: Shop;
let traffic: Traffic;

Deno.test.afterAll(async () => {
  await traffic?.[Symbol.asyncDispose]();
  await mixed?.[Symbol.asyncDispose]();
});

async function edit(from: string, to: string, change: (text: string) => string): Promise<void> {
  await Deno.writeTextFile(mixed.path(to), change(await Deno.readTextFile(mixed.path(from))));
}

async function assertWorking(): Promise<void> {
  await eventually(() => shop.works(), WAIT_MS);
  await mixed.checkHealth();
  say(await traffic.check());
}

containerTest("a Talos cluster with etcd 3.7 runs an application", async () => {
  mixed = await MixedCluster.create(2, 1, { etcd37: true, endpoint: CP1 });
  await mixed.install(CP1, "talos");
  await mixed.bootstrap(CP1);
  await mixed.join(WORKER, "talos");
  assert.match(await mixed.talos(`etcd status -n ${CP1}`), / 3\.7\.\d/);
  shop = new Shop(mixed.cluster);
  await shop.open();
  await shop.apply([PUBLIC_SERVICE]);
  traffic = await Traffic.start(mixed.cluster, CP1);
}, NEEDS);

containerTest(
  "an old file is refused, and the worker moves with its live configuration",
  async () => {
    const { name } = mixed.cluster.node(WORKER);
    const patch = JSON.stringify({ machine: { nodeLabels: { patched: "later" } } });
    await mixed.talos(`patch mc -n ${WORKER} -p ${patch}`);
    await mixed.kubectl(`label node ${name} rack=r12`);
    await edit(
      "talos/worker.yaml",
      "old.yaml",
      (text) => text.replaceAll(IMPLICIT_KUBERNETES, "1.34.1"),
    );
    await mixed.assertFails(`check-move old.yaml -n ${WORKER}`, /is Kubernetes 1\.34/);

    const check = `check-move worker-1.yaml --nodes ${WORKER}`;
    const report = await mixed.talosctl(check);
    assertDocumented("check-move", `talosctl ${check}`, report.replaceAll(name, "worker-1"));
    await mixed.remove(WORKER);
    await mixed.join(WORKER, "ours", "worker-1.yaml");
    await eventually(async () => {
      assert.match(await mixed.kubectl("get nodes -l patched=later -o name"), RegExp(name));
    });
    await assertWorking();
  },
  NEEDS,
);

containerTest(
  "a file without etcd 3.7 is refused, and a second node joins with the saved one",
  async () => {
    const line = RegExp(`set "image: ${NEWER_ETCD_IMAGE}"`);
    await mixed.assertFails(`check-move talos/controlplane.yaml -n ${CP1}`, line);
    await mixed.assertFails(
      `check-move cp1.yaml -n ${CP1}`,
      /add another control plane node first/,
    );
    await mixed.join(CP2, "ours", "cp1.yaml");
    await assertWorking();
  },
  NEEDS,
);

containerTest(
  "the endpoint's node is refused until the advice is followed, and then moves",
  async () => {
    const check = `check-move cp1.yaml -n ${CP1}`;
    await mixed.talosctl(`config endpoint ${CP1}`);
    await mixed.assertFails(check, RegExp(`"talosctl .*config endpoint ${CP2}"`));
    await mixed.talosctl(`config endpoint ${CP2}`);
    await mixed.assertFails(check, /is this node.*add --allow-downtime/);
    await mixed.assertFails(`${check} --allow-downtime`, RegExp(`add ${CP2} to cluster.apiServer`));
    const value = { cluster: { apiServer: { certSANs: [CP2] } } };
    await edit(
      "cp1.yaml",
      "cp1.yaml",
      (text) => applyPatch(text, [{ op: "merge", path: "", value }]),
    );
    assert.match(await mixed.talosctl(`${check} --allow-downtime`), /can be replaced now/);

    await mixed.remove(CP1);
    await mixed.join(CP1, "ours", "cp1.yaml");
    assert.match(await mixed.talosctl("takeover"), /^Done: /m);
    await assertWorking();
  },
  NEEDS,
);
