import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { isOnPath, run } from "../tools.ts";
import { compressDisk, makeFat } from "./disk.ts";

Deno.test({
  name: "compressDisk() writes to another file system",
  ignore: Deno.build.os !== "linux" || !await isOnPath("xz"),
  async fn() {
    await using scratch = await tempDir();
    await using other = await tempDir("mkimage-test-", "/dev/shm");
    const raw = join(other.path, "disk.raw");
    const output = join(scratch.path, "disk.raw.xz");
    await Deno.writeTextFile(raw, "content");
    await compressDisk(raw, output);
    assert.equal(await run("xz", ["-dc", output]), "content");
  },
});

Deno.test({
  name: "makeFat() creates an EFI partition on a disk of 10 GiB",
  ignore: !await isOnPath("mcopy"),
  async fn() {
    await using scratch = await tempDir();
    const path = join(scratch.path, "disk.raw");
    await Deno.writeTextFile(path, "");
    await Deno.truncate(path, 10 * 2 ** 30);
    const place = { offsetBytes: 2 ** 20, sizeBytes: 512 * 2 ** 20 };
    const files = [["/EFI/a", new TextEncoder().encode("content")]] as const;
    await makeFat(path, files, { ...place, label: "EFI", bits: 32, epochSeconds: 1e9 });
    assert.equal(await run("mtype", ["-i", `${path}@@1M`, "::/EFI/a"]), "content");
  },
});
