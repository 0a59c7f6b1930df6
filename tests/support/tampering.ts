/**
 * Creates modified copies of the built image that must not boot.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import type { Manifest } from "$lib/image/mod.ts";
import { cpioArchive, readCpio } from "../../mkimage/initramfs.ts";
import { DIST } from "./node.ts";

const INITRAMFS = `${DIST}initramfs-amd64.xz`;

/**
 * Replaces one file of the initramfs by appending an archive: the kernel uses the last copy of a
 * file.
 */
export async function withFile(
  directory: string,
  path: string,
  content: Uint8Array<ArrayBuffer>,
): Promise<string> {
  const target = `${directory}/initramfs`;
  await Deno.copyFile(INITRAMFS, target);
  const { size } = await Deno.stat(target);
  // An archive must start at a multiple of four bytes.
  const padding = new Uint8Array((4 - size % 4) % 4);
  const archive = [...cpioArchive([{ type: "file", path, mode: 0o444, content }], 0)];
  await Deno.writeFile(target, Buffer.concat([padding, ...archive]), { append: true });
  return target;
}

/** Copies the initramfs and flips one bit at each of the `offsets` in its root filesystem. */
export async function withFlippedRootfs(
  directory: string,
  offsets: readonly number[],
): Promise<string> {
  const target = `${directory}/initramfs`;
  await Deno.copyFile(INITRAMFS, target);
  using file = await Deno.open(target, { read: true, write: true });
  // The first archive contains the image uncompressed.
  const entries = [...readCpio(await Deno.readFile(target))];
  const image = entries.find(({ path }) => path === "/rootfs.sqsh");
  if (image?.type !== "file") throw new Error("Cannot tamper: the first archive lacks the image");
  const start = image.content.byteOffset;
  for (const offset of offsets) await flip(file, start + offset);
  return target;
}

/** Flips the lowest bit of one byte. */
async function flip(file: Deno.FsFile, offset: number): Promise<void> {
  const byte = new Uint8Array(1);
  await file.seek(offset, Deno.SeekMode.Start);
  await file.read(byte);
  byte[0]! ^= 1;
  await file.seek(offset, Deno.SeekMode.Start);
  await file.write(byte);
}

/** Flips one bit in each data block of the image at `path`, except in the superblock. */
export async function flipEveryBlock(path: string, { verity }: Manifest): Promise<void> {
  using file = await Deno.open(path, { read: true, write: true });
  for (let block = 1; block < verity.dataBlocks; block++) {
    await flip(file, block * verity.blockSizeBytes + 17);
  }
}

/**
 * Returns one byte offset for each block with the content of files. It leaves out a hundredth at
 * each end of the image, for the superblock and the tables.
 */
export function contentBlocks({ verity }: Manifest): number[] {
  const margin = Math.ceil(verity.dataBlocks / 100);
  const length = verity.dataBlocks - 2 * margin;
  return Array.from({ length }, (_, i) => (margin + i) * verity.blockSizeBytes + 100);
}

/** Returns the offset of the hash tree, which follows the data and the verity superblock. */
export function treeOffset({ verity }: Manifest): number {
  return (verity.dataBlocks + 1) * verity.blockSizeBytes;
}
