/** Tests that the upgrade from the previous release keeps names and encrypted volumes. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { applyPatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { startDiskNode } from "../support/disk_node.ts";
import { PREVIOUS, previousImage } from "../support/previous_release.ts";
import { upgraded } from "../support/upgraded.ts";

const UUID = "6f1c2d84-93ab-4e57-b0c6-5a7e1d29f438";
const NODE_ID = { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] };

bootTest("an upgraded node keeps its names and its encrypted volumes", async () => {
  await using directory = await tempDir();
  const value = { state: NODE_ID, ephemeral: NODE_ID };
  await using machine = await startDiskNode(directory.path, {
    image: await previousImage(),
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: [],
    moreDisks: [join(directory.path, "data.raw")],
    args: ["-uuid", UUID],
    config: (yaml) =>
      applyPatch(yaml, [{ op: "add", path: "/machine/systemDiskEncryption", value }]),
  });
  const { node, user } = machine;
  const read = (path: string) => user.print(["read", path]);
  const snapshot = async () => ({
    config: await read("/system/state/config.yaml"),
    machineId: await read("/etc/machine-id"),
    card: await read("/sys/class/net/eth0/address"),
    disks: (await read("/proc/partitions")).match(/\d+ vd\w+$/gm),
    volumes: (await read("/proc/mounts")).match(/^\/dev\/dm-\d+ \/(var|system\/state) /gm),
    filesystem: await user.print(["list", "/dev/disk/by-uuid"]),
  });
  await node.ready();
  assert.ok((await read("/etc/os-release")).includes(PREVIOUS.tag));
  const before = await snapshot();
  assert.equal(before.volumes?.length, 2);

  await upgraded(machine, directory.path, { tag: VERSION, slot: "B" });
  assert.deepEqual(await snapshot(), before);
}, { unless: await diskSkipReason(), size: "long" });
