/** Tests that `why` quotes the kernel when a disk that the node does not use returns errors. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import type { Diagnosis } from "$lib/diagnosis/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { blankDisk } from "../support/disks.ts";
import { BOOT_MS, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

/** For QEMU's blkdebug: EIO at a sector that a wipe writes, and that no scan of disks reads. */
const BAD_SECTOR = '[inject-error]\nevent = "none"\nerrno = "5"\nsector = "20000"\n';

bootTest("why quotes the I/O errors of a disk, with their count", async () => {
  await using cleanUp = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir({ prefix: "disk-error-test-" });
  cleanUp.defer(() => Deno.remove(directory, { recursive: true }));
  const rules = join(directory, "rules");
  const ephemeral = join(directory, "var.img");
  const broken = join(directory, "broken.img");
  await Deno.writeTextFile(rules, BAD_SECTOR);
  await blankDisk(ephemeral, 512 << 20);
  await blankDisk(broken, 64 << 20);
  // The node could use a blank disk for /var.
  await run("/sbin/mke2fs", ["-q", broken]);

  await using node = await startNode({ disks: [ephemeral, `blkdebug:${rules}:${broken}`] });
  await node.vm.until(BOOTED, BOOT_MS);
  await node.ready();
  await using user = await Talosctl.administrator(node);
  const kernelCauses = async () => {
    const { causes }: Diagnosis = JSON.parse((await user.run(["why", "-o", "json"])).stdout);
    return causes.filter(({ code }) => code.startsWith("kernel."));
  };
  assert.deepEqual(await kernelCauses(), []);

  const wipe = await user.run(["wipe", "disk", "vdb", "--allow-data-loss"]);
  const isReported = async () => {
    const cause = (await kernelCauses()).find(({ subject }) => subject === "disk");
    assert.ok(cause, `why names no disk after the wipe: ${wipe.stderr}`);
    assert.match(cause.detail, /I\/O error.* dev vdb.*\((once|\d+ times), /);
    assert.deepEqual([cause.code, cause.minor], ["kernel.error", true]);
  };
  await until(isReported, 30_000, node.vm, 2_000);
}, { size: "long" });
