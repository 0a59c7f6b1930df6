/** Tests the provided extensions of the built image. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { testUnless } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { layerFile } from "$lib/image/mod.ts";
import { EXTENSION_MB, ROOM_MB } from "$lib/image/extension_sizes.ts";
import type { ModuleIndex } from "$lib/kmod/mod.ts";
import { providedNames, readExtensions } from "../../mkimage/extensions/definition.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import { DIST, IMAGE_NAMES } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { verifyImage } from "../../mkimage/verify.ts";
import { noImage } from "./built.ts";

const reason = await noImage();

async function builtManifest(): Promise<ImageManifest> {
  return JSON.parse(await Deno.readTextFile(join(DIST, IMAGE_NAMES.manifest)));
}

/** Returns the paths in a SquashFS image of the built image. */
async function pathsIn(file: string): Promise<string[]> {
  const listing = await run("unsquashfs", ["-l", "-d", "", join(DIST, file)]);
  return listing.split("\n").filter((path) => path.startsWith("/"));
}

testUnless(reason, "each provided extension fits a slot, and talosctl knows its size", async () => {
  const { provided = [], slotBytes = 0, arch, flavor, compression } = await builtManifest();
  const definitions = await readExtensions(await providedNames());
  const expected = definitions.filter(({ modules }) => flavor === "metal" || modules.length === 0);
  const missing = expected.filter(({ name }) => !provided.some((found) => found.name === name));
  assert.deepEqual(missing, []);
  const megabytesOf = async (file: string) => (await Deno.stat(join(DIST, file))).size / 1e6;
  const stubMb = 0.2;
  const roomMb = slotBytes / 1e6 - stubMb - await megabytesOf(IMAGE_NAMES.vmlinuz) -
    await megabytesOf(IMAGE_NAMES.initramfs);
  const isDefaultImage = arch === "amd64" && flavor === "metal" && compression === "strong";
  if (isDefaultImage) assert.ok(Math.abs(roomMb - ROOM_MB) < 1.5, `set ROOM_MB to ${roomMb}`);
  for (const { name } of provided.filter(({ isBuiltIn }) => !isBuiltIn)) {
    const sizeMb = await megabytesOf(layerFile(name));
    assert.ok(sizeMb <= roomMb, name);
    if (!isDefaultImage) continue;
    const differenceMb = Math.abs(sizeMb - (EXTENSION_MB.get(name) ?? Infinity));
    assert.ok(differenceMb < 0.3, `set ${name} in EXTENSION_MB to ${sizeMb}`);
  }
});

testUnless(reason, "each layer has its modules with their dependencies, and licenses", async () => {
  const { provided = [], kernel } = await builtManifest();
  const directory = `/usr/lib/modules/${kernel}`;
  const rootfs = join(DIST, IMAGE_NAMES.rootfs);
  const index: ModuleIndex = JSON.parse(
    await run("unsquashfs", ["-cat", rootfs, `${directory}/index.json`]),
  );
  const names = provided.filter(({ isBuiltIn }) => !isBuiltIn).map(({ name }) => name);
  for (const { name, packages } of await readExtensions(names)) {
    const paths = await pathsIn(layerFile(name));
    const modules = Object.values(index.modules).filter((one) => one.extensions?.includes(name));
    const files = modules.map(({ file }) => `${directory}/${file}`);
    const licenses = packages.map((name) => `/usr/share/doc/${name}/copyright`);
    assert.deepEqual([...files, ...licenses].filter((path) => !paths.includes(path)), [], name);
    for (const needed of modules.flatMap(({ depends }) => depends)) {
      assert.ok(index.modules[needed]!.extensions?.includes(name) ?? true, `${name}: ${needed}`);
    }
  }
});

testUnless(reason, "verifyImage() refuses an image with a changed or a missing layer", async () => {
  await using scratch = await tempDir();
  const changed = layerFile("iscsi-tools");
  for await (const { name } of Deno.readDir(DIST)) {
    if (name !== changed) await Deno.symlink(join(DIST, name), join(scratch.path, name));
  }
  const verify = () => verifyImage(scratch.path, undefined, () => {});
  await assert.rejects(verify, /it contains no ext-iscsi-tools\.raw/);
  const bytes = await Deno.readFile(join(DIST, changed));
  bytes[100_000]! ^= 1;
  await Deno.writeFile(join(scratch.path, changed), bytes);
  await assert.rejects(verify, /Cannot trust ext-iscsi-tools\.raw: its SHA-256/);
});

testUnless(reason, "neither the root filesystem nor an optional layer has ZFS", async () => {
  const { provided = [] } = await builtManifest();
  const layers = provided.filter(({ isBuiltIn }) => !isBuiltIn).map(({ name }) => layerFile(name));
  for (const file of [IMAGE_NAMES.rootfs, ...layers]) {
    assert.deepEqual((await pathsIn(file)).filter((path) => /\/(zfs|spl)\.ko/.test(path)), []);
  }
});
