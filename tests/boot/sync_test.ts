/** Tests that `sync` upgrades a virtual machine with a BIOS, and adds an extension. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { installerWithLayers } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { untilIscsidRuns } from "../support/extended_image.ts";
import { NEXT_TAG, REPOSITORY } from "../support/installers.ts";
import { syncMachine } from "../support/machine_folder.ts";
import { assertPermanent } from "../support/upgraded.ts";

const NEEDS = { unless: await diskSkipReason(), size: "long", startsMachine: true } as const;
const image = `${REPOSITORY}:${NEXT_TAG}`;

const all = new AsyncDisposableStack();
let machine: DiskNode;

Deno.test.afterAll(() => all.disposeAsync());

async function assertLacksIscsi(): Promise<void> {
  assert.doesNotMatch(await machine.user.print(["list", "/usr/sbin"]), /iscsiadm/);
  assert.doesNotMatch(await machine.user.print(["services"]), /ext-iscsid/);
}

bootTest("sync upgrades the release, and then the configuration", async () => {
  const { path } = all.use(await tempDir());
  const options = { sizeBytes: 3 * 2 ** 30, kernelArguments: [], usualFirmware: "bios" } as const;
  machine = all.use(await startDiskNode(path, options));
  machine.images[NEXT_TAG] = await installerWithLayers(NEXT_TAG, join(path, NEXT_TAG));
  const plan = await syncMachine(machine, { image });
  assert.match(plan, /^1\. vm: upgrade from .*\n +the node will reboot\n2\. vm: change the conf/);
  await assertPermanent(machine, NEXT_TAG, "B");
  await assertLacksIscsi();
}, NEEDS);

bootTest("sync adds the extension listed in the cluster folder", async () => {
  const plan = await syncMachine(machine, { image, extensions: [{ image: "iscsi-tools" }] });
  assert.match(plan, /^2\. vm: add the extension iscsi-tools$/m);
  await assertPermanent(machine, NEXT_TAG, "A");
  await untilIscsidRuns(machine.user, machine.node.vm);
}, NEEDS);

bootTest("a rollback removes the extension", async () => {
  await machine.user.print(["rollback", "--wait"]);
  await assertPermanent(machine, NEXT_TAG, "B");
  await assertLacksIscsi();
}, NEEDS);
