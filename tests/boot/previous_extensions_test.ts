/**
 * Tests a build of the previous release with an extension through an upgrade and a downgrade. The
 * machine has a BIOS, because it keeps the script for GRUB that the previous release has installed.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { applyPatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import { installerWithLayers } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { imageWith, listedExtensions, untilIscsidRuns } from "../support/extended_image.ts";
import { REPOSITORY } from "../support/installers.ts";
import { syncMachine } from "../support/machine_folder.ts";
import { PREVIOUS, previousBuildWith } from "../support/previous_release.ts";
import { assertPermanent } from "../support/upgraded.ts";

const NEEDS = { unless: await diskSkipReason(), size: "long", startsMachine: true } as const;
const DISK_BYTES = 3 * 2 ** 30;
/** No release has it. The previous one saves any name, and ignores it. */
const UNKNOWN = { image: "ghcr.io/siderolabs/gvisor:20240325.0" };
const DOWNGRADE = ["upgrade", "--wait", "--image", `${REPOSITORY}:${PREVIOUS.tag}`];

const all = new AsyncDisposableStack();
let directory: string;
let machine: DiskNode;

Deno.test.afterAll(() => all.disposeAsync());

bootTest("a build of the previous release runs its extension", async () => {
  directory = all.use(await tempDir()).path;
  const previous = await previousBuildWith("iscsi-tools", directory);
  const install = { disk: "/dev/vda", extensions: [UNKNOWN] };
  machine = all.use(
    await startDiskNode(directory, {
      sizeBytes: DISK_BYTES,
      kernelArguments: [],
      usualFirmware: "bios",
      async beforeBoot(disk) {
        await Deno.rename(previous.disk, disk);
        await Deno.truncate(disk, DISK_BYTES);
      },
      config: (text) => applyPatch(text, [{ op: "add", path: "/machine/install", value: install }]),
    }),
  );
  machine.images[PREVIOUS.tag] = previous.installer;
  await assertPermanent(machine, PREVIOUS.tag, "A");
  await untilIscsidRuns(machine.user, machine.node.vm);
}, NEEDS);

bootTest("sync keeps it and adds another, although the node has an unknown name", async () => {
  const image = await imageWith("iscsi-tools", directory);
  machine.images[VERSION] = await installerWithLayers(VERSION, join(directory, VERSION), { image });
  const extensions = [UNKNOWN, { image: "util-linux-tools" }];
  await syncMachine(machine, { image: `${REPOSITORY}:${VERSION}`, extensions });
  await assertPermanent(machine, VERSION, "A");
  await untilIscsidRuns(machine.user, machine.node.vm);
  assert.match(await machine.user.print(["list", "/usr/sbin"]), /fstrim/);
}, NEEDS);

bootTest("the node goes back only when it no longer names the added extension", async () => {
  const { user, node } = machine;
  await assert.rejects(user.print(DOWNGRADE), /does not have the extension util-linux-tools/);
  const patch = [{ op: "remove", path: "/machine/install/extensions" }];
  await user.print(["patch", "mc", "--patch", JSON.stringify(patch)]);
  await user.print(DOWNGRADE);
  await assertPermanent(machine, PREVIOUS.tag, "B");
  assert.deepEqual(await listedExtensions(user), ["iscsi-tools"]);
  await untilIscsidRuns(user, node.vm);
}, NEEDS);
