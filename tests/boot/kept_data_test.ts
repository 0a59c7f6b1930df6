/**
 * Tests which data is kept and which is erased by a staged upgrade, by an upgrade without
 * `preserve`, and by resets of one partition and of the whole disk. All tests use one machine with
 * a CD, from which it boots once its disk is empty.
 */
// @size long
import assert from "node:assert/strict";
import { openBlockFile, readGpt } from "$lib/disk/mod.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason, makeCd, openPartition } from "../support/disk_image.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { BOOT_MS } from "../support/node.ts";
import { upgraded } from "../support/upgraded.ts";
import {
  assertVarDataErased,
  assertVarDataKept,
  stopWritingVarData,
  withVarData,
} from "../support/var_data.ts";

const long = { unless: await diskSkipReason(), size: "long" } as const;

let directory: string;
let machine: DiskNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "kept-data-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Returns the UUID of the filesystem in a partition. It changes when the partition is wiped. */
async function filesystemId(label: string): Promise<string> {
  await using partition = await openPartition(machine.disk, label);
  const superblock = await partition.read(0, 48);
  assert.equal(new TextDecoder().decode(superblock.subarray(0, 4)), "XFSB", label);
  return superblock.subarray(32).toHex();
}

bootTest("a node runs from its disk and has a CD", async () => {
  const cd = await makeCd(directory);
  machine = await startDiskNode(directory, {
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: ["talos.upgrade.trial=500"],
    cds: [cd],
    config: withVarData,
  });
  await stopWritingVarData(machine.user);
}, { ...long, startsMachine: true });

bootTest("a staged upgrade runs at the next boot and keeps the data", async () => {
  const before = await Promise.all(["STATE", "EPHEMERAL"].map(filesystemId));
  const release = { tag: "v0.6.2", slot: "B", flags: ["--stage"] } as const;
  const console = await upgraded(machine, directory, release);
  assert.match(
    console,
    /reboot requested by staged upgrade[\s\S]*installer: v0\.6\.2 is installed on/,
  );
  assert.doesNotMatch(console, /sequence: failed/);
  assert.deepEqual(await Promise.all(["STATE", "EPHEMERAL"].map(filesystemId)), before);
  await assertVarDataKept(machine.user);
}, long);

bootTest("an upgrade without preserve erases only EPHEMERAL", async () => {
  const state = await filesystemId("STATE");
  const ephemeral = await filesystemId("EPHEMERAL");
  const release = { tag: "v0.6.3", slot: "A", flags: ["--preserve=false"] } as const;
  const console = await upgraded(machine, directory, release);
  assert.doesNotMatch(console, /sequence: failed/);
  assert.equal(await filesystemId("STATE"), state);
  assert.notEqual(await filesystemId("EPHEMERAL"), ephemeral);
  const { user } = machine;
  await assertVarDataErased(user);
  assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "kept\n");
  const { spec } = JSON.parse(await user.print(["get", "upgradestatus", "--output", "json"]));
  assert.equal(spec.other, "v0.6.2");
}, long);

bootTest("a reset of EPHEMERAL creates a new filesystem on it and keeps STATE", async () => {
  const { node, user } = machine;
  const state = await filesystemId("STATE");
  const ephemeral = await filesystemId("EPHEMERAL");
  const from = await machine.consoleOffset();
  const labels = ["--system-labels-to-wipe", "EPHEMERAL"];
  await user.print([
    "-n",
    node.address,
    "reset",
    "--wait=false",
    "--graceful=false",
    "--reboot",
    ...labels,
  ]);
  await node.vm.until(/reboot requested by reset/, BOOT_MS, from);
  await node.vm.until(BOOTED, BOOT_MS, from);
  assert.equal(await filesystemId("STATE"), state);
  assert.notEqual(await filesystemId("EPHEMERAL"), ephemeral);
  assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "kept\n");
}, long);

bootTest(
  "a reset of the whole disk leaves it empty, and the machine boots the CD into maintenance mode",
  async () => {
    const { node, user } = machine;
    const from = await machine.consoleOffset();
    await user.print(["-n", node.address, "reset", "--wait=false", "--graceful=false", "--reboot"]);
    await node.vm.until(/wiped \/dev\/vda\b/, BOOT_MS, from);
    await using blockFile = await openBlockFile(machine.disk);
    await node.vm.until(
      /maintenance mode: talos\.config does not point to a configuration/,
      BOOT_MS,
      from,
    );
    assert.equal(await readGpt(blockFile), undefined);
  },
  long,
);
