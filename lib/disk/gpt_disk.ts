/** Reads and writes the two copies of a partition table on a disk. They may disagree. */
import { crc32 } from "node:zlib";
import {
  decodeGuid,
  encodeGpt,
  ENTRY,
  type Gpt,
  GPT_REVISION,
  GPT_SIGNATURE,
  type GptPartition,
  GUID_BYTES,
  HEADER,
  MBR,
  MBR_PROTECTIVE,
  partitionFault,
} from "./gpt.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { BlockFile } from "./block_file.ts";

/** Thrown when a disk has a partition table that cannot be used. */
export class GptError extends Error {
  override readonly name = "GptError";
}

export interface GptReading {
  readonly gpt: Gpt;
  /** The problem with the other copy. Writing the table repairs it. */
  readonly fault?: string;
  /** Set if both copies are intact, and the only fault is that the disk has been enlarged. */
  readonly hasGrown?: boolean;
}

/** Whether one copy of a partition table is missing or corrupted. */
export function hasDamagedCopy({ fault, hasGrown }: GptReading): boolean {
  return fault !== undefined && !hasGrown;
}

/** Larger tables are rejected. No tool creates them. */
const MAX_ENTRIES = 1024;
const MAX_ENTRY_BYTES = 4096;

/** One copy: its table and the sector of the other copy. */
interface Copy {
  readonly gpt: Gpt;
  readonly alternate: number;
}

/**
 * Reads the partition table of a disk. Uses the backup in the last sectors when the first copy
 * is damaged. Returns undefined when there is no table.
 *
 * @throws {GptError} naming the disk and both problems, when no copy is valid
 */
export async function readGpt(disk: BlockFile): Promise<GptReading | undefined> {
  const last = Math.floor(disk.sizeBytes / disk.sectorBytes) - 1;
  if (last < 2) return undefined;
  const primary = await readCopy(disk, 1);
  if (typeof primary !== "string") {
    const backup = await readCopy(disk, primary.alternate);
    if (typeof backup === "string") return { gpt: primary.gpt, fault: `backup table: ${backup}` };
    if (primary.alternate === last) return { gpt: primary.gpt };
    const fault = "the backup table is not in the disk's last sector";
    return { gpt: primary.gpt, fault, hasGrown: true };
  }
  const backup = await readCopy(disk, last);
  if (typeof backup !== "string") return { gpt: backup.gpt, fault: `primary table: ${primary}` };
  if (primary === NO_TABLE && backup === NO_TABLE && !await isProtected(disk)) return undefined;
  throw new GptError(
    `Cannot read the partition table of ${disk.name}: primary: ${primary}; backup: ${backup}`,
  );
}

/**
 * Writes both copies of a table. After a power failure at any time, at least one copy is valid:
 * the old or the new one. Keeps the boot code of a disk that has a table already.
 */
export async function writeGpt(disk: BlockFile, gpt: Gpt): Promise<void> {
  const { head, tail } = encodeGpt(gpt);
  // Writing can repair an unreadable sector.
  const first = await disk.read(0, 512).catch(() => new Uint8Array());
  const code = first.subarray(0, MBR.codeBytes);
  if (isProtective(first) && code.some((byte) => byte !== 0)) head.set(code);
  await disk.write(gpt.sectors * gpt.sectorBytes - tail.length, tail);
  await disk.flush();
  await disk.write(0, head);
  await disk.flush();
}

/** Returns the part of a disk that a partition occupies. */
export function partitionFile(
  disk: BlockFile,
  { sectorBytes }: Gpt,
  { firstSector, lastSector }: GptPartition,
): BlockFile {
  const start = firstSector * sectorBytes;
  return {
    ...disk,
    sizeBytes: (lastSector - firstSector + 1) * sectorBytes,
    read: (offset, length) => disk.read(start + offset, length),
    write: (offset, bytes) => disk.write(start + offset, bytes),
  };
}

const NO_TABLE = "not found";

/**
 * Reads the copy with its header in sector `own`. Returns a description of the problem when it is
 * invalid. An unreadable sector invalidates only this copy.
 */
async function readCopy(disk: BlockFile, own: number): Promise<Copy | string> {
  return await parseCopy(disk, own).catch(messageOf);
}

async function parseCopy(disk: BlockFile, own: number): Promise<Copy | string> {
  const sectors = Math.floor(disk.sizeBytes / disk.sectorBytes);
  if (own < 1 || own >= sectors) return `sector ${own} is outside the disk`;
  const header = await disk.read(own * disk.sectorBytes, disk.sectorBytes);
  const fault = headerFault(header, own);
  if (fault !== undefined) return fault;
  const view = new DataView(header.buffer);
  const start = sector(view, HEADER.entries);
  const count = view.getUint32(HEADER.entryCount, true);
  const entryBytes = view.getUint32(HEADER.entrySize, true);
  if (count > MAX_ENTRIES) return `too many partitions (${count}, the limit is ${MAX_ENTRIES})`;
  if (entryBytes < ENTRY.size || entryBytes > MAX_ENTRY_BYTES || entryBytes % 8 !== 0) {
    return `invalid entry size of ${entryBytes} bytes`;
  }
  const length = count * entryBytes;
  if (start < 2 || start * disk.sectorBytes + length > disk.sizeBytes) {
    return `the partition entries at sector ${start} are outside the disk`;
  }
  const entries = await disk.read(start * disk.sectorBytes, length);
  if (crc32(entries) !== view.getUint32(HEADER.entriesChecksum, true)) {
    return "checksum mismatch in the partition entries";
  }
  const partitions = decodeEntries(entries, entryBytes);
  const usable = {
    first: sector(view, HEADER.firstUsable),
    last: Math.min(sector(view, HEADER.lastUsable), sectors - 1),
  };
  const misplaced = partitionFault(partitions, usable);
  if (misplaced !== undefined) return misplaced;
  const diskId = decodeGuid(header.subarray(HEADER.diskId, HEADER.diskId + GUID_BYTES));
  return {
    gpt: { diskId, sectorBytes: disk.sectorBytes, sectors, partitions },
    alternate: sector(view, HEADER.alternate),
  };
}

function headerFault(header: Uint8Array<ArrayBuffer>, own: number): string | undefined {
  const view = new DataView(header.buffer);
  if (new TextDecoder("latin1").decode(header.subarray(0, 8)) !== GPT_SIGNATURE) return NO_TABLE;
  const revision = view.getUint32(HEADER.revision, true);
  if (revision !== GPT_REVISION) return `unknown revision 0x${revision.toString(16)}`;
  const size = view.getUint32(HEADER.headerSize, true);
  if (size < HEADER.size || size > header.length) return `invalid header size of ${size} bytes`;
  const checked = header.slice(0, size);
  new DataView(checked.buffer).setUint32(HEADER.checksum, 0, true);
  if (crc32(checked) !== view.getUint32(HEADER.checksum, true)) {
    return "header checksum mismatch";
  }
  const place = sector(view, HEADER.own);
  return place === own ? undefined : `the header in sector ${own} claims to be in sector ${place}`;
}

function decodeEntries(bytes: Uint8Array<ArrayBuffer>, entryBytes: number): GptPartition[] {
  const view = new DataView(bytes.buffer);
  const partitions: GptPartition[] = [];
  for (let at = 0; at < bytes.length; at += entryBytes) {
    const guid = (offset: number) => bytes.subarray(at + offset, at + offset + GUID_BYTES);
    if (guid(ENTRY.type).every((byte) => byte === 0)) continue;
    const name = bytes.subarray(at + ENTRY.name, at + ENTRY.name + 2 * ENTRY.nameUnits);
    partitions.push({
      number: at / entryBytes + 1,
      type: decodeGuid(guid(ENTRY.type)),
      id: decodeGuid(guid(ENTRY.id)),
      name: new TextDecoder("utf-16le").decode(name).replace(/\0.*$/s, ""),
      firstSector: sector(view, at + ENTRY.first),
      lastSector: sector(view, at + ENTRY.last),
      attributes: view.getBigUint64(at + ENTRY.attributes, true),
    });
  }
  return partitions;
}

/** Reads a sector number. Numbers above 2^53 stay larger than any disk. */
function sector(view: DataView, at: number): number {
  return Number(view.getBigUint64(at, true));
}

/** Whether the first sector is the protective MBR of a GPT disk. */
export async function isProtected(disk: BlockFile): Promise<boolean> {
  return isProtective(await disk.read(0, 512));
}

function isProtective(first: Uint8Array): boolean {
  return first[MBR.signature] === 0x55 && first[MBR.type] === MBR_PROTECTIVE;
}
