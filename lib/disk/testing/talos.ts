/** Creates disk images with Talos' layouts. No Talos program takes part, and none is on them. */
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { dirname, join } from "node:path/posix";
import { exists, tempDir } from "$lib/files/mod.ts";
import { openBlockFile } from "../block_file.ts";
import { PARTITION_TYPE, planGpt } from "../gpt.ts";
import { partitionFile, readGpt, writeGpt } from "../gpt_disk.ts";

const MIB = 1 << 20;

/** Whether this host lacks the programs for `makeFatWith()`. */
export const LACKS_FAT_TOOLS: boolean = !await exists("/sbin/mkfs.vfat") ||
  !await exists("/usr/bin/mcopy");

/** The names of partitions, and their sizes in MiB. */
export type Layout = readonly (readonly [name: string, mib: number])[];

const DATA: Layout = [["STATE", 100], ["EPHEMERAL", 320]];
const GRUB_IMAGE: Layout = [["EFI", 100], ["BIOS", 1], ["BOOT", 1000], ["META", 1]];
const UKI_IMAGE: Layout = [["EFI", 2101], ["META", 1]];

/** Talos' system disks. Since 1.8, an image gets STATE and EPHEMERAL at its first boot. */
export const TALOS_LAYOUTS = {
  "GRUB in 0.9": [["EFI", 100], ["BIOS", 1], ["BOOT", 300], ["META", 1], ...DATA],
  "GRUB": [...GRUB_IMAGE, ...DATA],
  "a GRUB image": GRUB_IMAGE,
  "systemd-boot in 1.7": [["EFI", 1101], ["META", 1], ...DATA],
  "systemd-boot": [...UKI_IMAGE, ...DATA],
  "a systemd-boot image": UKI_IMAGE,
} as const satisfies Record<string, Layout>;

/** The boot files of Talos 1.12.6 with systemd-boot. */
export const TALOS_BOOT_FILES = [
  "loader/loader.conf",
  "EFI/boot/BOOTX64.efi",
  "EFI/Linux/Talos-v1.12.6.efi",
] as const;

/** Creates a sparse image with blank partitions. */
export async function partitionImage(path: string, layout: Layout): Promise<void> {
  const sizeBytes = layout.reduce((sum, [, mib]) => sum + mib, 2) * MIB;
  await Deno.writeFile(path, new Uint8Array());
  await Deno.truncate(path, sizeBytes);
  const plans = layout.map(([name, mib]) => ({
    name,
    type: name === "EFI" ? PARTITION_TYPE.esp : PARTITION_TYPE.linux,
    id: crypto.randomUUID(),
    sizeBytes: mib * MIB,
  }));
  const geometry = { diskId: crypto.randomUUID(), sectorBytes: 512, sectors: sizeBytes / 512 };
  await using disk = await openBlockFile(path, { writable: true });
  await writeGpt(disk, planGpt(geometry, plans));
}

/** Replaces a partition's content. `fill` gets an empty file with the size of that partition. */
export async function fillPartition(
  path: string,
  name: string,
  fill: (file: string) => Promise<unknown>,
): Promise<void> {
  await using disk = await openBlockFile(path);
  const { gpt } = (await readGpt(disk))!;
  const place = gpt.partitions.find((partition) => partition.name === name)!;
  await using work = await tempDir();
  const file = join(work.path, "partition");
  await Deno.writeFile(file, new Uint8Array());
  await Deno.truncate(file, partitionFile(disk, gpt, place).sizeBytes);
  await fill(file);
  const seek = `seek=${place.firstSector * 512 / MIB}`;
  // Reading the unused gigabytes of EFI would take seconds.
  const limit = name === "EFI" ? ["count=16"] : [];
  await run("dd", [`if=${file}`, `of=${path}`, "bs=1M", seek, ...limit, "conv=notrunc,sparse"]);
}

/** Formats a file with FAT, and creates small files in it. */
export async function makeFatWith(
  file: string,
  paths: readonly string[],
  options: readonly string[] = ["-F", "32"],
): Promise<void> {
  await run("/sbin/mkfs.vfat", [...options, "-n", "EFI", file]);
  await using work = await tempDir();
  for (const path of paths) {
    await Deno.mkdir(dirname(join(work.path, path)), { recursive: true });
    await Deno.writeTextFile(join(work.path, path), "made by a test\n");
  }
  const roots = [...new Set(paths.map((path) => join(work.path, path.split("/")[0]!)))];
  if (roots.length > 0) await run("mcopy", ["-s", "-i", file, ...roots, "::"]);
}

/** Returns the content of a META partition in Talos' format, without values. */
export function talosMeta(): Uint8Array {
  const copy = new Uint8Array(256 << 10);
  copy.set(Uint8Array.fromHex("5a4b3c2d"));
  copy.set(Uint8Array.fromHex("a5b4c3d2"), copy.length - 4);
  copy.set(createHash("sha256").update(copy).digest(), copy.length - 36);
  const meta = new Uint8Array(MIB);
  meta.set(copy);
  meta.set(copy, copy.length);
  return meta;
}

/** Changes an image as the `reset` of this Talos release does on a disk without discard. */
export async function resetLikeTalos(path: string, release: "1.7" | "1.12"): Promise<void> {
  await using disk = await openBlockFile(path, { writable: true });
  await disk.write(0, new Uint8Array(MIB));
  if (release === "1.12") await disk.write(disk.sizeBytes - MIB, new Uint8Array(MIB));
}

/** Deletes all partitions from an image's table, and leaves their data. */
export async function deletePartitions(path: string): Promise<void> {
  await using disk = await openBlockFile(path, { writable: true });
  const { gpt } = (await readGpt(disk))!;
  await writeGpt(disk, { ...gpt, partitions: [] });
}

/** Encrypts a file with Argon2id, as Talos does, but with little memory and few iterations. */
export async function encryptLikeTalos(file: string, passphrase: string): Promise<void> {
  await using work = await tempDir();
  const key = join(work.path, "key");
  await Deno.writeTextFile(key, passphrase);
  const cost = ["--pbkdf-memory", "32", "--pbkdf-force-iterations", "4"];
  const format = ["luksFormat", "-q", "--type", "luks2", "-c", "aes-xts-plain64"];
  await run("/sbin/cryptsetup", [...format, ...cost, file, key]);
}

async function run(program: string, args: readonly string[]): Promise<void> {
  const env = { MTOOLS_SKIP_CHECK: "1" };
  const { success, stderr } = await new Deno.Command(program, { args: [...args], env }).output();
  assert.ok(success, `${program}: ${new TextDecoder().decode(stderr)}`);
}
