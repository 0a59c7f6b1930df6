/**
 * Tests a disk from `mkimage disk` with a BIOS, then with UEFI: it boots, uses all space of a
 * larger disk for /var, and completes interrupted operations after a power failure. The second
 * disk is a user disk (`machine.disks`).
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { formatWithMarker, markWiping, openBlockFile, readGpt } from "$lib/disk/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason, openPartition, testFirmware } from "../support/disk_image.ts";
import { BOOTED, sharedDiskNode } from "../support/disk_node.ts";
import { assertDocumented } from "../support/doc_examples.ts";
import { BOOT_MS, type Node, startNode } from "../support/node.ts";
import { makeStateDisk } from "../support/disks.ts";

const DISK_BYTES = 3 * 2 ** 30;
const unless = await diskSkipReason() ?? lacksProgram("mkfs.xfs");

let directory: string;
let machine: Awaited<ReturnType<typeof sharedDiskNode>>;
let later: Node | undefined;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "disk-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await later?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Interrupts the formatting of STATE like a power failure. */
async function interruptFormatting(disk: string): Promise<void> {
  await using state = await openPartition(disk, "STATE");
  const cut = formatWithMarker(state, "STATE", async (bytes) => {
    await state.write(0, new TextEncoder().encode("XFSB"));
    await state.write(bytes / 2, new Uint8Array(4096).fill(7));
    throw new Error("no power");
  });
  await assert.rejects(cut, /no power/);
}

bootTest(
  "a disk boots into maintenance mode, uses the whole disk and completes an interrupted formatting",
  async () => {
    machine = await sharedDiskNode(directory, {
      beforeBoot: interruptFormatting,
      async inMaintenance({ vm, address }, user) {
        const disks = await user.print(["disks", "--insecure", "--nodes", address]);
        assert.match(disks, /\/dev\/vda .* 3\.2 GB\n/);
        const console = await vm.console();
        assert.match(
          console,
          /\/dev\/vda3 is partially formatted: creating the (\S+ )?volume/,
        );
      },
    });
    await using blockFile = await openBlockFile(machine.disk);
    const reading = await readGpt(blockFile);
    assert.equal(reading?.fault, undefined);
    assert.equal(reading?.gpt.partitions.at(-1)?.lastSector, DISK_BYTES / 512 - 2048 - 1);
  },
  { unless, startsMachine: true },
);

bootTest("a configuration turns the machine into a node with /var on EPHEMERAL", async () => {
  const { node, user } = machine;
  assert.match(await node.vm.console(), /\/dev\/vda: EPHEMERAL is now 2\d{3} MB/);
  assert.match(await node.vm.console(), /\/dev\/vda4 is blank: creating the \/var volume/);
  const mounts = await user.print(["read", "/proc/mounts"]);
  assert.match(mounts, /^\/dev\/vda4 \/var xfs rw,/m);
  assert.match(mounts, /^\/dev\/vdb1 \/var\/mnt\/small xfs rw,.*noatime/m);
  assert.match(await user.print(["mounts"]), / \/dev\/vdb2 .* \/var\/mnt\/rest$/m);
  const volumes = await user.print(["get", "volumestatus"]);
  assertDocumented("volumes", "talosctl get volumestatus", volumes);
  const cmdline = (await user.print(["read", "/proc/cmdline"])).trimEnd();
  const last = ` talos.platform=metal console=tty0 console=ttyS0 ${EMULATED_ARGUMENTS.join(" ")}`;
  assert.ok(cmdline.endsWith(last), cmdline);
}, { unless });

bootTest(
  "the next boot keeps STATE and the user disk, completes an interrupted wipe and ignores a foreign disk labelled STATE",
  async () => {
    const { disk, second, node, user } = machine;
    await user.print(["shutdown", "--wait=false"]);
    await node.vm.off(BOOT_MS);
    {
      await using ephemeral = await openPartition(disk, "EPHEMERAL");
      await markWiping(ephemeral);
    }
    const foreign = join(directory, "foreign.raw");
    await makeStateDisk(foreign);
    later = await startNode({
      disks: [disk, second, foreign],
      firmware: await testFirmware(directory),
      memoryMib: 2048,
    });
    await later.vm.until(BOOTED, BOOT_MS);
    const console = await later.vm.console();
    assert.match(console, /\/dev\/vda4: resuming an interrupted wipe/);
    assert.match(
      console,
      /wiped \/dev\/vda4[\s\S]*\/dev\/vda4 is blank: creating the (\S+ )?volume/,
    );
    assert.match(console, /ignoring \/dev\/vdc: it is labeled STATE/);
    assert.match(console, /\/system\/state is on \/dev\/vda3/);
    assert.match(console, /\/var\/mnt\/rest is on \/dev\/vdb2/);
    assert.doesNotMatch(console, /\/dev\/vdb.*: creating the filesystem/);
    assert.doesNotMatch(console, /maintenance mode|\/dev\/vda3 .*: creating the (\S+ )?volume/);
  },
  { unless },
);
