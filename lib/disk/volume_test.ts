import assert from "node:assert/strict";
import type { BlockFile } from "./block_file.ts";
import {
  chooseVolume,
  filesystemBytes,
  formatWithMarker,
  markWiping,
  probe,
  wipeWithMarker,
} from "./volume.ts";
import { type MemoryDisk, memoryDisk } from "./testing.ts";

const SIZE = 64 << 20;
const BLOCK = 4096;

function superblock(label: string, bytes: number): Uint8Array {
  const block = new Uint8Array(512);
  const view = new DataView(block.buffer);
  block.set(new TextEncoder().encode("XFSB"));
  view.setUint32(4, BLOCK);
  view.setBigUint64(8, BigInt(bytes / BLOCK));
  block.set(new TextEncoder().encode(label), 108);
  return block;
}

/** Writes like mkfs.xfs: zeros at both ends, structures in between, no flush. */
function fakeMkfs(disk: BlockFile, label: string) {
  return async (bytes: number) => {
    await disk.write(0, new Uint8Array(128 << 10));
    await disk.write(SIZE - (128 << 10), new Uint8Array(128 << 10));
    await disk.write(0, superblock(label, bytes));
    for (const at of [BLOCK, bytes - BLOCK]) {
      await disk.write(at, new Uint8Array(512).fill(7));
    }
  };
}

/**
 * Yields the disk states that a power failure may leave: everything before a flush, and any part
 * of what was written after it.
 */
function* powerCuts(before: Uint8Array, { writes, flushes }: MemoryDisk): Generator<MemoryDisk> {
  const ends = [0, ...flushes];
  for (const [i, from] of ends.entries()) {
    const later = writes.slice(from, ends[i + 1]);
    for (let kept = 0; kept < 1 << later.length; kept++) {
      const disk = memoryDisk(before);
      for (const { offset, bytes } of writes.slice(0, from)) disk.bytes.set(bytes, offset);
      for (const [j, { offset, bytes }] of later.entries()) {
        if (kept >> j & 1) disk.bytes.set(bytes, offset);
      }
      yield disk;
    }
  }
}

/** Returns what the next boot does with the disk for the volume STATE. */
async function nextBoot(disk: BlockFile): Promise<"wipes" | "formats" | "mounts" | undefined> {
  const found = await probe(disk);
  if (found.unfinished?.work === "wipe") return "wipes";
  const device = { name: "vdb", volumeName: "STATE", readOnly: false, sizeBytes: SIZE, ...found };
  const volume = chooseVolume("STATE", [device]);
  return volume && (volume.format ? "formats" : "mounts");
}

Deno.test("formatWithMarker() leaves a device that gets formatted or mounted after a power failure at any time", async () => {
  const disk = memoryDisk(SIZE);
  const before = disk.bytes.slice();
  assert.equal(await nextBoot(disk), "formats");
  await formatWithMarker(disk, "STATE", fakeMkfs(disk, "STATE"));
  assert.equal(await nextBoot(disk), "mounts");
  const seen: unknown[] = [];
  for (const cut of powerCuts(before, disk)) {
    const action = await nextBoot(cut);
    if (action === "mounts") {
      const markerAt = filesystemBytes(SIZE);
      assert.deepEqual(
        cut.bytes.subarray(0, markerAt),
        disk.bytes.subarray(0, markerAt),
        "the filesystem is complete",
      );
    }
    seen.push(action);
  }
  assert.ok(seen.includes("mounts") && seen.length > 32);
  assert.ok(seen.every((action) => action === "formats" || action === "mounts"));
});

Deno.test("formatWithMarker() resumes an interrupted format", async () => {
  const disk = memoryDisk(SIZE);
  const interrupted = formatWithMarker(disk, "STATE", async (bytes) => {
    await disk.write(bytes - BLOCK, new Uint8Array(512).fill(9));
    throw new Error("no power");
  });
  await assert.rejects(interrupted, /no power/);
  assert.deepEqual((await probe(disk)).unfinished, { work: "format", label: "STATE" });
  await formatWithMarker(disk, "STATE", fakeMkfs(disk, "STATE"));
  assert.equal(await nextBoot(disk), "mounts");
});

Deno.test("wipeWithMarker() leaves a device that is blank or gets wiped again after a power failure", async () => {
  const disk = memoryDisk(SIZE);
  disk.bytes.set(superblock("STATE", SIZE));
  disk.bytes.fill(5, 512);
  const before = disk.bytes.slice();
  await wipeWithMarker(disk, async (from, to) => {
    const half = (from + to) / 2;
    await disk.write(half, new Uint8Array(to - half));
    await disk.write(from, new Uint8Array(half - from));
  });
  assert.ok(disk.bytes.every((byte) => byte === 0));
  const seen = [];
  for (const cut of powerCuts(before, disk)) seen.push(await nextBoot(cut));
  assert.deepEqual(
    [seen[0], [...new Set(seen.slice(1, -1))], seen.at(-1)],
    ["mounts", ["wipes", "formats"], "formats"],
  );
  assert.equal(seen.indexOf("formats"), seen.lastIndexOf("wipes") + 1);
});

Deno.test("markWiping() takes precedence over the marker of a format", async () => {
  const disk = memoryDisk(SIZE);
  await assert.rejects(
    formatWithMarker(disk, "STATE", () => Promise.reject(new Error("no power"))),
  );
  await markWiping(disk);
  assert.deepEqual((await probe(disk)).unfinished, { work: "wipe" });
});

for (
  const { name, head } of [
    { name: "an XFS filesystem that covers the whole device", head: superblock("STATE", SIZE) },
    { name: "another filesystem", head: new Uint8Array(512).fill(0x55) },
    {
      name: "an XFS filesystem that ends one block after the start of the marker",
      head: superblock("", filesystemBytes(SIZE) + BLOCK),
    },
  ]
) {
  Deno.test(`probe() ignores a format marker when the device starts with ${name}`, async () => {
    const disk = memoryDisk(SIZE);
    await assert.rejects(
      formatWithMarker(disk, "STATE", () => Promise.reject(new Error("no power"))),
    );
    disk.bytes.set(head);
    assert.equal((await probe(disk)).unfinished, undefined);
  });
}

Deno.test("probe() reads an intact format marker, and finds none if it is damaged or the device is small", async () => {
  const disk = memoryDisk(SIZE);
  await assert.rejects(
    formatWithMarker(disk, "STATE", () => Promise.reject(new Error("no power"))),
  );
  const marker = disk.bytes.slice(filesystemBytes(SIZE), filesystemBytes(SIZE) + 512);
  const probeWithMarker = (bytes: Uint8Array) => {
    const other = memoryDisk(SIZE);
    other.bytes.set(bytes, filesystemBytes(SIZE));
    return probe(other);
  };
  assert.deepEqual((await probeWithMarker(marker)).unfinished, { work: "format", label: "STATE" });
  assert.equal((await probeWithMarker(marker.with(511, 1))).unfinished, undefined);
  assert.equal((await probeWithMarker(marker.with(0, 1))).unfinished, undefined);
  for (const sizeBytes of [0, 512, 4096, 1 << 20]) {
    assert.equal((await probe(memoryDisk(sizeBytes))).unfinished, undefined, `${sizeBytes} bytes`);
  }
});

Deno.test("probe() finds a volume although the end of its device cannot be read", async () => {
  const disk = memoryDisk(SIZE);
  const damaged = {
    ...disk,
    read: (offset: number, length: number) =>
      offset + length === SIZE ? Promise.reject(new Error("EIO")) : disk.read(offset, length),
  };
  assert.equal((await probe(damaged)).blank, false);
  disk.bytes.set(superblock("STATE", SIZE));
  assert.equal(await nextBoot(damaged), "mounts");
});

Deno.test("probe() finds a LUKS2 volume although a copy of its header cannot be read", async () => {
  const disk = memoryDisk(SIZE);
  const header = (magic: string) => new TextEncoder().encode(magic);
  const damagedAt = (bad: number) => ({
    ...disk,
    read: (offset: number, length: number) =>
      offset <= bad && offset + length > bad
        ? Promise.reject(new Error("EIO"))
        : disk.read(offset, length),
  });
  await assert.rejects(probe(damagedAt(0)), /EIO/);
  for (const [at, magic] of [[0, "LUKS"], [16384, "SKUL"]] as const) {
    disk.bytes.set([...header(magic), 0xba, 0xbe], at);
    disk.bytes.set(header("STATE"), at + 24);
  }
  for (const bad of [0, 16384]) {
    assert.deepEqual(await probe(damagedAt(bad)), { blank: false, luksLabel: "STATE" });
  }
});

Deno.test("probe() finds a volume with a bad sector after its headers", async () => {
  const disk = memoryDisk(SIZE);
  const damaged = {
    ...disk,
    read: (offset: number, length: number) =>
      offset <= 1 << 20 && offset + length > 1 << 20
        ? Promise.reject(new Error("EIO"))
        : disk.read(offset, length),
  };
  assert.equal((await probe(damaged)).blank, false);
  disk.bytes.set(superblock("EPHEMERAL", SIZE));
  assert.equal((await probe(damaged)).xfsLabel, "EPHEMERAL");
});
