/** Checks the disk of the built image with third-party tools. */
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { hashFile } from "../../mkimage/files.ts";
import { isOnPath, run } from "../../mkimage/tools.ts";
import { diskSkipReason, makeDisk } from "../support/disk_image.ts";
import { noImage } from "./built.ts";

const missing = await noImage() ?? await diskSkipReason() ??
  (await isOnPath("sgdisk") ? undefined : "sgdisk is not installed");

Deno.test({
  name: `mkimage disk is reproducible, and sgdisk and mdir can read the disk${
    missing === undefined ? "" : ` (skipped: ${missing})`
  }`,
  ignore: missing !== undefined,
  async fn() {
    await using scratch = await tempDir();
    const hashes: string[] = [];
    let path = "";
    for (let i = 0; i < 2; i++) {
      path = await makeDisk(scratch.path, 640 * 2 ** 20);
      hashes.push((await hashFile(path)).sha256);
    }
    assert.equal(hashes[0], hashes[1]);
    const table = await run("sgdisk", ["-v", "-p", path]);
    assert.match(table, /No problems found/);
    const names = table.match(/\w+$/gm)?.slice(-4);
    assert.deepEqual(names, ["EFI", "META", "STATE", "EPHEMERAL"]);
    const files = await run("mdir", ["-i", `${path}@@1M`, "-/", "-b", "::/"]);
    assert.deepEqual(files.trim().split("\n").filter((name) => !name.endsWith("/")).sort(), [
      "::/EFI/BOOT/BOOTX64.EFI",
      "::/EFI/slots/a.efi",
      "::/licences/grub.txt",
      "::/licences/systemd-boot-efi.txt",
      "::/loader/entries/slot-a.conf",
      "::/loader/grub.cfg",
      "::/loader/grub.env",
      "::/loader/loader.conf",
    ]);
  },
});
