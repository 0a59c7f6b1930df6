/**
 * Tests modified images: either the boot stops with the reason on the console, or the kernel
 * panics. Cases with the same code path as another one have the size `long`. Unit tests of
 * `verifyManifest()` cover every bit.
 */
// @size all, long
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOT_MS, builtManifest, DIST, EVENT_MS, startNode } from "../support/node.ts";
import {
  contentBlocks,
  flipEveryBlock,
  treeOffset,
  withFile,
  withFlippedRootfs,
} from "../support/tampering.ts";

/**
 * Boots the initramfs that `make` creates. Waits for `pattern` on the console, then for the reboot
 * (`panic=2`).
 */
async function assertBootStops(
  make: (directory: string) => Promise<string>,
  pattern: RegExp,
  after = /reboot: Restarting system|Rebooting in 2 seconds/,
): Promise<void> {
  await using directory = await tempDir("tamper-test-");
  const initrd = await make(directory.path);
  await using node = await startNode({ initrd, arguments: ["panic=2"], args: ["-no-reboot"] });
  await node.vm.until(pattern, BOOT_MS);
  await node.vm.until(after, EVENT_MS);
  assert.doesNotMatch(await node.vm.console(), /initialize sequence/);
}

function flipped(bytes: Uint8Array<ArrayBuffer>, at: number): Uint8Array<ArrayBuffer> {
  const copy = bytes.slice();
  copy[at]! ^= 1;
  return copy;
}

bootTest("a modified manifest stops the boot", () =>
  assertBootStops(
    async (directory) => {
      const manifest = await Deno.readFile(`${DIST}manifest.json`);
      return await withFile(directory, "/image/manifest.json", flipped(manifest, 30));
    },
    /boot stopped: Cannot trust manifest\.json: its signature does not match this image's signing key/,
  ));

bootTest("a modified signature stops the boot", () =>
  assertBootStops(async (directory) => {
    const signature = await Deno.readFile(`${DIST}manifest.json.sig`);
    return await withFile(directory, "/image/manifest.json.sig", flipped(signature, 40));
  }, /boot stopped: Cannot trust manifest\.json/), { size: "long" });

bootTest(
  "an image signed with another key stops the boot",
  () =>
    assertBootStops(async (directory) => {
      const pair = await crypto.subtle.generateKey("Ed25519", true, ["sign"]) as CryptoKeyPair;
      const manifest = await Deno.readFile(`${DIST}manifest.json`);
      const signature = await crypto.subtle.sign("Ed25519", pair.privateKey, manifest);
      return await withFile(directory, "/image/manifest.json.sig", new Uint8Array(signature));
    }, /boot stopped: Cannot trust manifest\.json/),
  { size: "long" },
);

bootTest("a truncated root filesystem stops the boot", () =>
  assertBootStops(async (directory) => {
    const image = await Deno.readFile(`${DIST}rootfs.sqsh`);
    return await withFile(directory, "/rootfs.sqsh", image.slice(0, image.length - 4096));
  }, /boot stopped: Cannot open rootfs\.sqsh: it is \d+ bytes, expected \d+/));

bootTest("a modified superblock stops the boot", () =>
  assertBootStops(
    (directory) => withFlippedRootfs(directory, [8]),
    /boot stopped: Cannot open the image's root filesystem/,
  ), { size: "long" });

bootTest("a modified hash tree stops the boot", async () => {
  const offset = treeOffset(await builtManifest());
  await assertBootStops(
    (directory) => withFlippedRootfs(directory, [offset]),
    /boot stopped: Cannot open the image's root filesystem/,
  );
});

bootTest("modified programs cause a dm-verity panic before machined runs", async () => {
  const offsets = contentBlocks(await builtManifest());
  await assertBootStops(
    (directory) => withFlippedRootfs(directory, offsets),
    /dm-verity device corrupted|Attempted to kill init/,
  );
});

bootTest("dm-verity returns no data from a disk image that is modified at run time", async () => {
  await using directory = await tempDir("tamper-test-");
  const disk = `${directory.path}/rootfs.img`;
  await Deno.copyFile(`${DIST}rootfs.sqsh`, disk);
  await using node = await startNode({
    disks: [disk],
    arguments: ["talos.root=/dev/vda", "panic=60"],
  });
  await node.ready();
  await flipEveryBlock(disk, await builtManifest());
  let bytes = 0;
  await assert.rejects(async () => {
    const path = "/usr/share/doc/libc6/copyright";
    for await (const chunk of node.machine.read({ path }, { timeoutMs: EVENT_MS })) {
      bytes += chunk.bytes.length;
    }
  });
  assert.equal(bytes, 0);
  await node.vm.until(/dm-verity device corrupted|data block \d+ is corrupted/, EVENT_MS);
});

bootTest("a command line without the KSPP arguments stops the boot and lists them", async () => {
  await using node = await startNode({ arguments: ["pti=off", "panic=0"] });
  await node.vm.until(/Cannot boot: the kernel command line is missing pti=on/, BOOT_MS);
  await node.vm.until(/not rebooting after the failure because panic=0/, EVENT_MS);
  // The machine waits, and still responds to its power button.
  await node.vm.monitor("system_powerdown");
  await node.vm.until(/shutdown requested by power button/, EVENT_MS);
  await node.vm.off(EVENT_MS);
});

bootTest("an unsupported platform stops the boot with an error that names it", async () => {
  await using node = await startNode({ arguments: ["talos.platform=packet", "panic=0"] });
  await node.vm.until(
    /Cannot boot on platform "packet": this release supports metal, aws/,
    BOOT_MS,
  );
});
