/**
 * Follows the snapshot route in docs/move.md, with a snapshot that real Talos wrote. Each test
 * continues the previous one. It needs TALOS_ROOTFS; see tests/README.md.
 */
// @size long
import assert from "node:assert/strict";
import { installClient } from "../api/talos_client.ts";
import { lacksTalos } from "../support/talos_node.ts";
import { MixedCluster, WAIT_MS } from "./_mixed.ts";
import { Shop } from "./_shop.ts";
import { containerTest, eventually } from "./containers.ts";

const NEEDS = {
  size: "long",
  unless: lacksTalos() ?? await installClient(),
  startsMachine: true,
} as const;
const CONTROL_PLANE = "10.0.2.15";
const WORKER = "10.0.2.16";

let mixed: MixedCluster;
let shop: Shop;

Deno.test.afterAll(() => mixed?.[Symbol.asyncDispose]());

containerTest("check-snapshot accepts the snapshot of a Talos cluster", async () => {
  mixed = await MixedCluster.create(1, 1);
  await mixed.install(CONTROL_PLANE, "talos");
  await mixed.bootstrap(CONTROL_PLANE);
  const check = () => mixed.talosctl(`check-move saved.yaml -n ${CONTROL_PLANE}`);
  await eventually(() => mixed.kubectl("wait --for=condition=Ready node --all"), WAIT_MS);
  assert.match(await check(), /is its only control plane node.*"Move a single-node cluster"/);
  await mixed.join(WORKER, "talos");
  shop = new Shop(mixed.cluster);
  await shop.open();
  await mixed.kubectl("create secret generic before --from-literal=answer=written-by-talos");
  await mixed.talos(`etcd snapshot talos.db -n ${CONTROL_PLANE}`);
  await mixed.talosctl("etcd check-snapshot talos.db");
}, NEEDS);

containerTest("pods and DNS work after our nodes restore that snapshot", async () => {
  await mixed.switchOff(WORKER);
  await mixed.switchOff(CONTROL_PLANE);
  await mixed.install(CONTROL_PLANE, "ours");
  await mixed.talosctl(`apply-config --insecure -n ${CONTROL_PLANE} -f saved.yaml`);
  await eventually(() => mixed.talosctl(`service etcd -n ${CONTROL_PLANE}`), WAIT_MS);
  await mixed.talosctl(`bootstrap -n ${CONTROL_PLANE} --recover-from talos.db`);
  await eventually(() => mixed.kubectl(`delete node ${mixed.cluster.node(WORKER).name}`), WAIT_MS);
  await mixed.join(WORKER, "ours");
  assert.equal(
    atob(await mixed.kubectl("get secret before -o jsonpath={.data.answer}")),
    "written-by-talos",
  );
  await eventually(() => shop.works(), WAIT_MS);
  await mixed.checkHealth();
}, NEEDS);

containerTest("pods and DNS still work after the takeover", async () => {
  assert.match(await mixed.talosctl("takeover"), /^Done: /m);
  await eventually(() => shop.works(), WAIT_MS);
  await mixed.checkHealth();
}, NEEDS);
