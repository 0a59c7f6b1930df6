import assert from "node:assert/strict";
import type { Gpt } from "./gpt.ts";
import { readGpt, writeGpt } from "./gpt_disk.ts";
import {
  finishInstallation,
  ignoreInterruptedInstallations,
  isInstallationInterrupted,
  markInstallation,
  nodeGpt,
} from "./node_disks.ts";
import { targetFault } from "./overwrite.ts";
import { type BlockDevice, probe } from "./volume.ts";
import { memoryDisk, smallGpt } from "./testing.ts";

const MIB = 1 << 20;

/** Returns the partitions of the disk as the kernel and the probe report them. */
async function devicesOf(disk: ReturnType<typeof memoryDisk>): Promise<BlockDevice[]> {
  const { partitions } = (await readGpt(disk))!.gpt;
  return await Promise.all(partitions.map(async ({ number, name, firstSector, lastSector }) => {
    const sizeBytes = (lastSector - firstSector + 1) * 512;
    const read = (offset: number, length: number) => disk.read(firstSector * 512 + offset, length);
    return {
      name: `vda${number}`,
      volumeName: name,
      disk: "vda",
      readOnly: false,
      sizeBytes,
      ...await probe({ sizeBytes, read }),
    };
  }));
}

/** Writes the start of a FAT filesystem, as the installer does before it finishes. */
function writeEfi(disk: ReturnType<typeof memoryDisk>, { partitions }: Gpt): void {
  disk.bytes[partitions[0]!.firstSector * 512] = 0xeb;
}

const namesOf = (devices: readonly BlockDevice[]) => devices.map(({ volumeName }) => volumeName);
const NAMES = ["EFI", "META", "STATE", "EPHEMERAL"];

Deno.test("isInstallationInterrupted() returns true as soon as a marked disk has a partition table", async () => {
  const after = memoryDisk(16 * MIB);
  const gpt = smallGpt(after.sizeBytes / 512);
  await markInstallation(after, gpt);
  await writeGpt(after, gpt);
  assert.deepEqual(after.flushes, [1, 2, 4, 6, 7, 8]);
  const disk = memoryDisk(16 * MIB);
  const seen: boolean[] = [];
  for (const { offset, bytes } of after.writes) {
    disk.bytes.set(bytes, offset);
    seen.push(await isInstallationInterrupted(disk));
  }
  // Without a table the ends of the disk are blank, which also allows an installation.
  assert.deepEqual(seen, [...Array(6).fill(false), true, true]);
});

Deno.test("markInstallation() erases the superblocks of earlier STATE and EPHEMERAL volumes", async () => {
  const disk = memoryDisk(16 * MIB);
  const gpt = smallGpt(disk.sizeBytes / 512);
  for (const { firstSector } of gpt.partitions.slice(2)) {
    disk.bytes.set(new TextEncoder().encode("XFSB"), firstSector * 512);
  }
  await markInstallation(disk, gpt);
  await writeGpt(disk, gpt);
  await finishInstallation(disk, gpt);
  const volumes = (await devicesOf(disk)).slice(2);
  assert.deepEqual(volumes.map(({ volumeName, blank }) => [volumeName, blank]), [
    ["STATE", true],
    ["EPHEMERAL", true],
  ]);
});

Deno.test("finishInstallation() removes the marker, so that the partitions are used as volumes", async () => {
  const disk = memoryDisk(16 * MIB);
  const gpt = smallGpt(disk.sizeBytes / 512);
  await markInstallation(disk, gpt);
  await writeGpt(disk, gpt);
  assert.deepEqual(
    namesOf(ignoreInterruptedInstallations(await devicesOf(disk))),
    Array(4).fill(undefined),
  );
  writeEfi(disk, gpt);
  await finishInstallation(disk, gpt);
  assert.equal(await isInstallationInterrupted(disk), false);
  const devices = await devicesOf(disk);
  assert.deepEqual(ignoreInterruptedInstallations(devices), devices);
  assert.deepEqual(namesOf(devices), NAMES);
  assert.equal(devices[1]?.blank, true);
});

for (const label of ["STATE", "EPHEMERAL"]) {
  Deno.test(`isInstallationInterrupted() ignores the marker when ${label} has contents`, async () => {
    const disk = memoryDisk(16 * MIB);
    const gpt = smallGpt(disk.sizeBytes / 512);
    await markInstallation(disk, gpt);
    await writeGpt(disk, gpt);
    const { firstSector } = gpt.partitions.find(({ name }) => name === label)!;
    disk.bytes[firstSector * 512] = 1;
    assert.equal(await isInstallationInterrupted(disk), false);
    assert.deepEqual(namesOf(ignoreInterruptedInstallations(await devicesOf(disk))), NAMES);
  });
}

Deno.test("ignoreInterruptedInstallations() checks each disk separately", () => {
  const partition = (disk: string, volumeName: string, more: Partial<BlockDevice> = {}) => ({
    name: `${disk}-${volumeName}`,
    disk,
    volumeName,
    readOnly: false,
    sizeBytes: MIB,
    blank: true,
    ...more,
  });
  const markedMeta = partition("vda", "META", { blank: false, unfinished: { work: "install" } });
  const devices = [
    { name: "vda", readOnly: false, sizeBytes: MIB, blank: false },
    ...[markedMeta, partition("vda", "STATE"), partition("vda", "EPHEMERAL")],
    ...["META", "STATE", "EPHEMERAL"].map((name) => partition("vdb", name)),
  ];
  const names = namesOf(ignoreInterruptedInstallations(devices));
  assert.deepEqual(names.slice(1), [...Array(3).fill(undefined), "META", "STATE", "EPHEMERAL"]);
});

Deno.test("targetFault() accepts a disk with an interrupted installation", async () => {
  const disk = memoryDisk(640 * MIB);
  const gpt = nodeGpt(disk);
  await markInstallation(disk, gpt);
  await writeGpt(disk, gpt);
  assert.equal(await targetFault(disk, false), undefined);
  writeEfi(disk, gpt);
  await finishInstallation(disk, gpt);
  assert.match(await targetFault(disk, false) ?? "", /^it is not blank/);
});

Deno.test("targetFault() accepts a disk after a reset has erased all its partitions", async () => {
  const disk = memoryDisk(640 * MIB);
  const gpt = nodeGpt(disk);
  await writeGpt(disk, gpt);
  // As after the reset: only the partition table is left.
  assert.deepEqual(
    namesOf(ignoreInterruptedInstallations(await devicesOf(disk))),
    Array(4).fill(undefined),
  );
  assert.equal(await targetFault(disk, false), undefined);
  for (const { name, firstSector } of gpt.partitions) {
    disk.bytes[firstSector * 512] = 1;
    assert.deepEqual(namesOf(ignoreInterruptedInstallations(await devicesOf(disk))), NAMES, name);
    assert.match(await targetFault(disk, false) ?? "", /^it is not blank/, name);
    disk.bytes[firstSector * 512] = 0;
  }
});

for (const [place, offset] of [["start", 0], ["end", 640 * MIB - 1]] as const) {
  Deno.test(`targetFault() refuses a disk with data only at its ${place}, unless it may be wiped`, async () => {
    const disk = memoryDisk(640 * MIB);
    disk.bytes[offset] = 1;
    assert.match(await targetFault(disk, false) ?? "", /^it is not blank/);
    assert.equal(await targetFault(disk, true), undefined);
  });
}
