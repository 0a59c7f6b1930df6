import assert from "node:assert/strict";
import { exists, tempDir } from "$lib/files/mod.ts";
import { type BlockFile, openBlockFile } from "./block_file.ts";
import { writeGpt } from "./gpt_disk.ts";
import { markInstallation } from "./node_disks.ts";
import { type DiskUse, inspectDisk } from "./overwrite.ts";
import { memoryDisk, smallGpt } from "./testing.ts";
import { RAID_VERSIONS, writeRaidSuperblock } from "./testing/raid.ts";
import { clearEndsWithMarker, markWiping } from "./volume.ts";
import { newPartition, withPartition } from "./volume_table.ts";

const MIB = 1 << 20;
const SIZE = 32 * MIB;
const NODE_GPT = smallGpt(SIZE / 512);
const USES: readonly DiskUse[] = ["installation", "ephemeral", "userVolume"];

type Step = (disk: BlockFile) => Promise<void>;

/** Writes a table with partitions of 4 MiB. */
function table(...names: string[]): Step {
  return (disk) => {
    let gpt: typeof NODE_GPT = { ...NODE_GPT, partitions: [] };
    for (const name of names) gpt = withPartition(gpt, newPartition(gpt, name, 4 * MIB)!);
    return writeGpt(disk, gpt);
  };
}

function text(offset: number, content = "data"): Step {
  return (disk) => disk.write(offset, new TextEncoder().encode(content));
}

function zeros(offset: number, length: number): Step {
  return (disk) => disk.write(offset, new Uint8Array(length));
}

function raid(version: typeof RAID_VERSIONS[number]): Step {
  return (disk) => writeRaidSuperblock(disk, version);
}

const emptyMbr: Step = (disk) => disk.write(510, Uint8Array.of(0x55, 0xaa));
const nodeTable: Step = (disk) => writeGpt(disk, NODE_GPT);
const installing: Step = (disk) => markInstallation(disk, NODE_GPT);
const damagePrimary = zeros(512, 512);
const damageBackup = zeros(SIZE - 512, 512);

/** How to make each disk, by its content for the installer, EPHEMERAL and a user volume. */
const CASES: Record<string, Record<string, Step[]>> = {
  "nothing nothing nothing": {
    "a blank disk": [],
    "an empty GPT": [table()],
    "an empty MBR": [emptyMbr],
    "an interrupted wipe of a RAID member": [raid("1.2"), markWiping],
    "an interrupted wipe of volumes": [table("u-a"), text(MIB), markWiping],
  },
  "nothing nothing other": {
    "what Talos' reset leaves": [table("a"), text(MIB), zeros(0, MIB), zeros(SIZE - MIB, MIB)],
  },
  "nothing other other": {
    "an interrupted installation": [installing, nodeTable],
    "an installation with a half-written table": [installing, nodeTable, zeros(0, MIB)],
    "what our reset leaves": [nodeTable],
  },
  "volumes volumes volumes": {
    "volumes": [table("u-a", "r-b", "EPHEMERAL"), text(MIB, "XFSB")],
    "volumes that replaced a RAID member": [raid("0.90"), clearEndsWithMarker, table("u-a")],
  },
  "other other other": {
    "unknown data at the start": [text(0)],
    "unknown data at the end": [text(SIZE - 4)],
    "a foreign partition": [table("u-a", "data")],
    "a system disk": [nodeTable, text(MIB)],
    "an MBR partition": [emptyMbr, text(450, "\x07")],
    "a deleted MBR partition": [emptyMbr, text(MIB)],
    "a deleted partition": [table(), text(MIB)],
    "a deleted partition that started at sector 40": [table(), text(40 * 512)],
    "a deleted partition that started at 4 MiB": [table(), text(4 * MIB)],
    "a deleted partition with data only at its end": [table(), text(SIZE - MIB - 512)],
    "an empty table with a damaged primary copy": [table(), damagePrimary],
    "an empty table with a damaged backup": [table(), damageBackup],
    "volumes with a damaged primary copy": [table("u-a"), damagePrimary],
    "volumes with a damaged backup": [table("u-a"), damageBackup],
    "two damaged copies": [table("u-a"), damagePrimary, damageBackup],
    "a damaged table after our reset": [nodeTable, damagePrimary],
    "LVM over an empty table": [table(), text(512 + 24, "LVM2 001")],
    "a ZFS label over an empty table": [table(), text(16 << 10)],
    ...Object.fromEntries(RAID_VERSIONS.flatMap((version) => [
      [`RAID ${version}`, [raid(version)]],
      [`RAID ${version} over an empty table`, [table(), raid(version)]],
      [`RAID ${version} over volumes`, [table("u-a"), raid(version)]],
      [`RAID ${version} over an interrupted installation`, [installing, nodeTable, raid(version)]],
    ])),
  },
};

async function diskAfter(steps: readonly Step[]) {
  const disk = memoryDisk(SIZE);
  for (const step of steps) await step(disk);
  return disk;
}

function withBadRange(disk: BlockFile, from: number, to: number): BlockFile {
  const read: BlockFile["read"] = (offset, length) =>
    offset < to && offset + length > from
      ? Promise.reject(new Error("I/O error"))
      : disk.read(offset, length);
  return { ...disk, read };
}

async function contentsOf(disk: BlockFile): Promise<string> {
  const inspections = await Promise.all(USES.map((use) => inspectDisk(disk, use)));
  return inspections.map(({ content }) => content).join(" ");
}

for (const [contents, disks] of Object.entries(CASES)) {
  for (const [name, steps] of Object.entries(disks)) {
    Deno.test(`inspectDisk() returns "${contents}" for ${name}`, async () => {
      assert.equal(await contentsOf(await diskAfter(steps)), contents);
    });
  }
}

Deno.test("inspectDisk() doesn't take an enlarged disk for a damaged one", async () => {
  const enlarged = memoryDisk(2 * SIZE);
  await table("u-a")(enlarged);
  assert.equal(await contentsOf(enlarged), "volumes volumes volumes");
});

Deno.test("inspectDisk() returns the partitions when one copy is damaged or unreadable", async () => {
  const intact = await diskAfter([table("u-a")]);
  const disks = [
    await diskAfter([table("u-a"), damagePrimary]),
    await diskAfter([table("u-a"), damageBackup]),
    withBadRange(intact, 512, 1024),
    withBadRange(intact, 0, 4096),
  ];
  for (const disk of disks) {
    const { gpt, evidence } = await inspectDisk(disk, "userVolume");
    assert.deepEqual(gpt.partitions.map(({ name }) => name), ["u-a"]);
    assert.equal(evidence, "its partition table is damaged");
  }
});

Deno.test("inspectDisk() throws when the first sector is unreadable and there is no table", async () => {
  const disk = withBadRange(memoryDisk(SIZE), 0, 4096);
  for (const use of USES) await assert.rejects(inspectDisk(disk, use), /I\/O error/);
});

Deno.test("inspectDisk() returns the partitions when the start of the disk is zeroed", async () => {
  for (const length of [512, 4096, MIB]) {
    const disk = await diskAfter([table("u-a"), text(MIB), zeros(0, length)]);
    const { gpt, evidence } = await inspectDisk(disk, "userVolume");
    assert.deepEqual(gpt.partitions.map(({ name }) => name), ["u-a"]);
    assert.equal(evidence, "its partition table is damaged");
    assert.equal(await contentsOf(disk), "other other other");
  }
});

Deno.test("inspectDisk() ignores the backup table of a disk that has been reused", async () => {
  for (const reuse of [text(1024), raid("0.90"), markWiping]) {
    const disk = await diskAfter([table("u-a"), zeros(0, MIB), reuse]);
    assert.deepEqual((await inspectDisk(disk, "userVolume")).gpt.partitions, []);
  }
});

/** Commands that format a whole disk, by blkid's name for the result. */
const FORMATS = {
  ext4: ["/sbin/mke2fs", "-qFt", "ext4"],
  xfs: ["/sbin/mkfs.xfs", "-qf"],
  vfat: ["/sbin/mkfs.vfat", "-I"],
  swap: ["/sbin/mkswap", "-f"],
} as const;

for (const [type, [program, ...flags]] of Object.entries(FORMATS)) {
  const ignore = !await exists(program) || !await exists("/sbin/sgdisk");
  Deno.test(`inspectDisk() refuses ${type} over sgdisk's empty table`, { ignore }, async () => {
    await using folder = await tempDir();
    const path = `${folder.path}/disk`;
    const run = async (name: string, args: string[]) => {
      const { success } = await new Deno.Command(name, { args: [...args, path] }).output();
      assert.ok(success, name);
    };
    await Deno.writeFile(path, new Uint8Array());
    await Deno.truncate(path, 320 * MIB);
    await using disk = await openBlockFile(path);
    await run("/sbin/sgdisk", ["--clear"]);
    assert.equal(await contentsOf(disk), "nothing nothing nothing");
    await run(program, flags);
    assert.equal(await contentsOf(disk), "other other other");
    assert.equal((await inspectDisk(disk, "userVolume")).evidence, `its signature is ${type}`);
  });
}
