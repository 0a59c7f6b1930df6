/**
 * Tests the Talos Controller Manager in a cluster with one node, deployed from its manifests. Its upgrades
 * are tested in pool_upgrade_test.ts and rolling_upgrade_test.ts.
 *
 * @module
 */
import assert from "node:assert/strict";
import { CONTROLLER_MANAGER, NAMESPACE, type Pool, POOLS } from "$lib/pool/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import { deployManager, managerImage } from "../support/controller_manager.ts";
import { bringUpCluster, clusterTest, NODE_NAME } from "../support/kubernetes.ts";
import { say } from "../support/served_images.ts";

/** Time for a pod to start and for a pool to reach its state. */
const SOON_MS = 10 * 60_000;

clusterTest("the controller manager runs from its manifests and reconciles pools", async () => {
  const directory = await Deno.makeTempDir({ prefix: "fleet-test-" });
  const image = await managerImage(directory);
  await using cluster = await bringUpCluster({ built: [image] });
  const { kubectl, talosctl, served: { registry } } = cluster;
  await deployManager(image, { ...cluster, user: talosctl });
  const listPods = ["-n", NAMESPACE, "get", "pods", "-o", "wide"];
  await cluster.until(async () => {
    const { status } = await kubectl.get("-n", NAMESPACE, "deployment", CONTROLLER_MANAGER);
    assert.equal(status.readyReplicas, 1, await kubectl.print(listPods));
  }, SOON_MS);
  say(await kubectl.print(listPods));

  /** Recreates the pool with `spec` and waits until its Ready condition has this reason and message. */
  const assertPoolCondition = async (
    spec: Partial<Pool["spec"]>,
    reason: string,
    message: RegExp,
  ) => {
    await kubectl.print(["delete", "pool", "all", "--ignore-not-found"]);
    const pool = { apiVersion: POOLS.apiVersion, kind: "Pool", metadata: { name: "all" } };
    await kubectl.apply({ ...pool, spec: { nodeSelector: {}, ...spec } });
    await cluster.until(async () => {
      const { status }: Pool = await kubectl.get("pool", "all");
      const ready = status?.conditions?.find(({ type }) => type === "Ready");
      assert.equal(ready?.reason, reason, JSON.stringify(status));
      assert.match(ready?.message ?? "", message);
    }, SOON_MS);
    say(await kubectl.print(["get", "pools", "-o", "wide"]));
  };
  await assertPoolCondition(
    { version: VERSION },
    "UpToDate",
    new RegExp(`^all nodes run ${VERSION}$`),
  );
  // The manager lists the tags over TLS. Its own repository serves as the channel, because it has release tags.
  const repository = image.name.slice(0, image.name.lastIndexOf(":"));
  const mirror = `https://10.0.2.2:${registry.port}`;
  await assertPoolCondition(
    { channel: "stable", repository, registry: mirror },
    "UpToDate",
    /^all nodes run v/,
  );
  // This machine runs from memory, so it cannot be upgraded and has no UpgradeStatus resource.
  await assertPoolCondition(
    { version: "v99.0.0" },
    "Unreachable",
    new RegExp(`^${NODE_NAME}: resource UpgradeStatuses\\S+ doesn't exist$`),
  );
  say(await kubectl.print(["-n", NAMESPACE, "logs", `deployment/${CONTROLLER_MANAGER}`]));
  say((await talosctl.run(["stats", "-k"])).stdout);
  await Deno.remove(directory, { recursive: true });
});
