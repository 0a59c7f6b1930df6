/**
 * Tests a disk with a damaged release: the machine boots from the other slot, reports the damage
 * and accepts an upgrade that replaces the release. If both releases are damaged, the machine waits
 * before it tries again.
 */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason, openPartition } from "../support/disk_image.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { BOOT_MS, UPGRADE_MS } from "../support/node.ts";
import { upgraded } from "../support/upgraded.ts";
import { assertVarDataKept, stopWritingVarData, withVarData } from "../support/var_data.ts";

const long = { unless: await diskSkipReason(), size: "long" } as const;
const REFUSED = /boot stopped: Cannot open the image's root filesystem/g;
const CHUNK_BYTES = 64 << 20;
/** Time in which the machine must not reboot. It is longer than the watchdog's timeout. */
const NO_REBOOT_MS = 90_000;

let directory: string;
let machine: DiskNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "damaged-slots-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/**
 * Returns the offsets of the root filesystems on the EFI system partition. On a new disk they are
 * in the order of the slots.
 */
async function rootFilesystems(): Promise<number[]> {
  await using partition = await openPartition(machine.disk, "EFI");
  const found: number[] = [];
  for (let at = 0; at < partition.sizeBytes; at += CHUNK_BYTES) {
    const bytes = Buffer.from(
      await partition.read(at, Math.min(CHUNK_BYTES, partition.sizeBytes - at)),
    );
    for (let i = bytes.indexOf("hsqs"); i >= 0; i = bytes.indexOf("hsqs", i + 1)) {
      // Check for version 4.0 of the format, because the magic number also occurs in the kernel's
      // code.
      const isImage = i + 48 <= bytes.length && bytes.readUInt32LE(i + 28) === 4;
      // The layer of a built-in extension is much smaller.
      if (isImage && bytes.readUInt32LE(i + 40) > 40e6) found.push(at + i);
    }
  }
  return found;
}

/** Changes a byte in the superblock at each of these offsets. */
async function damage(...offsets: readonly number[]): Promise<void> {
  await using partition = await openPartition(machine.disk, "EFI");
  for (const offset of offsets) {
    const [byte = 0] = await partition.read(offset + 8, 1);
    await partition.write(offset + 8, Uint8Array.of(byte ^ 1));
  }
}

async function status(): Promise<Record<string, string>> {
  return JSON.parse(await machine.user.print(["get", "upgradestatus", "-o", "json"])).spec;
}

bootTest("a node has a release in each slot", async () => {
  machine = await startDiskNode(directory, {
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: ["talos.upgrade.trial=500"],
    config: withVarData,
  });
  await stopWritingVarData(machine.user);
  await upgraded(machine, directory, { tag: "v0.6.2", slot: "B" });
}, { ...long, startsMachine: true });

bootTest(
  "a damaged release is tried three times, then the other slot boots with the data",
  async () => {
    const { node, user } = machine;
    const found = await rootFilesystems();
    assert.equal(found.length, 2);
    await damage(found[1]!);
    const from = await machine.consoleOffset();
    await user.print(["reboot", "--wait=false"]);
    await node.vm.until(/slot A will be tried next if this attempt fails/, UPGRADE_MS, from);
    await node.vm.until(/v0\.6\.2 failed to boot: .*; v0\.6\.0 is running instead/, BOOT_MS, from);
    await node.vm.until(BOOTED, BOOT_MS, from);
    assert.equal((await node.vm.console()).slice(from).match(REFUSED)?.length, 3);
    await node.ready();
    const { slot, state, message } = await status();
    assert.deepEqual([slot, state], ["A", "rolledBack"]);
    await assertVarDataKept(user);
    assert.match(
      message!,
      /^v0\.6\.2 failed to boot: it failed during startup 3 times in a row; last reported failure: Cannot open the image's root/,
    );
  },
  { ...long, startsMachine: true },
);

bootTest(
  "an upgrade replaces the damaged release and keeps the data and the other release",
  async () => {
    await upgraded(machine, directory, { tag: "v0.6.3", slot: "B" });
    const { version, slot, state, other } = await status();
    assert.deepEqual([version, slot, state, other], ["v0.6.3", "B", "permanent", "v0.6.0"]);
    await assertVarDataKept(machine.user);
  },
  { ...long, startsMachine: true },
);

bootTest(
  "with both releases damaged the machine waits, and tries again after a reset",
  async () => {
    const { node, user } = machine;
    // Includes remains of the replaced root filesystem.
    await damage(...await rootFilesystems());
    const from = await machine.consoleOffset();
    await user.print(["reboot", "--wait=false"]);
    await node.vm.until(
      /no release on this disk can start .* retrying in/,
      UPGRADE_MS,
      from,
    );
    const shown = (await node.vm.console()).slice(from);
    assert.equal(shown.match(REFUSED)?.length, 4);
    assert.match(shown, /last failure before this boot: Cannot open the image's root filesystem/);
    const waitOffset = await machine.consoleOffset();
    await new Promise((resolve) => setTimeout(resolve, NO_REBOOT_MS));
    assert.doesNotMatch(
      (await node.vm.console()).slice(waitOffset),
      /Linux version|boot attempt \d/,
    );
    const again = await machine.consoleOffset();
    await node.vm.monitor("system_reset");
    await node.vm.until(new RegExp(REFUSED.source), BOOT_MS, again);
  },
  long,
);
