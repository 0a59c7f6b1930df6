import assert from "node:assert/strict";
import { basename } from "node:path";
import { openBlockFile, probe } from "$lib/disk/mod.ts";
import { Fd, O } from "$ffi/fd.ts";
import { attachLoop } from "$ffi/block_device.ts";
import { lacksPath, rootTest } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { wipeDevices } from "./partitions.ts";

const SIZE = 8 << 20;

/** Calls `work` with two devices full of data. */
async function withDevices(work: (paths: readonly string[]) => Promise<void>): Promise<void> {
  await using directory = await tempDir("wipe-");
  using stack = new DisposableStack();
  const paths: string[] = [];
  for (const name of ["one", "two"]) {
    const file = `${directory.path}/${name}`;
    await Deno.writeFile(file, new Uint8Array(SIZE).fill(7));
    paths.push(stack.use(attachLoop(file, { autoclear: true })).path);
  }
  await work(paths);
}

const devices = (paths: readonly string[]) =>
  paths.map((path) => ({ name: basename(path), sizeBytes: SIZE }));

async function probePath(path: string) {
  await using blockFile = await openBlockFile(path, { sizeBytes: SIZE });
  return await probe(blockFile);
}

rootTest(
  "wipeDevices() overwrites all devices, and logs that",
  () =>
    withDevices(async (paths) => {
      const lines: string[] = [];
      const { signal } = new AbortController();
      await wipeDevices(devices(paths), { log: (line) => lines.push(line), signal });
      assert.deepEqual(lines, paths.map((path) => `wiped ${path}`));
      for (const path of paths) {
        assert.ok((await Deno.readFile(path)).every((byte) => byte === 0));
      }
    }),
  lacksPath("/dev/loop-control"),
);

/** An offset between the start and the end of a partition of 1 GiB. */
const MIDDLE = 900 << 20;

for (
  const [what, disk, want] of [
    ["stops in the data of a partition after the time limit, and leaves it blank", "sda", 7],
    ["overwrites all of a disk, however long it takes", undefined, 0],
  ] as const
) {
  rootTest(`wipeDevices() ${what}`, async () => {
    const path = await Deno.makeTempFile({ prefix: "wipe-" });
    try {
      const sizeBytes = 1 << 30;
      await Deno.truncate(path, sizeBytes);
      using loop = attachLoop(path, { autoclear: true });
      await using device = await openBlockFile(loop.path, { writable: true, sizeBytes });
      const data = new Uint8Array(4096).fill(7);
      for (const at of [0, 100 << 20, MIDDLE, sizeBytes - 4096]) await device.write(at, data);
      await device.flush();
      const one = { name: basename(loop.path), sizeBytes, ...(disk ? { disk } : {}) };
      const lines: string[] = [];
      const { signal } = new AbortController();
      await wipeDevices([one], { log: (line) => lines.push(line), signal, partitionMs: 0 });
      assert.equal((await probe(device)).blank, true);
      assert.deepEqual(await device.read(100 << 20, 4096), new Uint8Array(4096));
      assert.deepEqual(await device.read(MIDDLE, 4096), new Uint8Array(4096).fill(want));
      assert.match(lines[0]!, disk ? /^wiped \S+ \(headers, keys, and / : /^wiped \S+$/);
    } finally {
      await Deno.remove(path);
    }
  }, lacksPath("/dev/loop-control"));
}

rootTest(
  "wipeDevices() leaves markers on all devices if it is interrupted",
  () =>
    withDevices(async (paths) => {
      const signal = AbortSignal.abort(new Error("no power"));
      await assert.rejects(wipeDevices(devices(paths), { log: () => {}, signal }), /no power/);
      for (const path of paths) {
        assert.deepEqual((await probePath(path)).unfinished, { work: "wipe" }, path);
      }
    }),
  lacksPath("/dev/loop-control"),
);

rootTest(
  "wipeDevices() changes nothing if one device is in use, and reports it",
  () =>
    withDevices(async (paths) => {
      using _user = Fd.open(paths[1]!, O.RDONLY | O.EXCL);
      const { signal } = new AbortController();
      const all = wipeDevices(devices(paths), { log: () => {}, signal });
      await assert.rejects(all, { message: `Cannot wipe ${paths[1]}: in use` });
      for (const path of paths) {
        assert.ok((await Deno.readFile(path)).every((byte) => byte === 7), path);
      }
    }),
  lacksPath("/dev/loop-control"),
);
