/** Tests U-Boot with the disk image and the ISO for arm64, which are made for UEFI. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { U_BOOT } from "../image/_tiny_board.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { arm64Image, arm64SkipReason } from "../support/arm64.ts";
import { declareTest } from "../support/boot_test_case.ts";
import { makeCd } from "../support/disk_image.ts";
import { BOOTED, startDiskNode } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { BOOT_MS, EVENT_MS } from "../support/node.ts";

const TAG = "v0.6.2";

declareTest("U-Boot with a disk for UEFI refuses upgrades until the ISO converts it", async () => {
  await using scratch = await tempDir();
  const image = await arm64Image();
  const iso = await makeCd(scratch.path, [], image);
  await using machine = await startDiskNode(scratch.path, {
    image,
    firmware: { rom: U_BOOT },
    args: ["-device", "usb-ehci", "-blockdev", `file,node-name=iso,read-only=on,filename=${iso}`],
    sizeBytes: 2 * 2 ** 30,
    kernelArguments: [],
  });
  const { node, user, images } = machine;
  images[TAG] = await renamedInstaller(TAG, join(scratch.path, "next"), undefined, image);
  const upgrade = ["upgrade", "--wait=false", "--force", "--image", `${REPOSITORY}:${TAG}`];
  await node.ready(EVENT_MS);
  assert.match((await user.run(upgrade)).stderr, /Cannot upgrade: this disk was set up for UEFI/);

  // U-Boot tries USB first. This build has no driver for xHCI.
  await node.vm.monitor("device_add", { driver: "usb-storage", id: "stick", drive: "iso" });
  let from = await machine.consoleOffset();
  await user.print(["reboot", "--wait=false"]);
  await node.vm.until(/Scanning usb 0:/, EVENT_MS, from);
  await node.vm.until(BOOTED, BOOT_MS, from);
  await node.ready(EVENT_MS);
  await node.vm.monitor("device_del", { id: "stick" });
  from = await machine.consoleOffset();
  await user.print(upgrade);
  await node.vm.until(BOOTED, BOOT_MS, from);
  await node.ready(EVENT_MS);
  assert.match(await user.print(["read", "/proc/cmdline"]), /boot\.slot=a .* talos\.board=u-boot /);
  assert.match(await user.print(["get", "upgradestatus"]), RegExp(`${TAG} +A +permanent`));
}, { size: "long", unless: await arm64SkipReason() });
