import assert from "node:assert/strict";
import { type BlockDevice, readGpt, writeGpt } from "$lib/disk/mod.ts";
import { type MemoryDisk, memoryDisk, smallGpt } from "$lib/disk/testing.ts";
import { preparePartitions } from "./partitions.ts";

const MIB = 1 << 20;

function partition(name: string, more: Partial<BlockDevice> = {}): BlockDevice {
  return { name: `vda-${name}`, volumeName: name, disk: "vda", ...PLAIN, ...more };
}
const PLAIN = { readOnly: false, sizeBytes: 100 * MIB, blank: false };
const NODE = ["EFI", "META", "STATE", "EPHEMERAL"].map((name) => partition(name));

/** A small disk with the partitions of a node. */
async function nodeDisk(mib: number): Promise<MemoryDisk> {
  const disk = memoryDisk(mib * MIB);
  await writeGpt(disk, smallGpt(disk.sizeBytes / 512));
  disk.writes.length = 0;
  return disk;
}

/** Runs the task with these devices and returns its actions. */
async function run(disk: MemoryDisk, devices: readonly BlockDevice[] = NODE, broken = false) {
  const lines: string[] = [];
  const done: string[] = [];
  await preparePartitions({
    log: (line) => lines.push(line),
    blockDevices: async () => devices,
    openDisk: async (name) => ({
      ...disk,
      name: `/dev/${name}`,
      [Symbol.asyncDispose]: () => Promise.resolve(),
    }),
    wipe: async (devices) => {
      if (broken) throw new Error("Input/output error");
      done.push(`wipes ${devices.map(({ name }) => name)}`);
    },
  }).run(new AbortController().signal);
  return { lines, done };
}

Deno.test("preparePartitions() writes nothing to an intact disk", async () => {
  const disk = await nodeDisk(16);
  assert.deepEqual(await run(disk), { lines: [], done: [] });
  assert.deepEqual(disk.writes, []);
});

Deno.test("preparePartitions() finishes interrupted wiping, and does not stop the boot if it cannot", async () => {
  const disk = await nodeDisk(16);
  const devices = [...NODE, partition("SPARE", { unfinished: { work: "wipe" } })];
  const { lines, done } = await run(disk, devices);
  assert.deepEqual(done, ["wipes vda-SPARE"]);
  assert.match(lines[0]!, /^\/dev\/vda-SPARE: resuming an interrupted wipe$/);
  const failed = await run(disk, devices, true);
  assert.match(failed.lines[1]!, /^Cannot wipe \/dev\/vda-SPARE: Input\/output error$/);
});

Deno.test("preparePartitions() reports an interrupted installation", async () => {
  const { volumeName: _, ...meta } = partition("META", { unfinished: { work: "install" } });
  const disk = await nodeDisk(16);
  const { lines, done } = await run(disk, [meta]);
  assert.deepEqual([done, disk.writes], [[], []]);
  assert.match(
    lines[0]!,
    /^\/dev\/vda: an installation was interrupted; the next one will start over$/,
  );
});

Deno.test("preparePartitions() restores a damaged table from its other copy", async () => {
  const disk = await nodeDisk(16);
  disk.bytes.fill(0, 512, 1024);
  const { lines } = await run(disk);
  assert.deepEqual(lines, [
    "/dev/vda: restoring the partition table from its other copy: primary table: not found",
  ]);
  assert.equal((await readGpt(disk))?.fault, undefined);
});

Deno.test("preparePartitions() does not stop the boot when the table cannot be written", async () => {
  const disk = await nodeDisk(16);
  disk.bytes.fill(0, 512, 1024);
  const { lines, done } = await run(
    { ...disk, write: () => Promise.reject(new Error("read-only")) },
  );
  assert.equal(lines[1], "/dev/vda: cannot repair the partition table: read-only");
  assert.deepEqual(done, []);
});

Deno.test("preparePartitions() reports foreign disks and leaves them alone", async () => {
  const disk = await nodeDisk(16);
  const unfinished = { work: "wipe" } as const;
  const { lines, done } = await run(disk, [
    ...NODE,
    { name: "sdb", ...PLAIN, foreignVolume: "STATE", xfsLabel: "STATE" },
    { name: "sdc", ...PLAIN, unfinished },
    { name: "sdd", ...PLAIN, talos: "Talos v1.12.6" },
  ]);
  assert.deepEqual(lines, [
    "/dev/sdd contains Talos v1.12.6 and is not used as the system disk",
    "ignoring /dev/sdb: it is labeled STATE but does not belong to this node",
  ]);
  assert.deepEqual(done, []);
});
