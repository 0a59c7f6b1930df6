/** ISO images (ECMA-119, El Torito, UEFI specification 13.3.2) with a partition table, for CDs and USB sticks. */
import { basename } from "node:path";
import { openBlockFile, PARTITION_TYPE } from "$lib/disk/mod.ts";
import type { PartSize } from "../image.ts";
import { diskSizes, makeFat, partition } from "./disk.ts";
import { type AssetOptions, bootArguments, readRelease, releaseEpoch } from "./release.ts";

const MIB = 2 ** 20;
/** Must differ from the partition labels of a node, so that the medium is not mistaken for the system disk. */
const LABEL = "TALOS";
/** The path that firmware starts from removable media. */
const PROGRAM = "/EFI/BOOT/BOOTX64.EFI";

/**
 * Creates an ISO image. It contains one release and no boot loader. Returns the sizes of its parts.
 */
export async function buildIso(options: AssetOptions): Promise<PartSize[]> {
  const { output, say } = options;
  const release = await readRelease(options);
  const program = release.program(bootArguments(options.extraArguments));
  // 2 MiB are enough for the metadata of the file system.
  const fatBytes = Math.ceil(program.length / MIB) * MIB + 2 * MIB;
  // 1 MiB for each of the two partition tables.
  const sizeBytes = fatBytes + 2 * MIB;
  const epochSeconds = releaseEpoch(release);
  say("file system");
  await partition(output, release, sizeBytes, (id) => [
    { name: LABEL, type: PARTITION_TYPE.esp, id: id(LABEL), sizeBytes: fatBytes },
  ]);
  await makeFat(output, [[PROGRAM, program]], {
    offsetBytes: MIB,
    sizeBytes: fatBytes,
    label: LABEL,
    bits: 16,
    epochSeconds,
  });
  const descriptors = cdDescriptors({
    label: LABEL,
    blocks: sizeBytes / BLOCK_BYTES,
    bootBlock: MIB / BLOCK_BYTES,
    epochSeconds,
  });
  await using image = await openBlockFile(output, { writable: true });
  await image.write(SYSTEM_BLOCKS * BLOCK_BYTES, descriptors);
  return await diskSizes(release, { name: basename(output), output, contentBytes: sizeBytes });
}

/** Size of a block. */
export const BLOCK_BYTES = 2048;
/** Blocks before the descriptors. They can hold a partition table. */
export const SYSTEM_BLOCKS = 16;

/** Parameters of an ISO image. */
export interface CdOptions {
  /** At most 32 characters: A to Z, digits and underscores. */
  readonly label: string;
  /** Size of the image in blocks. */
  readonly blocks: number;
  /** First block of the EFI system partition. */
  readonly bootBlock: number;
  /** Creation time in seconds since 1970. */
  readonly epochSeconds: number;
}

/** Positions in blocks. */
const AT = { primary: 16, boot: 17, end: 18, catalog: 19, pathsLittle: 20, pathsBig: 21, root: 22 };
/** Number of blocks up to the end of the root directory. */
const DESCRIPTOR_BLOCKS = AT.root + 1;
/** Sizes of a path table and of a directory entry, each with a one-byte name. */
const [PATH_BYTES, ENTRY_BYTES] = [10, 34];
const EFI = 0xef;
const BOOTABLE = 0x88;

/**
 * Returns the descriptors of an empty file system with a boot entry for the EFI system partition.
 *
 * @throws {RangeError} when the label is invalid
 */
export function cdDescriptors(options: CdOptions): Uint8Array<ArrayBuffer> {
  const { label, bootBlock } = options;
  if (!/^[A-Z0-9_]{1,32}$/.test(label)) {
    throw new RangeError(
      `Cannot create ISO image: label "${label}" must be 1 to 32 of A to Z, 0 to 9 and _`,
    );
  }
  const bytes = new Uint8Array((DESCRIPTOR_BLOCKS - SYSTEM_BLOCKS) * BLOCK_BYTES);
  const put = (block: number, content: Uint8Array) =>
    bytes.set(content, (block - SYSTEM_BLOCKS) * BLOCK_BYTES);
  put(AT.primary, primary(options));
  put(AT.boot, bootRecord());
  put(AT.end, descriptor(255));
  put(AT.catalog, bootCatalog(bootBlock));
  put(AT.pathsLittle, pathTable(true));
  put(AT.pathsBig, pathTable(false));
  const root = new Uint8Array(2 * ENTRY_BYTES);
  root.set(rootEntry(options, 0));
  root.set(rootEntry(options, 1), ENTRY_BYTES);
  put(AT.root, root);
  return bytes;
}

function descriptor(type: number): Uint8Array {
  const bytes = new Uint8Array(BLOCK_BYTES);
  bytes[0] = type;
  bytes.set(ascii("CD001"), 1);
  bytes[6] = 1;
  return bytes;
}

/** The primary volume descriptor. Offsets here and below are the byte positions of ECMA-119 minus 1. */
function primary(options: CdOptions): Uint8Array {
  const bytes = descriptor(1);
  const view = new DataView(bytes.buffer);
  bytes.fill(0x20, 8, 72);
  bytes.set(ascii(options.label), 40);
  both32(view, 80, options.blocks);
  both16(view, 120, 1);
  both16(view, 124, 1);
  both16(view, 128, BLOCK_BYTES);
  both32(view, 132, PATH_BYTES);
  view.setUint32(140, AT.pathsLittle, true);
  view.setUint32(148, AT.pathsBig);
  bytes.set(rootEntry(options, 0), 156);
  // Optional names, such as the publisher.
  bytes.fill(0x20, 190, 813);
  const made = new Date(options.epochSeconds * 1000).toISOString().replace(/\D/g, "").slice(0, 16);
  for (const at of [813, 830]) bytes.set(ascii(made), at);
  // No expiration date and no effective date.
  for (const at of [847, 864]) bytes.set(ascii("0".repeat(16)), at);
  bytes[881] = 1;
  return bytes;
}

function bootRecord(): Uint8Array {
  const bytes = descriptor(0);
  bytes.set(ascii("EL TORITO SPECIFICATION"), 7);
  new DataView(bytes.buffer).setUint32(71, AT.catalog, true);
  return bytes;
}

function bootCatalog(bootBlock: number): Uint8Array {
  const bytes = new Uint8Array(64);
  const view = new DataView(bytes.buffer);
  view.setUint8(0, 1);
  view.setUint8(1, EFI);
  view.setUint16(30, 0xaa55, true);
  let sum = 0;
  for (let at = 0; at < 32; at += 2) sum += view.getUint16(at, true);
  view.setUint16(28, -sum, true);
  view.setUint8(32, BOOTABLE);
  // The sector count stays 0, which means up to the end of the medium. The real count does not fit in 16 bits.
  view.setUint32(40, bootBlock, true);
  return bytes;
}

function pathTable(little: boolean): Uint8Array {
  const bytes = new Uint8Array(PATH_BYTES);
  const view = new DataView(bytes.buffer);
  view.setUint8(0, 1);
  view.setUint32(2, AT.root, little);
  view.setUint16(6, 1, little);
  return bytes;
}

/** Returns an entry of the root directory: 0 for itself, 1 for its parent, which is the same. */
function rootEntry({ epochSeconds }: CdOptions, name: 0 | 1): Uint8Array {
  const bytes = new Uint8Array(ENTRY_BYTES);
  const view = new DataView(bytes.buffer);
  view.setUint8(0, ENTRY_BYTES);
  both32(view, 2, AT.root);
  both32(view, 10, BLOCK_BYTES);
  const date = new Date(epochSeconds * 1000);
  bytes.set([date.getUTCFullYear() - 1900, date.getUTCMonth() + 1, date.getUTCDate()], 18);
  bytes.set([date.getUTCHours(), date.getUTCMinutes(), date.getUTCSeconds()], 21);
  view.setUint8(25, 2);
  both16(view, 28, 1);
  view.setUint8(32, 1);
  view.setUint8(33, name);
  return bytes;
}

/** Numbers are stored in both byte orders. */
function both32(view: DataView, at: number, value: number): void {
  view.setUint32(at, value, true);
  view.setUint32(at + 4, value);
}

function both16(view: DataView, at: number, value: number): void {
  view.setUint16(at, value, true);
  view.setUint16(at + 2, value);
}

function ascii(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}
