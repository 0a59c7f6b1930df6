/**
 * Creates squashfs images. mksquashfs arranges the files without compression. Then the blocks are
 * compressed here with a cache, because most of them do not change between builds.
 */
import { concatBytes } from "$lib/codec/bytes.ts";
import { removeTree } from "$lib/files/mod.ts";
import { run } from "./tools.ts";
import { padToBlock } from "./verity.ts";
import { type Compression, ZSTD_LEVELS, zstdCached } from "./zstd.ts";

/** Twice the default. It saves 3 MB in an image of 80 MB. */
const BLOCK_BYTES = 256 * 1024;

/** Offsets of numbers and positions in the superblock. */
const SUPERBLOCK = {
  blockBytes: 12,
  fragments: 16,
  flags: 24,
  end: 40,
  idIndex: 48,
  inodes: 64,
  directories: 72,
  fragmentIndex: 80,
  size: 96,
} as const;
/** Flags for uncompressed data blocks and uncompressed fragments. */
const UNCOMPRESSED = 0x2 | 0x8;
/** The bit in the size field of a data or metadata block that marks the block as uncompressed. */
const STORED = { data: 1 << 24, metadata: 1 << 15 } as const;
/** Position of a missing table. */
const ABSENT = 0xffff_ffff_ffff_ffffn;

/**
 * Packs a directory. All files belong to root and have the time `epochSeconds` and no extended
 * attributes. Compressed blocks are stored in `cache`. Without a cache the image is not compressed.
 */
export async function makeSquashfs(
  directory: string,
  output: string,
  epochSeconds: number,
  cache?: string,
  compression: Compression = "strong",
): Promise<void> {
  await removeTree(output);
  const time = String(epochSeconds);
  await run("mksquashfs", [
    ...[directory, output, "-noappend", "-no-progress", "-quiet", "-all-root", "-no-xattrs"],
    ...["-no-exports", "-mkfs-time", time, "-all-time", time, "-b", String(BLOCK_BYTES)],
    ...["-comp", "zstd", "-noI", "-noId", "-noD", "-noF"],
  ], {
    // mksquashfs fails if the time is set both by an option and by the environment.
    env: withoutEpoch(),
    clearEnv: true,
  });
  if (cache === undefined) return;
  const image = await Deno.readFile(output);
  await Deno.writeFile(output, await compressImage(image, cache, ZSTD_LEVELS[compression]));
}

/** A reference to a block of file contents in one of the tables. */
interface BlockReference {
  readonly start: number;
  readonly bytes: number;
  /** Changes the reference. `size` may include the flag for an uncompressed block. */
  update(start: number, size: number): void;
}

/** Compresses the blocks of an uncompressed image and removes the gaps between them. */
async function compressImage(
  image: Uint8Array<ArrayBuffer>,
  cache: string,
  level: number,
): Promise<Uint8Array<ArrayBuffer>> {
  const superblock = new DataView(image.buffer, 0, SUPERBLOCK.size);
  const position = (field: number) => Number(superblock.getBigUint64(field, true));
  const tables = position(SUPERBLOCK.inodes);
  const inodes = readMetadata(image, tables, position(SUPERBLOCK.directories));
  const fragmentCount = superblock.getUint32(SUPERBLOCK.fragments, true);
  const fragmentIndex = position(SUPERBLOCK.fragmentIndex);
  const indexes = [
    { at: fragmentIndex, length: Math.ceil(fragmentCount / 512) },
    // All files belong to root, so there is one block of IDs.
    { at: position(SUPERBLOCK.idIndex), length: 1 },
  ];
  const view = new DataView(image.buffer);
  const fragments = fragmentCount === 0
    ? undefined
    : readMetadata(image, Number(view.getBigUint64(fragmentIndex, true)), fragmentIndex);
  const references = [
    ...fileBlocks(inodes.content, superblock.getUint32(SUPERBLOCK.blockBytes, true)),
    ...fragments ? fragmentBlocks(fragments.content, fragmentCount) : [],
  ];

  // Identical files share their blocks.
  const blocks = [...new Map(references.map(({ start, bytes }) => [start, bytes]))]
    .sort(([a], [b]) => a - b)
    .map(([start, bytes]) => image.subarray(start, start + bytes));
  const compressed = await zstdCached(blocks, level, cache, { checksum: false });
  const moved = new Map<number, { readonly start: number; readonly size: number }>();
  const packed: Uint8Array[] = [image.subarray(0, blocks[0]?.byteOffset ?? tables)];
  let end = packed[0]!.length;
  for (const [i, block] of blocks.entries()) {
    const smaller = compressed[i]!.length < block.length;
    const bytes = smaller ? compressed[i]! : block;
    moved.set(block.byteOffset, {
      start: end,
      size: smaller ? bytes.length : bytes.length | STORED.data,
    });
    packed.push(bytes);
    end += bytes.length;
  }
  for (const reference of references) {
    const { start, size } = moved.get(reference.start)!;
    reference.update(start, size);
  }
  inodes.store();
  fragments?.store();

  const shift = (at: number) => {
    const former = view.getBigUint64(at, true);
    if (former !== ABSENT) view.setBigUint64(at, former - BigInt(tables - end), true);
  };
  for (const { at, length } of indexes) for (let i = 0; i < length; i++) shift(at + 8 * i);
  for (let at: number = SUPERBLOCK.end; at < SUPERBLOCK.size; at += 8) shift(at);
  const flags = superblock.getUint16(SUPERBLOCK.flags, true);
  superblock.setUint16(SUPERBLOCK.flags, flags & ~UNCOMPRESSED, true);
  return padToBlock(concatBytes([...packed, image.subarray(tables)]));
}

/**
 * Returns the content of the metadata blocks from `start` to `end`, and a function that writes it
 * back.
 */
function readMetadata(
  image: Uint8Array<ArrayBuffer>,
  start: number,
  end: number,
): { readonly content: DataView; store(): void } {
  const view = new DataView(image.buffer);
  const parts: Uint8Array[] = [];
  for (let at = start; at < end;) {
    const header = view.getUint16(at, true);
    if ((header & STORED.metadata) === 0) {
      throw new TypeError("Cannot compress squashfs: its metadata is already compressed");
    }
    const bytes = header & ~STORED.metadata;
    parts.push(image.subarray(at + 2, at + 2 + bytes));
    at += 2 + bytes;
  }
  const content = concatBytes(parts);
  return {
    content: new DataView(content.buffer),
    store() {
      let from = 0;
      for (const part of parts) {
        part.set(content.subarray(from, from + part.length));
        from += part.length;
      }
    },
  };
}

/** Returns the fragment blocks, which contain small files. */
function fragmentBlocks(table: DataView, count: number): BlockReference[] {
  return Array.from({ length: count }, (_, i) => ({
    start: Number(table.getBigUint64(i * 16, true)),
    bytes: table.getUint32(i * 16 + 8, true) & ~STORED.data,
    update(start, size) {
      table.setBigUint64(i * 16, BigInt(start), true);
      table.setUint32(i * 16 + 8, size, true);
    },
  }));
}

/** Offsets in the two types of file inodes, after the 16 bytes that all inodes have in common. */
const FILE_INODES: Record<number, { wide: boolean; size: number; fragment: number; list: number }> =
  {
    2: { wide: false, size: 12, fragment: 4, list: 16 },
    9: { wide: true, size: 8, fragment: 28, list: 40 },
  };
const NO_FRAGMENT = 0xffff_ffff;

/** Returns the blocks of all files in an inode table. */
function fileBlocks(table: DataView, blockBytes: number): BlockReference[] {
  const blocks: BlockReference[] = [];
  for (let at = 0; at < table.byteLength;) {
    const type = table.getUint16(at, true);
    at += 16;
    const file = FILE_INODES[type];
    if (!file) {
      at += otherInodeBytes(table, type, at);
      continue;
    }
    const number = (offset: number) =>
      file.wide ? Number(table.getBigUint64(offset, true)) : table.getUint32(offset, true);
    const whole = number(at + file.size) / blockBytes;
    const hasFragment = table.getUint32(at + file.fragment, true) !== NO_FRAGMENT;
    const list = { at: at + file.list, length: hasFragment ? Math.floor(whole) : Math.ceil(whole) };
    blocks.push(...listedBlocks(table, { ...file, at, start: number(at) }, list));
    at = list.at + 4 * list.length;
  }
  return blocks;
}

/** Returns the blocks of a file. They are contiguous, and their sizes are at `list`. */
function listedBlocks(
  table: DataView,
  file: { readonly at: number; readonly wide: boolean; readonly start: number },
  list: { readonly at: number; readonly length: number },
): BlockReference[] {
  let next = file.start;
  return Array.from({ length: list.length }, (_, i) => {
    const sizeAt = list.at + 4 * i;
    const start = next;
    const bytes = table.getUint32(sizeAt, true) & ~STORED.data;
    next += bytes;
    return {
      start,
      bytes,
      update(to: number, size: number) {
        table.setUint32(sizeAt, size, true);
        if (start !== file.start) return;
        if (file.wide) table.setBigUint64(file.at, BigInt(to), true);
        else table.setUint32(file.at, to, true);
      },
    };
    // A block of zeros is not stored.
  }).filter(({ bytes }) => bytes > 0);
}

/**
 * Returns the size of a directory or symlink inode, without the 16 bytes that all inodes have in
 * common.
 */
function otherInodeBytes(table: DataView, type: number, at: number): number {
  if (type === 1) return 16;
  if (type === 3) return 8 + table.getUint32(at + 4, true);
  if (type !== 8) {
    throw new TypeError(`Cannot compress squashfs: inode type ${type} is not supported`);
  }
  // Large directories have an index.
  let bytes = 24;
  for (let left = table.getUint16(at + 16, true); left > 0; left--) {
    bytes += 13 + table.getUint32(at + bytes + 8, true);
  }
  return bytes;
}

function withoutEpoch(): Record<string, string> {
  const { SOURCE_DATE_EPOCH: _, ...env } = Deno.env.toObject();
  return { ...env, PATH: `${env.PATH}:/usr/sbin:/sbin` };
}
