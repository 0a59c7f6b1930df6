/** Tests `talosctl cluster create --arch arm64` with boot sources other than a CD. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { arm64Image, Arm64Machine, arm64SkipReason } from "../support/arm64.ts";
import { declareTest } from "../support/boot_test_case.ts";
import { makeDisk } from "../support/disk_image.ts";
import { BOOT_MS, EVENT_MS } from "../support/node.ts";

const needs = { size: "long", unless: await arm64SkipReason() } as const;

for (const uefi of [false, true]) {
  declareTest(`cluster create starts machined on arm64 with --with-uefi=${uefi}`, async () => {
    await using machine = await Arm64Machine.make();
    // The default paths of kernel and initramfs are relative to the working directory.
    const dist = join(machine.user.home, "dist");
    const image = await arm64Image();
    const isNative = Deno.build.arch === "aarch64";
    if (!isNative) await Deno.mkdir(dist);
    await Deno.symlink(image, isNative ? dist : join(dist, "arm64"));
    await machine.create([`--with-uefi=${uefi}`, "--wait=false"]);
    const { input } = await machine.untilConsole(/initialize sequence/, BOOT_MS);
    assert.equal(/efi: EFI v\d/.test(input), uefi);
  }, needs);
}

declareTest("cluster create boots an arm64 disk image", async () => {
  await using scratch = await tempDir();
  await using machine = await Arm64Machine.make();
  const disk = await makeDisk(scratch.path, 2 ** 30, undefined, await arm64Image());
  await machine.create(["--disk-image-path", disk]);
  await machine.untilPrints(["get", "upgradestatus"], / A +permanent/, EVENT_MS);
}, needs);
