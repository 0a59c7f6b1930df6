/** Tests that the upgrade from the previous release keeps names and encrypted volumes. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { applyPatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { startDiskNode } from "../support/disk_node.ts";
import { EVENT_MS, until } from "../support/node.ts";
import { PREVIOUS, previousImage } from "../support/previous_release.ts";
import { upgraded } from "../support/upgraded.ts";

const PLACEHOLDER = "03000200-0400-0500-0006-000700080009";
const NODE_ID = { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] };

bootTest("a node with a placeholder UUID keeps its names and its encrypted volumes", async () => {
  await using directory = await tempDir();
  const value = { state: NODE_ID, ephemeral: NODE_ID };
  await using machine = await startDiskNode(directory.path, {
    image: await previousImage(),
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: [],
    moreDisks: [join(directory.path, "data.raw")],
    args: ["-uuid", PLACEHOLDER],
    config: (yaml) =>
      applyPatch(yaml, [{ op: "add", path: "/machine/systemDiskEncryption", value }]),
  });
  const { node, user } = machine;
  const read = (path: string) => user.print(["read", path]);
  const snapshot = async () => ({
    config: await read("/system/state/config.yaml"),
    card: await read("/sys/class/net/eth0/address"),
    disks: (await read("/proc/partitions")).match(/\d+ vd\w+$/gm),
    volumes: (await read("/proc/mounts")).match(/^\/dev\/dm-\d+ \/(var|system\/state) /gm),
    filesystem: await user.print(["list", "/dev/disk/by-uuid"]),
  });
  await node.ready();
  assert.ok((await read("/etc/os-release")).includes(PREVIOUS.tag));
  const [before, sharedId] = [await snapshot(), await read("/etc/machine-id")];
  assert.equal(before.volumes?.length, 2);

  await upgraded(machine, directory.path, { tag: VERSION, slot: "B" });
  assert.deepEqual(await snapshot(), before);
  assert.notEqual(await read("/etc/machine-id"), sharedId);
  assert.equal(await read("/system/state/machine-id-source"), before.card.trim());
  const problems = () => user.print(["get", "problems"]);
  await until(async () => assert.match(await problems(), /disk\.sharedKey/), EVENT_MS, node.vm);
  const { stderr } = await user.run(["rollback"]);
  assert.ok(stderr.includes(`${PREVIOUS.tag} has known security holes`), stderr);
}, { unless: await diskSkipReason(), size: "long" });
