/**
 * The first MiB of a system disk, which no partition uses. It makes the disk bootable with a BIOS:
 *
 * ```text
 * sector 0, bytes 0 to 439   code that loads the core
 * sectors 1 to 33            the partition table
 * from sector 34             the core of GRUB
 * sectors 2046 and 2047      the last failure
 * ```
 */
import type { BlockFile } from "$lib/disk/block_file.ts";

/** A BIOS starts only disks with sectors of this size. */
export const BIOS_SECTOR_BYTES = 512;
/** The first sector of the core. */
export const CORE_SECTOR = 34;
/** The rest of sector 0 belongs to the partition table. */
const CODE_BYTES = 440;
/**
 * The place of the last failure. Nothing is written there unless it has the magic, so that an
 * erased disk stays blank.
 */
const FAILURE = { at: 2046 * BIOS_SECTOR_BYTES, bytes: 1024, magic: "NODEFAIL" } as const;

/**
 * Writes GRUB to a disk with the partitions of a node, unless no BIOS could start it.
 *
 * @param image the content of sector 0, followed by the core. A board has none, and gets only the
 * place for the last failure
 */
export async function writeBootArea(disk: BlockFile, image?: Uint8Array): Promise<void> {
  if (disk.sectorBytes !== BIOS_SECTOR_BYTES) return;
  if (image) await disk.write(CORE_SECTOR * BIOS_SECTOR_BYTES, image.subarray(BIOS_SECTOR_BYTES));
  await disk.write(FAILURE.at, failureSectors(new Uint8Array()));
  await disk.flush();
  if (!image) return;
  await disk.write(0, image.subarray(0, CODE_BYTES));
  await disk.flush();
}

/** Returns the last failure: empty if there is none, undefined if the disk has no place for it. */
export async function readDiskFailure(disk: BlockFile): Promise<string | undefined> {
  const text = new TextDecoder().decode(await disk.read(FAILURE.at, FAILURE.bytes));
  if (!text.startsWith(FAILURE.magic)) return undefined;
  return text.slice(FAILURE.magic.length).replace(/\0.*$/s, "");
}

/** Replaces the last failure, if the disk has a place for it. */
export async function writeDiskFailure(disk: BlockFile, failure: Uint8Array): Promise<void> {
  const saved = await readDiskFailure(disk);
  if (saved === undefined || saved === new TextDecoder().decode(failure)) return;
  await disk.write(FAILURE.at, failureSectors(failure));
  await disk.flush();
}

function failureSectors(failure: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(FAILURE.bytes);
  bytes.set(new TextEncoder().encode(FAILURE.magic));
  bytes.set(failure, FAILURE.magic.length);
  return bytes;
}
