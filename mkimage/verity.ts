import { createHash } from "node:crypto";
import { concatBytes } from "$lib/codec/bytes.ts";
import type { Verity } from "$lib/image/mod.ts";
import { sha256 } from "./files.ts";

/** Size of blocks, both of data and of the hash tree. */
export const BLOCK_BYTES = 4096;
const DIGEST_BYTES = 32;
/** Number of hashes in a block of the tree. */
const FANOUT = BLOCK_BYTES / DIGEST_BYTES;

/** The dm-verity hash tree of an image, and its parameters. */
export interface VerityTree {
  /** Superblock and hash tree. They follow the padded data. */
  readonly appendix: Uint8Array<ArrayBuffer>;
  readonly verity: Verity;
}

/**
 * Computes the hash tree in the format of cryptsetup, version 1.
 *
 * @throws {RangeError} when the size of `data` is not a multiple of the block size
 */
export function verityTree(
  data: Uint8Array,
  options: { saltHex: string; uuidHex: string },
): VerityTree {
  if (data.length === 0 || data.length % BLOCK_BYTES !== 0) {
    throw new RangeError(
      `Cannot hash image: ${data.length} bytes is not a multiple of the block size`,
    );
  }
  const salt = Uint8Array.fromHex(options.saltHex);
  const levels: Uint8Array<ArrayBuffer>[] = [];
  let below: Uint8Array = data;
  while (below.length > BLOCK_BYTES) {
    const level = hashBlocks(below, salt);
    levels.push(level);
    below = level;
  }
  const rootHash = digest(below, salt).toString("hex");
  const dataBlocks = data.length / BLOCK_BYTES;
  // The top level is stored first.
  const appendix = concatBytes([
    superblock(dataBlocks, salt, options.uuidHex),
    ...levels.reverse(),
  ]);
  const verity = { rootHash, salt: options.saltHex, blockSizeBytes: BLOCK_BYTES, dataBlocks };
  return { appendix, verity };
}

/** Returns the hashes of all blocks, padded with zeros to whole blocks. */
function hashBlocks(data: Uint8Array, salt: Uint8Array): Uint8Array<ArrayBuffer> {
  const count = data.length / BLOCK_BYTES;
  const out = new Uint8Array(Math.ceil(count / FANOUT) * BLOCK_BYTES);
  for (let index = 0; index < count; index++) {
    const block = data.subarray(index * BLOCK_BYTES, (index + 1) * BLOCK_BYTES);
    out.set(digest(block, salt), index * DIGEST_BYTES);
  }
  return out;
}

function digest(block: Uint8Array, salt: Uint8Array) {
  return createHash("sha256").update(salt).update(block).digest();
}

/** Byte offsets in the superblock. */
const SUPERBLOCK = {
  magic: 0,
  version: 8,
  hashType: 12,
  uuid: 16,
  algorithm: 32,
  dataBlockSize: 64,
  hashBlockSize: 68,
  dataBlocks: 72,
  saltSize: 80,
  salt: 88,
} as const;

function superblock(
  dataBlocks: number,
  salt: Uint8Array,
  uuidHex: string,
): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(BLOCK_BYTES);
  const view = new DataView(bytes.buffer);
  const text = new TextEncoder();
  bytes.set(text.encode("verity"), SUPERBLOCK.magic);
  view.setUint32(SUPERBLOCK.version, 1, true);
  view.setUint32(SUPERBLOCK.hashType, 1, true);
  bytes.set(Uint8Array.fromHex(uuidHex.replaceAll("-", "")), SUPERBLOCK.uuid);
  bytes.set(text.encode("sha256"), SUPERBLOCK.algorithm);
  view.setUint32(SUPERBLOCK.dataBlockSize, BLOCK_BYTES, true);
  view.setUint32(SUPERBLOCK.hashBlockSize, BLOCK_BYTES, true);
  view.setBigUint64(SUPERBLOCK.dataBlocks, BigInt(dataBlocks), true);
  view.setUint16(SUPERBLOCK.saltSize, salt.length, true);
  bytes.set(salt, SUPERBLOCK.salt);
  return bytes;
}

/** Returns `data` padded with zeros to whole blocks. */
export function padToBlock(data: Uint8Array): Uint8Array<ArrayBuffer> {
  const out = new Uint8Array(Math.ceil(data.length / BLOCK_BYTES) * BLOCK_BYTES);
  out.set(data);
  return out;
}

/** Appends the dm-verity hash tree to the image at `path`. The salt is derived from the content. */
export async function appendVerity(path: string): Promise<Verity> {
  const data = padToBlock(await Deno.readFile(path));
  const saltHex = sha256(data);
  const { appendix, verity } = verityTree(data, { saltHex, uuidHex: sha256(saltHex).slice(0, 32) });
  using file = await Deno.open(path, { write: true, truncate: true });
  for (const bytes of [data, appendix]) {
    for (let at = 0; at < bytes.length;) at += await file.write(bytes.subarray(at));
  }
  return verity;
}
