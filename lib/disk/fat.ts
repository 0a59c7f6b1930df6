/**
 * Lists a directory of a FAT filesystem without mounting it, because a mount can write to the disk.
 * The filesystem is untrusted input, so the number and the size of all reads are limited.
 */
import type { BlockFile } from "./block_file.ts";

type Device = Pick<BlockFile, "read">;

/** The layout of a filesystem. Offsets are in bytes from its start. */
interface Layout {
  /** Size of an entry in the allocation table. */
  readonly bits: 12 | 16 | 32;
  readonly tableOffset: number;
  readonly dataOffset: number;
  readonly clusterBytes: number;
  /** FAT32 stores the root directory in clusters, and the older formats in a fixed region. */
  readonly root: { readonly cluster: number } | { readonly offset: number; readonly bytes: number };
}

interface Entry {
  readonly name: string;
  readonly cluster: number;
  readonly isDirectory: boolean;
}

const ENTRY_BYTES = 32;
const FIRST_CLUSTER = 2;
/** Only this much of a directory is read. It has room for 2,048 entries. */
const MAX_DIRECTORY_BYTES = 64 << 10;
const ATTRIBUTE = { volumeLabel: 0x08, longName: 0x0f, directory: 0x10 } as const;
const DELETED = 0xe5;
/** The byte ranges of an entry that hold a part of a long name. */
const LONG_NAME_RANGES = [[1, 11], [14, 26], [28, 32]] as const;

/**
 * Returns the names in the directory at `path`, such as `["EFI", "Linux"]`, which is not
 * case-sensitive. Returns undefined if there is no such directory, or no FAT filesystem.
 *
 * @throws {Error} when a read fails, also because the filesystem points outside of the device
 */
export async function listFatDirectory(
  device: Device,
  path: readonly string[],
): Promise<string[] | undefined> {
  const layout = parseBootSector(await device.read(0, 512));
  if (!layout) return undefined;
  const { root } = layout;
  let directory = "cluster" in root
    ? await readClusters(device, layout, root.cluster)
    : await device.read(root.offset, Math.min(root.bytes, MAX_DIRECTORY_BYTES));
  for (const part of path) {
    const entry = parseEntries(directory).find(({ name }) =>
      name.toLowerCase() === part.toLowerCase()
    );
    if (!entry?.isDirectory) return undefined;
    directory = await readClusters(device, layout, entry.cluster);
  }
  return parseEntries(directory).map(({ name }) => name).filter((name) => !/^\.\.?$/.test(name));
}

function parseBootSector(sector: Uint8Array<ArrayBuffer>): Layout | undefined {
  const view = new DataView(sector.buffer, sector.byteOffset);
  const sectorBytes = view.getUint16(11, true);
  const clusterBytes = view.getUint8(13) * sectorBytes;
  const hasSignature = view.getUint16(510, true) === 0xaa55;
  if (!hasSignature || sectorBytes < 512 || clusterBytes === 0) return undefined;
  const tableOffset = view.getUint16(14, true) * sectorBytes;
  const isFat32 = view.getUint16(22, true) === 0;
  const tableSectors = isFat32 ? view.getUint32(36, true) : view.getUint16(22, true);
  const rootOffset = tableOffset + view.getUint8(16) * tableSectors * sectorBytes;
  const rootBytes = view.getUint16(17, true) * ENTRY_BYTES;
  const dataOffset = rootOffset + Math.ceil(rootBytes / sectorBytes) * sectorBytes;
  const common = { tableOffset, dataOffset, clusterBytes };
  if (isFat32) return { ...common, bits: 32, root: { cluster: view.getUint32(44, true) } };
  const sectors = view.getUint16(19, true) || view.getUint32(32, true);
  // The specification tells FAT12 from FAT16 only by the number of clusters.
  const bits = (sectors * sectorBytes - dataOffset) / clusterBytes < 4085 ? 12 : 16;
  return { ...common, bits, root: { offset: rootOffset, bytes: rootBytes } };
}

/** Reads the chain of clusters that starts at `first`. The size limit also ends a cyclic chain. */
async function readClusters(device: Device, layout: Layout, first: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(MAX_DIRECTORY_BYTES);
  let cluster: number | undefined = first;
  for (let at = 0; cluster !== undefined && at < bytes.length; at += layout.clusterBytes) {
    const offset = layout.dataOffset + (cluster - FIRST_CLUSTER) * layout.clusterBytes;
    bytes.set(await device.read(offset, Math.min(layout.clusterBytes, bytes.length - at)), at);
    cluster = await nextCluster(device, layout, cluster);
  }
  return bytes;
}

/** Returns the cluster that follows in a chain, or undefined at its end. */
async function nextCluster(
  device: Device,
  { bits, tableOffset }: Layout,
  cluster: number,
): Promise<number | undefined> {
  const bit = cluster * bits;
  const bytes = await device.read(tableOffset + Math.floor(bit / 8), 4);
  // FAT32 uses only 28 bits of an entry.
  const mask = 2 ** Math.min(bits, 28) - 1;
  const next = (new DataView(bytes.buffer, bytes.byteOffset).getUint32(0, true) >>> bit % 8) & mask;
  // The nine highest values mark a bad cluster or the end of the chain.
  return next >= FIRST_CLUSTER && next < mask - 8 ? next : undefined;
}

function parseEntries(directory: Uint8Array): Entry[] {
  const entries: Entry[] = [];
  let longName = "";
  for (let at = 0; at < directory.length && directory[at] !== 0; at += ENTRY_BYTES) {
    const entry = directory.slice(at, at + ENTRY_BYTES);
    const view = new DataView(entry.buffer);
    const attributes = view.getUint8(11);
    const isDeleted = entry[0] === DELETED;
    if (attributes === ATTRIBUTE.longName && !isDeleted) {
      // The parts of a long name precede its entry, the last part first.
      longName = longNamePart(entry) + longName;
      continue;
    }
    if (!isDeleted && (attributes & ATTRIBUTE.volumeLabel) === 0) {
      entries.push({
        name: longName || shortName(entry),
        cluster: view.getUint16(20, true) * 0x10000 + view.getUint16(26, true),
        isDirectory: (attributes & ATTRIBUTE.directory) !== 0,
      });
    }
    longName = "";
  }
  return entries;
}

function longNamePart(entry: Uint8Array): string {
  const bytes = LONG_NAME_RANGES.flatMap(([from, to]) => [...entry.subarray(from, to)]);
  return new TextDecoder("utf-16le").decode(Uint8Array.from(bytes)).replace(/\0.*$/s, "");
}

function shortName(entry: Uint8Array): string {
  const text = new TextDecoder("latin1").decode(entry);
  const extension = text.slice(8, 11).trimEnd();
  return text.slice(0, 8).trimEnd() + (extension && `.${extension}`);
}
