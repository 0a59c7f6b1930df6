import assert from "node:assert/strict";
import { decodeMeta, encodeMeta, type MetaValues, readMeta, writeMeta } from "./meta.ts";
import { memoryDisk } from "./testing.ts";

const SIZE = 16 * 1024;
const HALF = SIZE / 2;

/** Returns META values from strings. */
function values(texts: Readonly<Record<number, string>>): MetaValues {
  return new Map(
    Object.entries(texts).map((
      [number, text],
    ) => [Number(number), new TextEncoder().encode(text)]),
  );
}

function texts(read: MetaValues): Record<number, string> {
  return Object.fromEntries([...read].map((
    [number, bytes],
  ) => [number, new TextDecoder().decode(bytes)]));
}

const OLD = { 6: "A", 7: "registry.test/installer:v1 ".repeat(60) };
const NEW = { 6: "B", 8: "preserve ".repeat(200) };

/** Returns a disk to which each set of values was written in turn. */
async function written(...all: Readonly<Record<number, string>>[]) {
  const disk = memoryDisk(SIZE);
  for (const one of all) await writeMeta(disk, values(one));
  return disk;
}

Deno.test("readMeta() of a partition that was never written returns no values and no fault", async () => {
  assert.deepEqual(await readMeta(memoryDisk(SIZE)), { values: new Map() });
});

Deno.test("readMeta() returns the values of the last writeMeta()", async () => {
  const disk = await written(OLD, NEW, {}, { 65_535: "", 1: "x" });
  const { values: read, fault } = await readMeta(disk);
  assert.deepEqual(texts(read), { 1: "x", 65_535: "" });
  assert.equal(fault, undefined);
});

Deno.test("writeMeta() leaves the old or the new values after a power failure at any byte", async () => {
  for (const before of [[OLD], [NEW, OLD]]) {
    const disk = await written(...before);
    const image = memoryDisk(disk.bytes);
    disk.writes.length = disk.flushes.length = 0;
    await writeMeta(disk, values(NEW));
    assert.deepEqual(disk.flushes, [1, 2]);
    const seen = new Set<string>();
    for (const { offset, bytes } of disk.writes) {
      for (let at = 0; at < bytes.length; at++) {
        image.bytes[offset + at] = bytes[at]!;
        const read = JSON.stringify(texts((await readMeta(image)).values));
        seen.add(read);
        assert.ok([JSON.stringify(OLD), JSON.stringify(NEW)].includes(read), `byte ${at}`);
      }
    }
    assert.equal(seen.size, 2);
    assert.deepEqual(await readMeta(image), { values: values(NEW) });
  }
});

Deno.test("writeMeta() replaces a damaged copy first, so that one copy is always valid", async () => {
  for (const damaged of [0, HALF]) {
    const disk = await written(OLD);
    disk.bytes[damaged] = 0;
    const image = memoryDisk(disk.bytes);
    disk.writes.length = 0;
    await writeMeta(disk, values(NEW));
    // The power fails during the first write.
    const [{ offset, bytes }] = disk.writes as [{ offset: number; bytes: Uint8Array }];
    image.bytes.set(bytes.subarray(0, 100), offset);
    assert.deepEqual(texts((await readMeta(image)).values), OLD);
  }
});

Deno.test("writeMeta() leaves valid values when sectors are written in any order or not at all", async () => {
  let seed = 7;
  const randomBelow = (below: number) => (seed = seed * 48_271 % 0x7fff_ffff) % below;
  for (let round = 0; round < 300; round++) {
    const disk = await written(OLD);
    const image = memoryDisk(disk.bytes);
    disk.writes.length = 0;
    await writeMeta(disk, values(NEW));
    // The second copy is written only after the flush.
    const [write] = disk.writes;
    for (let at = 0; at < write!.bytes.length; at += 512) {
      if (randomBelow(2) === 0) {
        image.bytes.set(write!.bytes.subarray(at, at + 512), write!.offset + at);
      }
    }
    const read = JSON.stringify(texts((await readMeta(image)).values));
    assert.ok([JSON.stringify(OLD), JSON.stringify(NEW)].includes(read));
  }
});

Deno.test("readMeta() returns all values when one sector or one copy is zeroed", async () => {
  const whole = await written(OLD, NEW);
  const damages = Array.from({ length: SIZE / 512 }, (_, i) => [i * 512, (i + 1) * 512] as const);
  for (const [from, to] of [...damages, [0, HALF] as const, [HALF, SIZE] as const]) {
    const disk = memoryDisk(whole.bytes);
    disk.bytes.fill(0, from, to);
    assert.deepEqual(texts((await readMeta(disk)).values), NEW);
    await writeMeta(disk, values(OLD));
    assert.deepEqual(await readMeta(disk), { values: values(OLD) });
  }
});

Deno.test("readMeta() names the disk and both faults when no copy is valid", async () => {
  const disk = await written(OLD);
  disk.bytes[100]! ^= 1;
  disk.bytes[HALF] = 0;
  const { values: read, fault } = await readMeta(disk);
  assert.equal(read.size, 0);
  assert.equal(
    fault,
    "Cannot read all of META on /dev/test: first copy: checksum mismatch; " +
      "second copy: unknown format",
  );
  await writeMeta(disk, values(NEW));
  assert.deepEqual(await readMeta(disk), { values: values(NEW) });
});

Deno.test("readMeta() uses the other copy when a sector is unreadable", async () => {
  const disk = await written(OLD);
  const read: typeof disk.read = (offset, length) =>
    offset === 0 ? Promise.reject(new Error("I/O error")) : disk.read(offset, length);
  const reading = await readMeta({ ...disk, read });
  assert.deepEqual(texts(reading.values), OLD);
  assert.match(reading.fault ?? "", /first copy: I\/O error$/);
  assert.equal(reading.isUnreadable, undefined);
});

Deno.test("writeMeta() overwrites removed values completely", async () => {
  const secret = "a passphrase".repeat(100);
  const disk = await written({ 1: "kept", 9: secret }, { 1: "kept" });
  assert.ok(!new TextDecoder("latin1").decode(disk.bytes).includes("passphrase"));
  assert.deepEqual(texts((await readMeta(disk)).values), { 1: "kept" });
});

Deno.test("writeMeta() rejects values that are too large and keeps the old ones", async () => {
  const disk = await written(OLD);
  await assert.rejects(
    writeMeta(disk, values({ 1: "x".repeat(HALF) })),
    /Cannot write META: 8250 bytes are needed, but only 8192 are available/,
  );
  assert.deepEqual(texts((await readMeta(disk)).values), OLD);
  await assert.rejects(writeMeta(disk, values({ 0: "" })), /0 is not a valid key/);
});

Deno.test("decodeMeta() never returns wrong values for truncated or damaged bytes", () => {
  const bytes = encodeMeta({ generation: 3n, values: values(OLD) });
  for (let size = 1; size < bytes.length; size++) {
    assert.equal(typeof decodeMeta(bytes.subarray(0, size)), "string", `${size} bytes`);
  }
  for (let at = 0; at < bytes.length; at++) {
    const changed = Uint8Array.from(bytes);
    changed[at]! ^= 0x40;
    assert.equal(typeof decodeMeta(changed), "string", `byte ${at}`);
  }
});
