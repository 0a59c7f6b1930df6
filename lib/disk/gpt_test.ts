import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { crc32 } from "node:zlib";
import { encodeGpt, type Gpt, HEADER, PARTITION_TYPE, planGpt } from "./gpt.ts";
import { GptError, readGpt, writeGpt } from "./gpt_disk.ts";
import { openBlockFile } from "./block_file.ts";
import { memoryDisk } from "./testing.ts";

const MIB = 1 << 20;
const DISK = { diskId: "5a9e2b1c-0f3d-4c68-9b7a-112233445566", sectorBytes: 512, sectors: 16_384 };
const PLANS = [
  {
    type: PARTITION_TYPE.esp,
    id: "00000000-1111-4222-8333-444444444444",
    name: "EFI",
    sizeBytes: 2 * MIB,
  },
  {
    type: PARTITION_TYPE.linux,
    id: "10000000-1111-4222-8333-444444444444",
    name: "EPHEMERAL",
  },
] as const;
const TABLE = planGpt(DISK, PLANS);

/** Returns an in-memory disk that contains the table. */
async function disk(table: Gpt = TABLE): Promise<ReturnType<typeof memoryDisk>> {
  const made = memoryDisk(table.sectors * table.sectorBytes, table.sectorBytes);
  await writeGpt(made, table);
  return made;
}

/** Changes a header field and updates the checksum. */
function change(bytes: Uint8Array, sector: number, at: number, value: number): void {
  const header = bytes.subarray(sector * 512, sector * 512 + HEADER.size);
  const view = new DataView(header.buffer, header.byteOffset);
  view.setUint32(at, value, true);
  view.setUint32(HEADER.checksum, 0, true);
  view.setUint32(HEADER.checksum, crc32(header), true);
}

const sgdisk = (() => {
  try {
    return execFileSync("sgdisk", ["--version"]).length > 0;
  } catch {
    return false;
  }
})();

/** Registers a test with a file and the real sgdisk. */
function sgdiskTest(name: string, fn: (path: string) => Promise<void>): void {
  Deno.test({
    name: sgdisk ? name : `${name} (skipped: sgdisk is not installed)`,
    ignore: !sgdisk,
    async fn() {
      const path = await Deno.makeTempFile();
      try {
        await Deno.truncate(path, DISK.sectors * DISK.sectorBytes);
        await fn(path);
      } finally {
        await Deno.remove(path);
      }
    },
  });
}

sgdiskTest("writeGpt() writes a table that sgdisk accepts", async (path) => {
  await using blockFile = await openBlockFile(path, { writable: true });
  const partitions = TABLE.partitions.map((one) => ({ ...one, attributes: 5n << 59n | 4n }));
  await writeGpt(blockFile, { ...TABLE, partitions });
  const verdict = execFileSync("sgdisk", ["-v", path], { encoding: "utf8" });
  assert.match(verdict, /No problems found/);
  const second = execFileSync("sgdisk", ["-i", "2", path], { encoding: "utf8" });
  assert.match(second, /GUID code: 0FC63DAF-8483-4772-8E79-3D69D8477DE4/);
  assert.match(second, /unique GUID: 10000000-1111-4222-8333-444444444444/);
  assert.match(second, /First sector: 6144 /);
  assert.match(second, /Last sector: 14335 /);
  assert.match(second, /Attribute flags: 2800000000000004/);
  assert.match(second, /name: 'EPHEMERAL'/);
});

sgdiskTest("readGpt() reads a table that sgdisk wrote", async (path) => {
  execFileSync("sgdisk", [
    ...["-n", "3:2048:4095", "-c", "3:Größe 3", "-t", "3:ef00", "-A", "3:set:2"],
    ...["-u", "3:ABCDEF00-1111-4222-8333-444444444444", "-n", "7:6000:7000", path],
  ]);
  await using blockFile = await openBlockFile(path);
  const reading = await readGpt(blockFile);
  assert.equal(reading?.fault, undefined);
  const [third, seventh] = reading?.gpt.partitions ?? [];
  assert.deepEqual(third, {
    number: 3,
    type: PARTITION_TYPE.esp,
    id: "abcdef00-1111-4222-8333-444444444444",
    name: "Größe 3",
    firstSector: 2048,
    lastSector: 4095,
    attributes: 4n,
  });
  assert.deepEqual([seventh?.number, seventh?.lastSector], [7, 7000]);
});

sgdiskTest(
  "readGpt() and sgdisk read the same table when its first copy is missing",
  async (path) => {
    await using blockFile = await openBlockFile(path, { writable: true });
    await writeGpt(blockFile, TABLE);
    await blockFile.write(512, new Uint8Array(512));
    assert.deepEqual((await readGpt(blockFile))?.gpt, TABLE);
    assert.match(execFileSync("sgdisk", ["-p", path], { encoding: "utf8" }), /EPHEMERAL/);
  },
);

Deno.test("readGpt() reads what writeGpt() wrote, with 512-byte and 4096-byte sectors", async () => {
  for (const sectorBytes of [512, 4096]) {
    const table = planGpt({ ...DISK, sectorBytes }, PLANS);
    assert.deepEqual(await readGpt(await disk(table)), { gpt: table });
  }
});

Deno.test("readGpt() returns undefined for an empty disk, a filesystem and a tiny disk", async () => {
  assert.equal(await readGpt(memoryDisk(MIB)), undefined);
  assert.equal(await readGpt(memoryDisk(new Uint8Array(MIB).fill(0xa5))), undefined);
  for (const size of [0, 1, 512, 1535]) assert.equal(await readGpt(memoryDisk(size)), undefined);
});

Deno.test("readGpt() uses the backup and reports why when the first copy is damaged", async () => {
  for (const at of [512, 520, 532, 600, 1024, 1024 + 130]) {
    const damaged = await disk();
    damaged.bytes[at]! ^= 1;
    const reading = await readGpt(damaged);
    assert.deepEqual(reading?.gpt, TABLE);
    assert.match(reading?.fault ?? "", /^primary table: /);
  }
});

Deno.test("readGpt() reports a damaged backup", async () => {
  const damaged = await disk();
  damaged.bytes[damaged.sizeBytes - 500]! ^= 1;
  const reading = await readGpt(damaged);
  assert.deepEqual(reading?.gpt, TABLE);
  assert.equal(reading?.fault, "backup table: header checksum mismatch");
});

Deno.test("readGpt() uses the other copy when a sector is unreadable", async () => {
  const whole = await disk();
  const failingAt = (...sectors: number[]) => ({
    ...whole,
    read: (offset: number, length: number) =>
      sectors.some((sector) => offset <= sector * 512 && offset + length > sector * 512)
        ? Promise.reject(new Error("I/O error"))
        : whole.read(offset, length),
  });
  const last = DISK.sectors - 1;
  for (const [sector, name] of [[1, "primary"], [5, "primary"], [last, "backup"]] as const) {
    const reading = await readGpt(failingAt(sector));
    assert.deepEqual(reading, { gpt: TABLE, fault: `${name} table: I/O error` });
  }
  await assert.rejects(readGpt(failingAt(1, last)), GptError);
  whole.bytes.fill(0);
  await assert.rejects(readGpt(failingAt(1)), GptError);
});

Deno.test("readGpt() rejects invalid values with correct checksums, naming the disk", async () => {
  for (
    const [at, value, says] of [
      [HEADER.entryCount, 0xffff_ffff, "too many partitions (4294967295, the limit is 1024)"],
      [HEADER.entrySize, 0, "invalid entry size of 0 bytes"],
      [HEADER.entrySize, 0xffff_ff80, "invalid entry size of 4294967168 bytes"],
      [HEADER.entries + 4, 0xffff_ffff, "are outside the disk"],
      [HEADER.entries, 1, "entries at sector 1 are"],
      [HEADER.headerSize, 0xffff_ffff, "invalid header size of 4294967295 bytes"],
      [HEADER.headerSize, 3, "invalid header size of 3 bytes"],
      [HEADER.revision, 0x20000, "unknown revision 0x20000"],
      [HEADER.own, 9, "claims to be in sector 9"],
      [HEADER.lastUsable, 3000, "is outside of the usable sectors 34 to 3000"],
    ] as const
  ) {
    const odd = await disk();
    for (const sector of [1, DISK.sectors - 1]) change(odd.bytes, sector, at, value);
    await assert.rejects(readGpt(odd), (error) => {
      assert.ok(error instanceof GptError);
      assert.match(error.message, /^Cannot read the partition table of \/dev\/test: primary: /);
      assert.ok(error.message.includes(says), error.message);
      return true;
    });
  }
});

Deno.test("readGpt() of a truncated disk returns the table or throws an error naming the disk", async () => {
  const { bytes } = await disk();
  for (let size = 0; size < bytes.length; size += size < 20_000 ? 97 : 99_991) {
    const reading = await readGpt(memoryDisk(bytes.subarray(0, size))).catch((error) => {
      assert.ok(error instanceof GptError && error.message.includes("/dev/test"), String(error));
    });
    if (reading) assert.ok(reading.gpt.partitions.length > 0 && reading.fault);
  }
});

Deno.test("readGpt() never returns a wrong table when bytes are damaged", async () => {
  const damaged = await disk();
  const { head, tail } = encodeGpt(TABLE);
  const end = damaged.sizeBytes - tail.length;
  let seed = 1;
  const randomBelow = (below: number) => (seed = seed * 48_271 % 0x7fff_ffff) % below;
  for (let round = 0; round < 2000; round++) {
    damaged.bytes.set(head);
    damaged.bytes.set(tail, end);
    for (let hits = randomBelow(8); hits >= 0; hits--) {
      const at = randomBelow(head.length + tail.length);
      damaged.bytes[at < head.length ? at : end + at - head.length] = randomBelow(256);
    }
    try {
      const reading = await readGpt(damaged);
      assert.deepEqual(reading?.gpt.partitions, TABLE.partitions);
    } catch (error) {
      assert.ok(error instanceof GptError, String(error));
    }
  }
});

Deno.test("writeGpt() leaves a complete table after a power failure at any write", async () => {
  const made = await disk();
  const updated = { ...TABLE, partitions: TABLE.partitions.slice(0, 1) };
  const before = Uint8Array.from(made.bytes);
  made.writes.length = made.flushes.length = 0;
  await writeGpt(made, updated);
  assert.deepEqual(made.flushes, [1, 2]);
  const image = memoryDisk(before);
  for (const { offset, bytes } of made.writes) {
    for (let at = 0; at < bytes.length; at += 512) {
      image.bytes.set(bytes.subarray(at, at + 512), offset + at);
      const names = (await readGpt(image))?.gpt.partitions.map(({ name }) => name).join();
      assert.ok(names === "EFI,EPHEMERAL" || names === "EFI", names);
    }
  }
  assert.deepEqual(await readGpt(image), { gpt: updated });
});

for (
  const { name, partitions, says } of [
    { name: "that overlap", partitions: [[40, 50], [50, 60]], says: /overlaps partition 2/ },
    { name: "over the first copy", partitions: [[33, 50]], says: /usable sectors 34 to 16350/ },
    { name: "over the backup", partitions: [[40, 16_351]], says: /usable sectors/ },
    { name: "that end before they start", partitions: [[50, 40]], says: /ends before it starts/ },
  ]
) {
  Deno.test(`encodeGpt() rejects partitions ${name}`, () => {
    const made = partitions.map(([firstSector = 0, lastSector = 0], i) => ({
      ...TABLE.partitions[0]!,
      number: i + 1,
      firstSector,
      lastSector,
    }));
    assert.throws(() => encodeGpt({ ...TABLE, partitions: made }), says);
  });
}

Deno.test("encodeGpt() rejects names that are too long and invalid numbers", () => {
  const [first] = TABLE.partitions;
  const one = (more: object) => ({ ...TABLE, partitions: [{ ...first!, ...more }] });
  assert.throws(() => encodeGpt(one({ name: "x".repeat(37) })), /more than 36 characters/);
  assert.throws(() => encodeGpt(one({ number: 129 })), /129 is not a valid partition number/);
  assert.throws(() => encodeGpt(one({ type: "linux" })), /Cannot read "linux" as a GUID/);
});

Deno.test("planGpt() throws with the required size when the disk is too small", () => {
  assert.throws(
    () => planGpt({ ...DISK, sectors: 4096 }, PLANS),
    /it has 2 MiB, but the partitions EFI, EPHEMERAL need 5 MiB/,
  );
  const least = planGpt({ ...DISK, sectors: 5 * 2048 }, PLANS);
  assert.equal(least.partitions[1]?.lastSector, 4 * 2048 - 1);
});

Deno.test("readGpt() reports that a disk was enlarged, and writeGpt() repairs the table", async () => {
  const { bytes } = await disk();
  const larger = memoryDisk(2 * bytes.length);
  larger.bytes.set(bytes);
  const reading = await readGpt(larger);
  assert.equal(reading?.fault, "the backup table is not in the disk's last sector");
  assert.equal(reading?.gpt.sectors, 2 * DISK.sectors);
  await writeGpt(larger, reading!.gpt);
  const repaired = await readGpt(larger);
  assert.equal(repaired?.fault, undefined);
});
