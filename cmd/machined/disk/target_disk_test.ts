/** Tests with loop devices that the system cannot be installed to. */
import assert from "node:assert/strict";
import { attachLoop } from "$ffi/block_device.ts";
import { rootTest } from "$ffi/testing.ts";
import { targetDiskFault } from "./system_disk.ts";

const MIB = 1 << 20;

/** Checks a loop device with a file of this size that starts with `content`. */
async function faultOf(
  { mib, content = "", readOnly = false, wipe = false }: {
    readonly mib: number;
    readonly content?: string;
    readonly readOnly?: boolean;
    readonly wipe?: boolean;
  },
): Promise<string | undefined> {
  const file = await Deno.makeTempFile({ prefix: "target-disk-" });
  try {
    await Deno.writeTextFile(file, content);
    await Deno.truncate(file, mib * MIB);
    using loop = attachLoop(file, { readOnly, autoclear: true });
    return await targetDiskFault(loop.path, wipe);
  } finally {
    await Deno.remove(file);
  }
}

rootTest("targetDiskFault() accepts an empty disk", async () => {
  assert.equal(await faultOf({ mib: 1024 }), undefined);
});

rootTest("targetDiskFault() refuses a disk with data, unless it may be erased", async () => {
  const disk = { mib: 1024, content: "somebody's data" };
  assert.match(
    await faultOf(disk) ?? "",
    /^it is not blank; .*"dd .* set machine\.install\.wipe to true/,
  );
  assert.equal(await faultOf({ ...disk, wipe: true }), undefined);
});

rootTest("targetDiskFault() reports the minimum size", async () => {
  const fault = await faultOf({ mib: 300, wipe: true });
  assert.match(fault ?? "", /it has 300 MiB, but the partitions EFI, .* need \d+ MiB$/);
});

rootTest("targetDiskFault() refuses a read-only disk", async () => {
  assert.equal(await faultOf({ mib: 1024, readOnly: true }), "it is read-only");
});

Deno.test("targetDiskFault() refuses paths that are not disks", async () => {
  const missing = await targetDiskFault("/dev/no-such-disk", false);
  assert.equal(missing, 'there is no such disk; run "talosctl disks" to list the available disks');
  assert.equal(await targetDiskFault("/dev/null", false), "it is not a disk");
});
