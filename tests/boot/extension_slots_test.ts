/** Tests that `--extension` adds files that are verified and rolled back with their release. */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { BUILT_IN_EXTENSIONS } from "$lib/image/mod.ts";
import { IMAGE_NAMES } from "../../mkimage/paths.ts";
import { verifyImage } from "../../mkimage/verify.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED, startDiskNode } from "../support/disk_node.ts";
import {
  extendedImage,
  EXTENSIONS,
  listedExtensions,
  RANDOM_FILE,
} from "../support/extended_image.ts";
import { NEXT_TAG } from "../support/installers.ts";
import { EVENT_MS, startNode, until } from "../support/node.ts";
import { upgraded } from "../support/upgraded.ts";

const needs = { size: "long", unless: await diskSkipReason() } as const;

bootTest(
  "one changed byte in a file of an extension fails verify, and stops the boot",
  async () => {
    await using scratch = await tempDir();
    const image = await extendedImage();
    for await (const { name, isFile } of Deno.readDir(image)) {
      if (isFile) await Deno.copyFile(join(image, name), join(scratch.path, name));
    }
    await verifyImage(scratch.path, undefined, () => {});
    const path = join(scratch.path, IMAGE_NAMES.initramfs);
    const bytes = await Deno.readFile(path);
    const at = Buffer.from(bytes.buffer).indexOf(
      (await Deno.readFile(RANDOM_FILE)).subarray(0, 64),
    );
    assert.ok(at > 0);
    // No program reads this file, and no other file shares this block.
    bytes[at + 100_000]! ^= 1;
    await Deno.writeFile(path, bytes);
    await assert.rejects(verifyImage(scratch.path, undefined, () => {}), /Cannot trust initramfs/);
    await using node = await startNode({ image: scratch.path, arguments: ["panic=0"] });
    await node.vm.until(/boot stopped: Cannot verify the image or one of its extensions/, EVENT_MS);
  },
  needs,
);

bootTest("an upgrade removes the extensions, and a rollback restores them", async () => {
  await using scratch = await tempDir();
  await using machine = await startDiskNode(scratch.path, {
    image: await extendedImage(),
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: [],
  });
  const { node, user } = machine;
  const assertExtensions = async () => {
    assert.deepEqual(await listedExtensions(user), EXTENSIONS);
    const runsIscsid = async () =>
      assert.match(await user.print(["services"]), /ext-iscsid +Running +OK/);
    await until(runsIscsid, EVENT_MS / 4, node.vm, 2_000);
  };
  await assertExtensions();
  await user.print(["service", "ext-iscsid", "restart"]);
  assert.doesNotMatch(await node.vm.console(), /SIGTERM received/);
  await assertExtensions();
  assert.match(
    await user.print(["logs", "ext-qemu-guest-agent"]),
    /\/dev\/vir\S+ does not exist on this machine/,
  );

  await upgraded(machine, scratch.path, { tag: NEXT_TAG, slot: "B" });
  assert.deepEqual(await listedExtensions(user), BUILT_IN_EXTENSIONS);
  assert.doesNotMatch(await user.print(["services"]), /ext-/);

  const from = await machine.consoleOffset();
  await user.print(["rollback", "--wait=false"]);
  await node.vm.until(BOOTED, EVENT_MS * 2, from);
  await assertExtensions();
}, needs);
