import assert from "node:assert/strict";
import { openBlockFile } from "$lib/disk/mod.ts";
import { NO_DISK } from "$lib/config/mod.ts";
import { isAny, openAndRead, readByDisk, readDisk } from "./block_devices.ts";

Deno.test("NO_DISK matches the block devices of pod volumes, which hang while their storage is down", () => {
  const names = ["rbd0", "rbd0p1", "nbd1", "loop0", "dm-0", "sda", "vda1", "nvme0n1p2", "mmcblk0"];
  assert.deepEqual(
    names.filter((name) => !NO_DISK.test(name)),
    ["sda", "vda1", "nvme0n1p2", "mmcblk0"],
  );
});

Deno.test("NO_DISK matches the hidden paths of an NVMe disk, which have no device file", () => {
  const names = ["nvme0c0n1", "nvme10c12n3", "nvme0n1", "nvme10n3p1"];
  assert.deepEqual(names.filter((name) => !NO_DISK.test(name)), ["nvme0n1", "nvme10n3p1"]);
});

Deno.test("readDisk() does not read a disk again while an earlier read hangs", async () => {
  let reads = 0;
  const answer = Promise.withResolvers<string>();
  const read = () => {
    reads++;
    return answer.promise;
  };
  await assert.rejects(readDisk("/dev/sda", read, 1), /the disk did not respond within 0\.001 s/);
  await assert.rejects(readDisk("/dev/sda", read, 1), /a previous read is still pending/);
  assert.equal(reads, 1);
  assert.equal(await readDisk("/dev/sdb", () => Promise.resolve("other")), "other");
  answer.resolve("late");
  await new Promise((resolve) => setTimeout(resolve));
  assert.equal(await readDisk("/dev/sda", read), "late");
});

Deno.test("readDisk() returns a result that arrived while the event loop was blocked", async () => {
  const read = readDisk("/dev/sdc", () => Deno.readTextFile("/proc/uptime"), 200);
  const until = performance.now() + 400;
  while (performance.now() < until);
  assert.match(await read, /^\d+/);
});

Deno.test("readDisk() gives a disk more time although a read with a shorter limit hangs", async () => {
  const answer = Promise.withResolvers<string>();
  const read = () => answer.promise;
  await assert.rejects(readDisk("/dev/sdd", read, 1), /the disk did not respond/);
  const patient = readDisk("/dev/sdd", read, 60_000);
  answer.resolve("slow");
  assert.equal(await patient, "slow");
});

Deno.test("openAndRead() does not wait for a disk that never answers", async () => {
  const directory = await Deno.makeTempDir();
  const path = `${directory}/disk`;
  // Opening a named pipe without a writer hangs, as opening a dead disk does.
  await new Deno.Command("mkfifo", { args: [path] }).output();
  const ended = Promise.withResolvers<void>();
  const open = () => openBlockFile(path).finally(ended.resolve);
  const read = openAndRead("/dev/sde", open, () => Promise.resolve("data"), 1);
  await assert.rejects(read, /the disk did not respond within 0\.001 s/);
  (await Deno.open(path, { write: true })).close();
  await ended.promise;
  await Deno.remove(directory, { recursive: true });
});

Deno.test("readByDisk() reads other disks while one hangs, and delays the partitions of that disk", async () => {
  const dead = Promise.withResolvers<void>();
  const started: string[] = [];
  const read = async (name: string) => {
    started.push(name);
    if (name === "sda" || name === "sdb") await dead.promise;
    return name;
  };
  const names = ["sda", "sda1", "sdb", "sdc", "sdc1"];
  const parentOf = async (name: string) => /^(sd.)\d/.exec(name)?.[1] ?? "block";
  const reading = readByDisk(names, read, parentOf);
  await new Promise((resolve) => setTimeout(resolve));
  assert.deepEqual(started, ["sda", "sdb", "sdc", "sdc1"]);
  dead.resolve();
  assert.deepEqual(await reading, names);
});

Deno.test("readDisk() runs at most 24 reads at a time while many disks hang", async () => {
  const dead = Promise.withResolvers<void>();
  let started = 0;
  const reads = Array.from({ length: 40 }, (_, index) =>
    readDisk(`/dev/dead${index}`, async () => {
      started++;
      await dead.promise;
    }));
  await new Promise((resolve) => setTimeout(resolve));
  assert.equal(started, 24);
  dead.resolve();
  await Promise.all(reads);
  assert.equal(started, 40);
});

Deno.test("isAny() returns true for a matching disk while an earlier disk hangs", async () => {
  const dead = new Promise<boolean>(() => {});
  assert.equal(
    await isAny(["sda", "sdb"], (name) => name === "sda" ? dead : Promise.resolve(true)),
    true,
  );
  assert.equal(await isAny(["sda"], () => Promise.resolve(false)), false);
  assert.equal(await isAny(["sda"], () => Promise.reject(new Error("not ready"))), false);
});
