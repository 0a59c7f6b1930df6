import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { hashFile } from "../files.ts";
import { isOnPath, run } from "../tools.ts";
import { convertDisk } from "./disk_formats.ts";

const DISK_BYTES = 4 << 20;
const ignore = !await isOnPath("qemu-img");

/** Converts a disk twice, and checks that the files are equal. */
async function converted(work: string, format: Parameters<typeof convertDisk>[1]) {
  const hashes = new Set<string>();
  const raw = join(work, "disk.raw");
  const image = join(work, "image");
  for (const seconds of [1_000, 2_000]) {
    await Deno.remove(`${raw}.gz`).catch(() => {});
    await Deno.writeTextFile(raw, "content of the disk ".repeat(100));
    await Deno.truncate(raw, DISK_BYTES);
    await Deno.utime(raw, seconds, seconds);
    await convertDisk(raw, format, image);
    hashes.add((await hashFile(image)).sha256);
  }
  assert.equal(hashes.size, 1);
  const out = join(work, "out");
  await Deno.mkdir(out);
  return { raw, image, out };
}

Deno.test("convertDisk() writes a reproducible tar.gz with only disk.raw", async () => {
  await using scratch = await tempDir();
  const { raw, image, out } = await converted(scratch.path, "tar.gz");
  assert.equal(await run("tar", ["-xvzf", image, "-C", out]), "disk.raw\n");
  await run("cmp", [raw, join(out, "disk.raw")]);
});

Deno.test("convertDisk() writes a reproducible raw.gz", async () => {
  await using scratch = await tempDir();
  const { raw, image } = await converted(scratch.path, "raw.gz");
  await run("sh", ["-c", 'gunzip < "$0" | cmp - "$1"', image, raw]);
});

Deno.test("convertDisk() writes a reproducible VHD of the exact size", { ignore }, async () => {
  await using scratch = await tempDir();
  const { raw, image } = await converted(scratch.path, "vhd");
  assert.equal((await Deno.stat(image)).size, DISK_BYTES + 512);
  // qemu-img refuses a footer with a wrong checksum.
  const info = JSON.parse(await run("qemu-img", ["info", "--output=json", "-f", "vpc", image]));
  assert.equal(info["virtual-size"], DISK_BYTES);
  await run("qemu-img", ["compare", "-f", "vpc", "-F", "raw", image, raw]);
});

Deno.test(
  "convertDisk() writes a reproducible OVA with correct checksums",
  { ignore },
  async () => {
    await using scratch = await tempDir();
    const { raw, image, out } = await converted(scratch.path, "ova");
    assert.equal(await run("tar", ["-xvf", image, "-C", out]), "disk.ovf\ndisk.mf\ndisk.vmdk\n");
    await run("sha256sum", ["--check", "--strict", "disk.mf"], { cwd: out });
    const disk = join(out, "disk.vmdk");
    assert.match(await run("qemu-img", ["info", disk]), /create type: streamOptimized/);
    await run("qemu-img", ["compare", "-f", "vmdk", "-F", "raw", disk, raw]);
    const descriptor = await Deno.readTextFile(join(out, "disk.ovf"));
    assert.ok(descriptor.includes(`ovf:size="${(await Deno.stat(disk)).size}"`));
    assert.match(descriptor, /"guest_rpc\.rpci\.auth\.cmd\.info-set" vmw:value="TRUE"/);
    assert.ok(descriptor.includes(`ovf:capacity="${DISK_BYTES}"`));
  },
);
