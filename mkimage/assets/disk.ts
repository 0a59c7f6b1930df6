/** Disk images that boot with UEFI and a BIOS, or on a board, and their FAT file system. */
import { basename, dirname, join } from "node:path";
import { type Board, firmwarePart } from "$lib/board/mod.ts";
import { writeBootArea } from "$lib/bootloader/boot_area.ts";
import { GRUB_FILES, GRUB_SCRIPT, NO_COUNTERS } from "$lib/bootloader/grub_files.ts";
import {
  bootloaderPath,
  entryFile,
  entryText,
  ESP_FILES,
  kernelSectors,
  LOADER_SETTINGS,
  slotProgram,
} from "$lib/bootloader/mod.ts";
import {
  type Gpt,
  nodePartitions,
  openBlockFile,
  type PartitionPlan,
  planGpt,
  writeGpt,
} from "$lib/disk/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { bootloaderName, INSTALLER } from "$lib/image/mod.ts";
import { sha256, walkTree } from "../files.ts";
import type { PartSize } from "../image.ts";
import { run } from "../tools.ts";
import { imageNames } from "../paths.ts";
import {
  type AssetOptions,
  readRelease,
  type Release,
  releaseArguments,
  releaseEpoch,
} from "./release.ts";

/**
 * Returns the sizes of an asset and its parts. The size of a sparse file is what it uses on disk.
 */
export async function diskSizes(
  { arch, bootloader, boardFiles, vmlinuz, initramfs }: Release,
  { name, output, contentBytes, board }: {
    readonly board?: Board | undefined;
    readonly name: string;
    readonly output: string;
    readonly contentBytes: number;
  },
): Promise<PartSize[]> {
  const part = (name: string, { length }: Uint8Array): PartSize => ({
    name,
    contentBytes: length,
    sizeBytes: length,
  });
  const { blocks, size } = await Deno.stat(output);
  return [
    board
      ? part(INSTALLER.boardBootloader, boardFiles!.parts[INSTALLER.boardBootloader]!)
      : part(bootloaderName(arch), bootloader),
    part(imageNames(arch).vmlinuz, vmlinuz),
    part(imageNames(arch).initramfs, initramfs),
    { name, contentBytes, sizeBytes: Math.min(size, (blocks ?? Infinity) * 512) },
  ];
}

/** Files by path. Paths start with a slash. */
export type FatFiles = readonly (readonly [path: string, content: Uint8Array])[];

/** Position and parameters of a FAT file system. */
export interface FatOptions {
  readonly offsetBytes: number;
  readonly sizeBytes: number;
  readonly label: string;
  readonly bits: 12 | 16 | 32;
  /** Time of all files in seconds since 1970. */
  readonly epochSeconds: number;
}

const SECTOR_BYTES = 512;

/** Creates a file system with `files` in the existing file `path`. */
export async function makeFat(path: string, files: FatFiles, options: FatOptions): Promise<void> {
  const { offsetBytes, sizeBytes, label, bits, epochSeconds } = options;
  const env = { SOURCE_DATE_EPOCH: String(epochSeconds), MTOOLS_SKIP_CHECK: "1" };
  await run("/sbin/mkfs.vfat", [
    ...["-F", String(bits), "-n", label, "--invariant"],
    // mkfs.vfat would size the clusters for the whole disk, and FAT32 would have too few.
    ...bits === 32 ? ["-s", sizeBytes > 260 * 2 ** 20 ? "8" : "1"] : [],
    ...["--offset", String(offsetBytes / SECTOR_BYTES), path, String(sizeBytes / 1024)],
  ], { env });
  const place = `${path}@@${offsetBytes}`;
  await using work = await tempDir("mkimage-fat-");
  for (const [name, content] of files) {
    await Deno.mkdir(dirname(join(work.path, name)), { recursive: true });
    await Deno.writeFile(join(work.path, name), content);
  }
  // Copies the files in a fixed order, so that equal files give equal bytes.
  for (const { path, info } of await walkTree(work.path)) {
    if (info.isDirectory) await run("mmd", ["-i", place, `::${path}`], { env });
    else await run("mcopy", ["-i", place, "-Q", join(work.path, path), `::${path}`], { env });
  }
}

/** Formats of disk images. `raw.xz` is for downloads. */
export const DISK_FORMATS = ["raw", "qcow2", "raw.xz"] as const;
export type DiskFormat = typeof DISK_FORMATS[number];

export interface DiskOptions extends AssetOptions {
  readonly format: DiskFormat;
  /** Makes the disk start on this board instead of UEFI. */
  readonly board?: Board | undefined;
  readonly sizeBytes: number;
}

/**
 * Creates a disk image with the release in slot A. META, STATE and EPHEMERAL are formatted at first
 * boot. Returns the sizes of its parts.
 */
export async function buildDisk(options: DiskOptions): Promise<PartSize[]> {
  const { format, output, say, sizeBytes, board } = options;
  const release = await readRelease(options);
  const files = [
    ...board ? boardLoaders(release, board) : loaders(release),
    ...slotFiles(release, releaseArguments(release, options.extraArguments, board)),
  ];
  await using work = await tempDir("mkimage-disk-");
  const raw = format === "raw" ? output : join(work.path, "disk.raw");
  say("writing the partitions");
  const gpt = await partition(raw, release, sizeBytes, nodePartitions);
  const [first] = gpt.partitions;
  await makeFat(raw, files, {
    offsetBytes: first!.firstSector * SECTOR_BYTES,
    sizeBytes: (first!.lastSector - first!.firstSector + 1) * SECTOR_BYTES,
    label: "EFI",
    bits: 32,
    epochSeconds: releaseEpoch(release),
  });
  if (release.grub || board) {
    await using disk = await openBlockFile(raw, { writable: true });
    await writeBootArea(disk, release.grub?.disk);
  }
  if (format !== "raw") say(`converting to ${format}`);
  if (format === "qcow2") {
    await run("qemu-img", ["convert", "-f", "raw", "-O", "qcow2", "-c", raw, output]);
  }
  if (format === "raw.xz") await compressDisk(raw, output);
  return await diskSizes(release, {
    name: basename(output),
    output,
    contentBytes: sizeBytes,
    board,
  });
}

/** Compresses `raw` with xz to `output`. Leaves a temporary file next to `raw`. */
export async function compressDisk(raw: string, output: string): Promise<void> {
  // With a fixed block size, the result does not depend on the number of threads. Higher levels
  // save little, since most content is already compressed.
  await run("xz", ["-k", "-1", "-T0", "--block-size=64MiB", raw]);
  // A rename fails if the output is on another file system.
  await Deno.copyFile(`${raw}.xz`, output);
}

const text = (content: string) => new TextEncoder().encode(content);

const GRUB_SETTINGS: FatFiles = [
  [GRUB_FILES.script, text(GRUB_SCRIPT)],
  [GRUB_FILES.counters, text(NO_COUNTERS)],
];

/** Returns the files with which UEFI and a BIOS start the disk. */
function loaders({ arch, bootloader, bootloaderLicence, grub }: Release): FatFiles {
  return [
    [bootloaderPath(arch), bootloader],
    ["/licences/systemd-boot-efi.txt", bootloaderLicence],
    [ESP_FILES.settings, text(LOADER_SETTINGS)],
    ...grub ? [["/licences/grub.txt", grub.licence] as const, ...GRUB_SETTINGS] : [],
  ];
}

/** Returns the files with which a board starts the disk. @throws {Error} if it cannot run there */
function boardLoaders({ arch, manifest, boardFiles }: Release, board: Board): FatFiles {
  if (!boardFiles?.boards.includes(board)) {
    throw new Error(
      `Cannot create disk for the ${board.name} board from this image (${arch.name}, ` +
        `${manifest.flavor} flavor); run "deno task image --arch arm64" and pass that image's ` +
        "directory",
    );
  }
  const { parts, licences } = boardFiles;
  return [
    ...Object.keys(board.firmware)
      .map((name) => [`/${name}`, parts[firmwarePart(board.name, name)]!] as const),
    [bootloaderPath(arch), parts[INSTALLER.boardBootloader]!],
    ...Object.entries(licences).map(([name, file]) => [`/licences/${name}.txt`, file] as const),
    ...GRUB_SETTINGS,
  ];
}

/** Returns the files of the release in slot A. */
function slotFiles(release: Release, options: readonly string[]): FatFiles {
  const program = release.program(options);
  const { version } = release.manifest;
  const sectors = kernelSectors(program);
  const entry = { slot: "a", generation: 1, version, options, sectors } as const;
  return [[entryFile(entry), text(entryText(entry))], [slotProgram(entry.slot), program]];
}

/** Creates a file with a partition table. */
export async function partition(
  path: string,
  { manifestText }: Pick<Release, "manifestText">,
  sizeBytes: number,
  plans: (id: (name: string) => string) => PartitionPlan[],
): Promise<Gpt> {
  await Deno.writeFile(path, new Uint8Array());
  await Deno.truncate(path, sizeBytes);
  // GUIDs are derived from the image, so equal images give equal disks.
  const id = (name: string) => guidOf(sha256(`${name} ${manifestText}`));
  const sectors = Math.floor(sizeBytes / SECTOR_BYTES);
  const gpt = planGpt({ diskId: id("disk"), sectorBytes: SECTOR_BYTES, sectors }, plans(id));
  await using disk = await openBlockFile(path, { writable: true });
  await writeGpt(disk, gpt);
  return gpt;
}

/** Returns a version 4 GUID made from a hash. */
function guidOf(hash: string): string {
  return hash.replace(
    /^(.{8})(.{4}).(.{3}).(.{3})(.{12}).*$/,
    "$1-$2-4$3-8$4-$5",
  );
}
