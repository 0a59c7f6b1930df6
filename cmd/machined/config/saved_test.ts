import assert from "node:assert/strict";
import { join } from "node:path";
import { MAX_CONFIG_BYTES } from "$lib/config/mod.ts";
import { attachLoop } from "$ffi/block_device.ts";
import { mount, unmount } from "$ffi/mount.ts";
import { lacksPath, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { SavedConfig } from "./store.ts";

async function withVolume(
  run: (saved: SavedConfig, directory: string) => Promise<void>,
): Promise<void> {
  await using directory = await tempDir("state-");
  await run(new SavedConfig(directory.path), directory.path);
}

const names = (directory: string) => [...Deno.readDirSync(directory)].map(({ name }) => name);
const text = (bytes: Uint8Array | undefined) => bytes && new TextDecoder().decode(bytes);

Deno.test("SavedConfig saves nothing without a volume", () =>
  withVolume(async (saved, directory) => {
    assert.equal(saved.available, false);
    assert.equal(await saved.read(), undefined);
    await assert.rejects(saved.save("a: 1\n"), /STATE volume is not mounted/);
    await saved.open("/dev/vdb");
    await saved.save("a: 1\n");
    saved.close();
    await assert.rejects(saved.save("a: 2\n"), /STATE volume is not mounted/);
    assert.equal(await Deno.readTextFile(join(directory, "config.yaml")), "a: 1\n");
  }));

Deno.test("SavedConfig saves nothing on a volume with an error until it is opened again", () =>
  withVolume(async (saved) => {
    await saved.open("/dev/vdb");
    saved.fail("no key opens it");
    assert.deepEqual([saved.available, saved.fault], [false, "no key opens it"]);
    await assert.rejects(saved.save("a: 1\n"), /STATE volume is not mounted/);
    await saved.open("/dev/vdb");
    assert.deepEqual([saved.available, saved.fault], [true, undefined]);
  }));

Deno.test("SavedConfig returns the saved text, which only root can read", () =>
  withVolume(async (saved, directory) => {
    await saved.open("/dev/vdb");
    assert.equal(await saved.read(), undefined);
    for (const next of ["a: 1 # fine\n", "b: ü\n"]) {
      await saved.save(next);
      assert.equal(text(await saved.read()), next);
    }
    assert.deepEqual(names(directory), ["config.yaml"]);
    assert.equal((await Deno.stat(join(directory, "config.yaml"))).mode! & 0o777, 0o600);
    assert.equal((await Deno.stat(directory)).mode! & 0o777, 0o700);
  }));

Deno.test("SavedConfig saves other files beside the configuration, which only root can read", () =>
  withVolume(async (saved, directory) => {
    await assert.rejects(saved.saveFile("time", "x"), /STATE volume is not mounted/);
    await saved.open("/dev/vdb");
    assert.equal(await saved.readFile("time", 10), undefined);
    await saved.saveFile("time", "ü");
    assert.equal(await saved.readFile("time", 10), "ü");
    assert.equal((await Deno.stat(join(directory, "time"))).mode! & 0o777, 0o600);
    await saved.removeFile("time");
    await saved.removeFile("time");
    assert.deepEqual(names(directory), []);
  }));

Deno.test("SavedConfig removes only temporary files of an interrupted save", () =>
  withVolume(async (saved, directory) => {
    for (const name of [".tmp-1", "config.yaml", "time"]) {
      await Deno.writeTextFile(join(directory, name), name);
    }
    await saved.open("/dev/vdb");
    assert.deepEqual(names(directory).toSorted(), ["config.yaml", "time"]);
  }));

Deno.test("SavedConfig keeps the old configuration if it cannot save a new one", () =>
  withVolume(async (saved) => {
    await saved.open("/dev/vdb");
    await saved.save("old: 1\n");
    await assert.rejects(
      saved.save("ü".repeat(MAX_CONFIG_BYTES / 2 + 1)),
      /^Error: Cannot save the configuration in ".*config\.yaml" on \/dev\/vdb .*: the new configuration is larger than 4 MiB/,
    );
    assert.equal(text(await saved.read()), "old: 1\n");
  }));

for (
  const [what, fill] of [
    ["bytes", (directory) => {
      using file = Deno.createSync(join(directory, "filling"));
      for (;;) file.writeSync(new Uint8Array(4096));
    }],
    ["inodes", (directory) => {
      // Fill the filesystem with directories until no inode and no block is free.
      Deno.mkdirSync(join(directory, "filling"));
      for (let i = 0;; i++) Deno.mkdirSync(join(directory, "filling", `${i}`));
    }],
  ] as [string, (directory: string) => void][]
) {
  rootTest(
    `SavedConfig keeps the old configuration on a volume without free ${what}, and can save again afterwards`,
    () =>
      withVolume(async (_, directory) => {
        const file = join(directory, "volume");
        const target = join(directory, "mounted");
        await Deno.mkdir(target);
        await Deno.writeFile(file, new Uint8Array());
        await Deno.truncate(file, 100 << 20);
        await output("mkfs.xfs", ["-q", "--unsupported", file]);
        using loop = attachLoop(file, { autoclear: true });
        mount({ source: loop.path, target, type: "xfs" });
        try {
          const saved = new SavedConfig(target);
          await saved.open(loop.path);
          await saved.save("old: 1\n");
          assert.throws(() => fill(target), { code: "ENOSPC" });
          await assert.rejects(
            saved.save(`new: ${"x".repeat(MAX_CONFIG_BYTES / 2)}\n`),
            /\(the previous one is kept\): .*; free some space on the volume and apply .* again$/,
          );
          assert.equal(text(await saved.read()), "old: 1\n");
          assert.deepEqual(names(target).toSorted(), ["config.yaml", "filling"]);
          await Deno.remove(join(target, "filling"), { recursive: true });
          await saved.save("new: 2\n");
          assert.equal(text(await saved.read()), "new: 2\n");
        } finally {
          unmount(target);
        }
      }),
    lacksPath("/dev/loop-control") ?? lacksProgram("mkfs.xfs"),
  );
}
