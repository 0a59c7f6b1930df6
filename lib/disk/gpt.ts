/** GUID partition tables (UEFI specification, chapter 5): layout, encoding and decoding. */
import { crc32 } from "node:zlib";

/** A partition. Sectors are counted from the start of the disk; `lastSector` is inclusive. */
export interface GptPartition {
  /** Number in the table and in the device name, from 1. */
  readonly number: number;
  readonly type: string;
  readonly id: string;
  readonly name: string;
  readonly firstSector: number;
  readonly lastSector: number;
  /** Bit 0: required by the platform. Bit 2: legacy boot. Bits 48 to 63 depend on the type. */
  readonly attributes: bigint;
}

/** The partition table of a disk with `sectors` sectors. */
export interface Gpt {
  readonly diskId: string;
  readonly sectorBytes: number;
  readonly sectors: number;
  readonly partitions: readonly GptPartition[];
}

export const PARTITION_TYPE = {
  esp: "c12a7328-f81f-11d2-ba4b-00a0c93ec93b",
  linux: "0fc63daf-8483-4772-8e79-3d69d8477de4",
} as const;

export const GPT_SIGNATURE = "EFI PART";
export const GPT_REVISION = 0x10000;
/** Offsets in a header. The checksum covers `size` bytes, with itself as zero. */
export const HEADER = {
  size: 92,
  revision: 8,
  headerSize: 12,
  checksum: 16,
  own: 24,
  alternate: 32,
  firstUsable: 40,
  lastUsable: 48,
  diskId: 56,
  entries: 72,
  entryCount: 80,
  entrySize: 84,
  entriesChecksum: 88,
} as const;
/** Offsets in a partition entry. */
export const ENTRY = {
  size: 128,
  type: 0,
  id: 16,
  first: 32,
  last: 40,
  attributes: 48,
  name: 56,
  nameUnits: 36,
} as const;
/** Number of entries in new tables. */
const ENTRY_COUNT = 128;
/** Offsets in the protective MBR, which keeps tools without GPT support from using the disk. */
export const MBR = {
  codeBytes: 440,
  entry: 446,
  type: 450,
  first: 454,
  count: 458,
  signature: 510,
} as const;
export const MBR_PROTECTIVE = 0xee;

/** Returns the number of sectors for the partition entries. */
function entrySectors(sectorBytes: number): number {
  return Math.ceil(ENTRY_COUNT * ENTRY.size / sectorBytes);
}

/** Returns the first and last sector that partitions may use. */
export function usableSectors(
  { sectors, sectorBytes }: Pick<Gpt, "sectors" | "sectorBytes">,
): { first: number; last: number } {
  const table = entrySectors(sectorBytes);
  return { first: 2 + table, last: sectors - 2 - table };
}

/** An encoded table: `head` is at the start of the disk, `tail` at its end. */
export interface GptBytes {
  readonly head: Uint8Array<ArrayBuffer>;
  readonly tail: Uint8Array<ArrayBuffer>;
}

/**
 * Encodes both copies of a table.
 *
 * @throws {RangeError} when a partition is outside the disk, overlaps another, has too long a
 * name or an invalid number
 */
export function encodeGpt(gpt: Gpt): GptBytes {
  const fault = partitionFault(gpt.partitions, usableSectors(gpt));
  if (fault !== undefined) throw new RangeError(`Cannot create a partition table: ${fault}`);
  const { sectorBytes, sectors } = gpt;
  const table = entrySectors(sectorBytes);
  const entries = encodeEntries(gpt.partitions);
  const head = new Uint8Array((2 + table) * sectorBytes);
  head.set(protectiveMbr(sectors));
  head.set(encodeHeader(gpt, entries, { own: 1, alternate: sectors - 1, entries: 2 }), sectorBytes);
  head.set(entries, 2 * sectorBytes);
  const tail = new Uint8Array((1 + table) * sectorBytes);
  tail.set(entries);
  const places = { own: sectors - 1, alternate: 1, entries: sectors - 1 - table };
  tail.set(encodeHeader(gpt, entries, places), table * sectorBytes);
  return { head, tail };
}

/** Returns why these partitions cannot be on one disk, or undefined when they can. */
export function partitionFault(
  partitions: readonly GptPartition[],
  usable: { readonly first: number; readonly last: number },
): string | undefined {
  const sorted = partitions.toSorted((a, b) => a.firstSector - b.firstSector);
  for (const [i, { number, firstSector, lastSector }] of sorted.entries()) {
    const place = `partition ${number} (sectors ${firstSector} to ${lastSector})`;
    if (lastSector < firstSector) return `${place} ends before it starts`;
    if (firstSector < usable.first || lastSector > usable.last) {
      return `${place} is outside of the usable sectors ${usable.first} to ${usable.last}`;
    }
    const next = sorted[i + 1];
    if (next && next.firstSector <= lastSector) return `${place} overlaps partition ${next.number}`;
  }
  return undefined;
}

function encodeEntries(partitions: readonly GptPartition[]): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(ENTRY_COUNT * ENTRY.size);
  const view = new DataView(bytes.buffer);
  for (const { number, type, id, name, firstSector, lastSector, attributes } of partitions) {
    if (!Number.isInteger(number) || number < 1 || number > ENTRY_COUNT) {
      throw new RangeError(
        `Cannot create a partition table: ${number} is not a valid partition number`,
      );
    }
    if (name.length > ENTRY.nameUnits) {
      throw new RangeError(
        `Cannot create a partition table: "${name}" has more than ${ENTRY.nameUnits} characters`,
      );
    }
    const at = (number - 1) * ENTRY.size;
    bytes.set(encodeGuid(type), at + ENTRY.type);
    bytes.set(encodeGuid(id), at + ENTRY.id);
    view.setBigUint64(at + ENTRY.first, BigInt(firstSector), true);
    view.setBigUint64(at + ENTRY.last, BigInt(lastSector), true);
    view.setBigUint64(at + ENTRY.attributes, attributes, true);
    for (let unit = 0; unit < name.length; unit++) {
      view.setUint16(at + ENTRY.name + 2 * unit, name.charCodeAt(unit), true);
    }
  }
  return bytes;
}

function encodeHeader(
  gpt: Gpt,
  entries: Uint8Array,
  places: { readonly own: number; readonly alternate: number; readonly entries: number },
): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(HEADER.size);
  const view = new DataView(bytes.buffer);
  const usable = usableSectors(gpt);
  bytes.set(new TextEncoder().encode(GPT_SIGNATURE));
  bytes.set(encodeGuid(gpt.diskId).subarray(0, GUID_BYTES), HEADER.diskId);
  for (
    const [at, value] of [
      [HEADER.revision, GPT_REVISION],
      [HEADER.headerSize, HEADER.size],
      [HEADER.entryCount, ENTRY_COUNT],
      [HEADER.entrySize, ENTRY.size],
      [HEADER.entriesChecksum, crc32(entries)],
    ] as const
  ) view.setUint32(at, value, true);
  for (
    const [at, value] of [
      [HEADER.own, places.own],
      [HEADER.alternate, places.alternate],
      [HEADER.entries, places.entries],
      [HEADER.firstUsable, usable.first],
      [HEADER.lastUsable, usable.last],
    ] as const
  ) view.setBigUint64(at, BigInt(value), true);
  view.setUint32(HEADER.checksum, crc32(bytes), true);
  return bytes;
}

/**
 * `int 0x18`, which makes a BIOS try the next device, and then a halt. A BIOS runs the first sector
 * of any disk with a table, and would hang on zeros.
 */
const NEXT_DEVICE = [0xcd, 0x18, 0xf4, 0xeb, 0xfd] as const;

/** Returns an MBR with one partition over the whole disk. */
function protectiveMbr(sectors: number): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(512);
  const view = new DataView(bytes.buffer);
  bytes.set(NEXT_DEVICE);
  bytes.set([0, 0, 2, 0, MBR_PROTECTIVE, 0xff, 0xff, 0xff], MBR.entry);
  view.setUint32(MBR.first, 1, true);
  view.setUint32(MBR.count, Math.min(sectors - 1, 0xffff_ffff), true);
  bytes.set([0x55, 0xaa], MBR.signature);
  return bytes;
}

/** Partitions are aligned to this size, which suits flash and RAID. */
const ALIGNMENT_BYTES = 1 << 20;

/** A partition to create. Without a size it takes the remaining space. */
export interface PartitionPlan {
  readonly type: string;
  readonly id: string;
  readonly name: string;
  readonly sizeBytes?: number;
}

/**
 * Returns a table with these partitions in order.
 *
 * @throws {RangeError} with the required size, when the disk is too small
 */
export function planGpt(
  disk: Pick<Gpt, "diskId" | "sectorBytes" | "sectors">,
  plans: readonly PartitionPlan[],
): Gpt {
  const step = ALIGNMENT_BYTES / disk.sectorBytes;
  const end = lastAligned(disk);
  let next = step;
  const partitions = plans.map(({ type, id, name, sizeBytes }, i): GptPartition => {
    const firstSector = next;
    next = sizeBytes === undefined
      ? Math.max(end, firstSector + step)
      : firstSector + Math.ceil(sizeBytes / ALIGNMENT_BYTES) * step;
    return {
      number: i + 1,
      type,
      id,
      name,
      firstSector,
      lastSector: next - 1,
      attributes: 0n,
    };
  });
  if (next > end) {
    const mib = (sectors: number) => Math.ceil(sectors / step);
    throw new RangeError(
      `Cannot partition the disk: it has ${mib(disk.sectors)} MiB, but the partitions ` +
        `${plans.map(({ name }) => name).join(", ")} need ${mib(next) + 1} MiB`,
    );
  }
  return { ...disk, partitions };
}

/** Returns the end of the last aligned block that partitions may use. */
export function lastAligned(disk: Pick<Gpt, "sectorBytes" | "sectors">): number {
  const step = ALIGNMENT_BYTES / disk.sectorBytes;
  return Math.floor((usableSectors(disk).last + 1) / step) * step;
}

export const GUID_BYTES = 16;

/** Offset of each byte of the text: the first three groups are little endian. */
const ORDER = [3, 2, 1, 0, 5, 4, 7, 6, 8, 9, 10, 11, 12, 13, 14, 15] as const;
const TEXT = /^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$/i;

/**
 * Encodes a GUID.
 * @throws {SyntaxError} when the text is not a GUID
 */
function encodeGuid(text: string): Uint8Array<ArrayBuffer> {
  if (!TEXT.test(text)) throw new SyntaxError(`Cannot read "${text}" as a GUID`);
  const written = Uint8Array.fromHex(text.replaceAll("-", ""));
  const bytes = new Uint8Array(GUID_BYTES);
  for (const [place, at] of ORDER.entries()) bytes[at] = written[place]!;
  return bytes;
}

/** Decodes the GUID in the first 16 bytes, in lower case. */
export function decodeGuid(bytes: Uint8Array): string {
  const hex = Uint8Array.from(ORDER, (at) => bytes[at] ?? 0).toHex();
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, "$1-$2-$3-$4-$5");
}
