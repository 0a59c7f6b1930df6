/**
 * Tests the Talos Controller Manager in a cluster with one node, deployed from its manifests. Its
 * upgrades are tested in pool_upgrade_test.ts.
 *
 * @module
 */
// @size long
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { CONTROLLER_MANAGER, NAMESPACE, type Pool, POOLS } from "$lib/pool/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import { deployManager, managerImage } from "../support/controller_manager.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

containerTest("the controller manager runs from its manifests and reconciles pools", async () => {
  await using directory = await tempDir();
  const image = await managerImage(directory.path);
  await using cluster = await ContainerCluster.create({ built: [image] });
  const { kubectl, user } = cluster;
  const { registry } = cluster.served!;
  await deployManager(image, { kubectl, user, served: { registry } });
  const listPods = ["-n", NAMESPACE, "get", "pods", "-o", "wide"];
  await eventually(async () => {
    const { status } = await kubectl.get("-n", NAMESPACE, "deployment", CONTROLLER_MANAGER);
    assert.equal(status.readyReplicas, 1, await kubectl.print(listPods));
  });
  say(await kubectl.print(listPods));

  /**
   * Recreates the pool with `spec` and waits until its Ready condition has this reason and message.
   */
  const assertPoolCondition = async (
    spec: Partial<Pool["spec"]>,
    reason: string,
    message: RegExp,
  ) => {
    await kubectl.print(["delete", "pool", "all", "--ignore-not-found"]);
    const pool = { apiVersion: POOLS.apiVersion, kind: "Pool", metadata: { name: "all" } };
    await kubectl.apply({ ...pool, spec: { nodeSelector: {}, ...spec } });
    await eventually(async () => {
      const { status }: Pool = await kubectl.get("pool", "all");
      const ready = status?.conditions?.find(({ type }) => type === "Ready");
      assert.equal(ready?.reason, reason, JSON.stringify(status));
      assert.match(ready?.message ?? "", message);
    });
    say(await kubectl.print(["get", "pools", "-o", "wide"]));
  };
  await assertPoolCondition(
    { version: VERSION },
    "UpToDate",
    new RegExp(`^all nodes are running ${VERSION}$`),
  );
  // The manager lists the tags over TLS. Its own repository serves as the channel, because it has
  // release tags.
  const repository = image.name.slice(0, image.name.lastIndexOf(":"));
  const mirror = `https://10.0.2.2:${registry.port}`;
  await assertPoolCondition(
    { channel: "stable", repository, registry: mirror },
    "UpToDate",
    /^all nodes are running v/,
  );
  // A container cannot be upgraded and has no UpgradeStatus resource.
  await assertPoolCondition(
    { version: "v99.0.0" },
    "Unreachable",
    new RegExp(`^${cluster.names[0]}: resource UpgradeStatuses\\S+ doesn't exist$`),
  );
  say(await kubectl.print(["-n", NAMESPACE, "logs", `deployment/${CONTROLLER_MANAGER}`]));
}, { size: "long" });
