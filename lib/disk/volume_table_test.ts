import assert from "node:assert/strict";
import { writeGpt } from "./gpt_disk.ts";
import { memoryDisk, smallGpt } from "./testing.ts";
import { markWiping } from "./volume.ts";
import {
  freeRange,
  newPartition,
  readVolumeTable,
  resized,
  withPartition,
} from "./volume_table.ts";

const MIB = 1 << 20;

/** Returns a disk of 32 MiB with partitions of 4 MiB. */
async function diskWith(...names: string[]) {
  const disk = memoryDisk(32 * MIB);
  let { gpt } = await readVolumeTable(disk);
  for (const name of names) gpt = withPartition(gpt, newPartition(gpt, name, 4 * MIB)!);
  await writeGpt(disk, gpt);
  return { disk, gpt };
}

Deno.test("readVolumeTable() tells blank disks and volumes from other data", async () => {
  const contentOf = async (disk: ReturnType<typeof memoryDisk>, at?: number) => {
    if (at !== undefined) disk.bytes.fill(1, at, at + 512);
    return (await readVolumeTable(disk)).content;
  };
  assert.equal(await contentOf(memoryDisk(32 * MIB)), "nothing");
  assert.equal(await contentOf(memoryDisk(32 * MIB), 31 * MIB), "other");
  assert.equal(await contentOf((await diskWith("u-a", "r-b", "EPHEMERAL")).disk), "volumes");
  assert.equal(await contentOf((await diskWith()).disk), "volumes");
  assert.equal(await contentOf((await diskWith()).disk, MIB), "other", "a deleted partition");
  assert.equal(await contentOf((await diskWith("u-a", "data")).disk), "other");
  assert.equal(await contentOf((await diskWith("u-a")).disk, 0), "other", "an overwritten table");
  const node = memoryDisk(32 * MIB);
  await writeGpt(node, smallGpt(32 * MIB / 512));
  assert.equal(await contentOf(node), "other");
  const { disk: interrupted } = await diskWith("u-a");
  await markWiping(interrupted);
  assert.equal(await contentOf(interrupted), "nothing");
});

Deno.test("newPartition() uses the largest free range and the lowest free number", async () => {
  const { gpt } = await diskWith("u-a", "u-b", "u-c");
  const gap = { ...gpt, partitions: gpt.partitions.filter(({ name }) => name !== "u-b") };
  const last = newPartition(gap, "u-d", Infinity)!;
  assert.deepEqual([last.number, last.firstSector, last.lastSector], [2, 13 * 2048, 31 * 2048 - 1]);
  assert.deepEqual(freeRange(withPartition(gap, last)), { firstSector: 5 * 2048, bytes: 4 * MIB });
  assert.equal(newPartition(gap, "u-d", MIB - 1), undefined);
});

Deno.test("resized() ends before the next partition and before the end of the disk", async () => {
  const { gpt } = await diskWith("u-a", "u-b");
  const ends = gpt.partitions.map((one) => resized(gpt, one, () => Infinity).lastSector + 1);
  assert.deepEqual(ends, [5 * 2048, 31 * 2048]);
  assert.deepEqual(resized(gpt, gpt.partitions[0]!, (bytes) => bytes / 2), gpt.partitions[0]);
  assert.equal(resized(gpt, gpt.partitions[1]!, (bytes) => bytes / 2).lastSector + 1, 18 * 2048);
});
