/**
 * Tests upgrades by the Talos Controller Manager in a cluster with a control plane and a worker: it stops at
 * a release that does not boot, and upgrades both nodes to the next one. Upgrades of three control planes and
 * manual upgrades are tested in rolling_upgrade_test.ts. Each test continues with the cluster of the previous
 * one.
 */
import assert from "node:assert/strict";
import { VERSION } from "$lib/version/mod.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { Fleet } from "../support/fleet.ts";
import { clusterTest } from "../support/kubernetes.ts";

const unless = await diskSkipReason();

let directory: string;
let fleet: Fleet;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "pool-upgrade-" });
});

Deno.test.afterAll(async () => {
  await fleet?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

clusterTest("a cluster of a control plane and a worker runs the controller manager", async () => {
  fleet = await Fleet.start(directory, { masters: 1, workers: 1 });
  assert.deepEqual(await fleet.releases(), Array(2).fill(`${VERSION} A permanent`));
}, { startsMachine: true, unless });

clusterTest(
  "a release that does not boot stops the upgrade at the first node",
  () => fleet.upgradeToBrokenRelease(),
  { unless },
);

clusterTest(
  "both nodes are upgraded to the next release, one after the other, and keep their data",
  () => fleet.upgradeToNextRelease(),
  { unless },
);
