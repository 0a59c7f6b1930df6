import assert from "node:assert/strict";
import { FakeClock } from "$lib/service/testing.ts";
import { memoryDisk } from "$lib/disk/testing.ts";
import { markWiping, userGpt, writeGpt } from "$lib/disk/mod.ts";
import { testVolume } from "../config/testing.ts";
import {
  type DiskTables,
  placeDisks,
  readTable,
  type UserDisk,
  UserDiskPlaces,
} from "./user_disk_places.ts";
import { userDiskNames } from "./user_disks.ts";

const entry = (device: string, mountpoint: string): UserDisk => ({
  device,
  partitions: [{ size: 0, mountpoint }],
});
const ETCD = entry("/dev/nvme1n1", "/var/lib/etcd");
const DATA = entry("/dev/nvme2n1", "/var/data");
const BOTH = [ETCD, DATA];
/**
 * Builds disk tables from a map of device paths to `<GUID>[@<hardware>]`. The GUID begins with USER
 * if a node has partitioned the disk. `USER-etcd@copy` is a clone on other hardware; `@lvm` has
 * data but no GUID.
 */
const tablesOf = (disks: Record<string, string>): DiskTables =>
  new Map(
    Object.entries(disks).map(([path, disk]) => {
      const [id = "", hardware = `hardware of ${id}`] = disk.split("@");
      return [path, { id: id || undefined, hardware, isUserDisk: id.startsWith("USER") }];
    }),
  );
const NEVER = new AbortController().signal;

/** The disks of a machine, which keeps its STATE volume over reboots. */
async function machine() {
  const directory = await Deno.makeTempDir({ prefix: "places-" });
  const clock = new FakeClock();
  return {
    directory,
    clock,
    log: [] as string[],
    /**
     * Boots with these disks. Returns the devices that the node mounts, or "missing".
     *
     * @param links maps each link in /dev/disk to its device
     * @param failed paths of disks that cannot be mounted
     */
    async boot(
      disks: readonly UserDisk[],
      ids: Record<string, string>,
      after = ids,
      { links = {}, failed = [] }: { links?: Record<string, string>; failed?: string[] } = {},
    ) {
      let current = ids;
      const places = new UserDiskPlaces({
        volume: testVolume(directory),
        readTables: () => Promise.resolve(tablesOf(current)),
        appearMs: 0,
        clock,
        log: (line) => this.log.push(line),
      });
      const found = await places.find(disks, NEVER);
      // The node partitions empty disks.
      current = after;
      const used = found.disks.map(({ device = "" }, i) =>
        found.missing.has(`machine.disks[${i}]`) ? "missing" : links[device] ?? device
      );
      const mounted = used.map((path, i) => [path, `machine.disks[${i}]`] as const)
        .filter(([path]) => path !== "missing" && !failed.includes(path));
      await places.remember(disks, new Map(mounted));
      return used;
    },
    [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }),
  };
}

const FIRST = { "/dev/nvme1n1": "USER-etcd", "/dev/nvme2n1": "USER-data" };
const SWAPPED = { "/dev/nvme1n1": "USER-data", "/dev/nvme2n1": "USER-etcd" };

Deno.test("UserDiskPlaces finds the disks again when the kernel has swapped their names", async () => {
  await using node = await machine();
  assert.deepEqual(await node.boot(BOTH, {}, FIRST), ["/dev/nvme1n1", "/dev/nvme2n1"]);
  assert.deepEqual(node.log, []);
  assert.deepEqual(await node.boot(BOTH, SWAPPED), ["/dev/nvme2n1", "/dev/nvme1n1"]);
  assert.match(
    node.log[0]!,
    /^machine\.disks\[0\]\.device: the disk \/dev\/nvme1n1 is now named \/dev\/nvme2n1$/,
  );
  assert.deepEqual(await node.boot(BOTH, FIRST), ["/dev/nvme1n1", "/dev/nvme2n1"]);
});

Deno.test("UserDiskPlaces never uses another disk with partitions for a missing one", async () => {
  await using node = await machine();
  await node.boot(BOTH, {}, FIRST);
  assert.deepEqual(await node.boot(BOTH, { "/dev/nvme1n1": "USER-data" }), [
    "missing",
    "/dev/nvme1n1",
  ]);
  assert.deepEqual(await node.boot([ETCD], { "/dev/nvme1n1": "system" }), ["missing"]);
  assert.deepEqual(await node.boot([ETCD], SWAPPED), ["/dev/nvme2n1"]);
});

Deno.test("UserDiskPlaces accepts an empty disk in place of a lost one, and either of them later", async () => {
  await using node = await machine();
  await node.boot([ETCD], {}, { "/dev/nvme1n1": "USER-etcd" });
  assert.deepEqual(await node.boot([ETCD], {}, { "/dev/nvme1n1": "new" }), ["/dev/nvme1n1"]);
  assert.deepEqual(await node.boot([ETCD], { "/dev/nvme3n1": "new" }), ["/dev/nvme3n1"]);
  assert.deepEqual(await node.boot([ETCD], { "/dev/nvme1n1": "USER-etcd" }), ["/dev/nvme1n1"]);
});

Deno.test("UserDiskPlaces uses a replacement whose preparation a power failure has interrupted", async () => {
  await using node = await machine();
  await node.boot(BOTH, {}, FIRST);
  // The node has partitioned the new disk, but could not remember it.
  const replaced = { ...FIRST, "/dev/nvme1n1": "USER-new" };
  assert.deepEqual(await node.boot(BOTH, replaced), ["/dev/nvme1n1", "/dev/nvme2n1"]);
  const renamed = { "/dev/nvme1n1": "USER-data", "/dev/nvme2n1": "USER-new" };
  assert.deepEqual(await node.boot(BOTH, renamed), ["/dev/nvme2n1", "/dev/nvme1n1"]);
});

Deno.test("placeDisks() uses the device that the user has set for other mount points", () => {
  const known = { "/dev/nvme1n1 /var/lib/etcd": [{ id: "USER-etcd" }] };
  const corrected = [entry("/dev/nvme2n1", "/var/lib/etcd"), entry("/dev/nvme1n1", "/var/new")];
  const tables = tablesOf(SWAPPED);
  assert.deepEqual(placeDisks(corrected, known, tables), ["/dev/nvme2n1", "/dev/nvme1n1"]);
  // The device name of DATA now belongs to the known disk of ETCD.
  assert.deepEqual(placeDisks([ETCD, DATA], known, tables), ["/dev/nvme2n1", undefined]);
});

Deno.test("UserDiskPlaces uses the configured device names when user-disks.json is damaged", async () => {
  await using node = await machine();
  await node.boot(BOTH, FIRST);
  for (const text of ["", "null", "[", '{"/dev/nvme1n1 /var/lib/etcd":1}']) {
    await Deno.writeTextFile(`${node.directory}/user-disks.json`, text);
    assert.deepEqual(await node.boot([ETCD], SWAPPED), ["/dev/nvme1n1"]);
  }
});

Deno.test("UserDiskPlaces keeps the format of user-disks.json", async () => {
  await using node = await machine();
  const path = `${node.directory}/user-disks.json`;
  const etcd = { "/dev/nvme1n1 /var/lib/etcd": ["old", "blank ", "USER-etcd a  b"] };
  await Deno.writeTextFile(path, JSON.stringify({ ...etcd, "/dev/sdb /var/gone": ["gone c"] }));
  await node.boot(BOTH, { ...FIRST, "/dev/nvme1n1": "USER-etcd@a  b" });
  const data = { "/dev/nvme2n1 /var/data": ["USER-data hardware of USER-data"] };
  const expected = JSON.stringify({ ...etcd, ...data, removed: ["gone c"] });
  assert.equal(await Deno.readTextFile(path), expected);
});

Deno.test("UserDiskPlaces never uses the disk of a link, or of a removed entry, for a missing disk", async () => {
  await using node = await machine();
  const link = entry("/dev/disk/by-id/nvme-x", "/var/data");
  const links = { "/dev/disk/by-id/nvme-x": "/dev/nvme2n1" };
  assert.deepEqual(await node.boot([ETCD, link], {}, FIRST, { links }), Object.keys(FIRST));
  const left = { "/dev/nvme1n1": "USER-data" };
  const moved = { links: { "/dev/disk/by-id/nvme-x": "/dev/nvme1n1" } };
  assert.deepEqual(await node.boot([ETCD, link], left, left, moved), ["missing", "/dev/nvme1n1"]);
  assert.deepEqual(await node.boot([ETCD], left), ["missing"]);
  assert.deepEqual(await node.boot([ETCD], left), ["missing"]);
});

Deno.test("UserDiskPlaces distinguishes a disk from its copies by the hardware", async () => {
  await using node = await machine();
  const [first, second] = Object.keys(FIRST) as [string, string];
  const copied = { [first]: "USER-etcd", [second]: "USER-etcd@copy" };
  await node.boot(BOTH, copied);
  const swapped = { [first]: "USER-etcd@copy", [second]: "USER-etcd" };
  assert.deepEqual(await node.boot(BOTH, swapped), [second, first]);
  assert.deepEqual(await node.boot(BOTH, { [first]: "USER-etcd@copy" }), ["missing", first]);
  // A copy on another disk replaces the original when that is gone.
  assert.deepEqual(await node.boot([ETCD], { [second]: "USER-etcd@new" }), [second]);
});

Deno.test("UserDiskPlaces reports a disk as missing when an LVM volume has its device name", async () => {
  await using node = await machine();
  await node.boot([ETCD], FIRST);
  assert.deepEqual(await node.boot([ETCD], { "/dev/nvme1n1": "@lvm" }), ["missing"]);
});

Deno.test("UserDiskPlaces does not remember a disk that was not mounted", async () => {
  await using node = await machine();
  const [first, second] = Object.keys(FIRST) as [string, string];
  await node.boot([ETCD], { [first]: "stick" }, undefined, { failed: [first] });
  assert.deepEqual(await node.boot([ETCD], { [second]: "stick" }), [first]);
});

Deno.test("readTable() returns a result only for a disk that has data", async () => {
  const size = 512 << 20;
  const disk = memoryDisk(size);
  assert.equal(await readTable(disk), undefined);
  await markWiping(disk);
  assert.equal(await readTable(disk), undefined);
  const gpt = userGpt(disk, [0]);
  await writeGpt(disk, gpt);
  assert.deepEqual(await readTable(disk), { id: gpt.diskId, isUserDisk: true });
  const lvm = memoryDisk(16 << 20);
  await lvm.write(512, new TextEncoder().encode("LABELONE"));
  assert.deepEqual(await readTable(lvm), { id: undefined, isUserDisk: false });
});

Deno.test("UserDiskPlaces waits for a known disk that appears late", async () => {
  await using node = await machine();
  await node.boot([ETCD], FIRST);
  let ids: Record<string, string> = {};
  const places = new UserDiskPlaces({
    volume: testVolume(node.directory),
    readTables: () => Promise.resolve(tablesOf(ids)),
    appearMs: 10_000,
    clock: { sleep: () => Promise.resolve(void (ids = SWAPPED)) },
    log: () => {},
  });
  assert.equal((await places.find([ETCD], NEVER)).disks[0]?.device, "/dev/nvme2n1");
});

Deno.test("userDiskNames() returns the current name of a renamed disk, and none for a missing one", async () => {
  await using node = await machine();
  // These devices exist on every host.
  const disks = [entry("/dev/null", "/var/data")];
  const names = async (ids: Record<string, string>) => [
    ...await userDiskNames(disks, {
      volume: testVolume(node.directory),
      readTables: () => Promise.resolve(tablesOf(ids)),
    }),
  ];
  assert.deepEqual(await names({}), ["null"]);
  await node.boot(disks, { "/dev/null": "USER-data", "/dev/zero": "@lvm" });
  assert.deepEqual(await names({ "/dev/null": "@lvm", "/dev/zero": "USER-data" }), ["zero"]);
  assert.deepEqual(await names({ "/dev/null": "@lvm" }), []);
});
