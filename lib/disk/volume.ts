import { HEADER_BYTES, luksLabel } from "$lib/luks/mod.ts";
import type { BlockFile } from "./block_file.ts";

/** A disk or partition and its content. */
export interface BlockDevice extends Probe {
  /** Device name in /dev. */
  readonly name: string;
  /** The node's volume that belongs here; see `assignVolumes()`. */
  readonly volumeName?: string;
  /**
   * The node's volume that the content claims to be, on a device that does not belong to the node.
   */
  readonly foreignVolume?: string;
  /** Set on the whole disk that the node is installed on. */
  readonly isSystemDisk?: boolean;
  /** Set on a whole disk that Talos is installed on, to a name such as "Talos v1.12.6". */
  readonly talos?: string;
  /** Name under /dev of the disk that a partition is on. */
  readonly disk?: string;
  /** GUID of a partition in its table. */
  readonly partitionId?: string;
  /** Serial number of a whole virtual disk, where the hypervisor sets one. */
  readonly serial?: string;
  /** Identifies the hardware of a whole disk, whatever it holds. */
  readonly hardware?: string;
  readonly readOnly: boolean;
  readonly sizeBytes: number;
}

export interface Volume {
  readonly device: BlockDevice;
  /** Whether it has to be formatted: it is blank, or formatting it was interrupted. */
  readonly format: boolean;
}

/** Minimum size for XFS. Below 300 MB, mkfs.xfs needs `--unsupported`. */
export const MIN_XFS_BYTES = 64 << 20;

/**
 * Returns the node's volume `label`, or undefined when there is none that can be used. Only
 * `volumeName` selects a device. Its content decides whether it is formatted, and data is never
 * formatted.
 */
export function chooseVolume(label: string, devices: readonly BlockDevice[]): Volume | undefined {
  const device = devices.find(({ volumeName, readOnly }) => volumeName === label && !readOnly);
  if (!device) return undefined;
  const { unfinished, xfsLabel, luksLabel, blank, sizeBytes } = device;
  if (unfinished) {
    const interrupted = unfinished.work === "format" && unfinished.label === label;
    return interrupted ? { device, format: true } : undefined;
  }
  if (xfsLabel !== undefined || luksLabel === label) return { device, format: false };
  return blank && sizeBytes >= MIN_XFS_BYTES ? { device, format: true } : undefined;
}

/**
 * Bytes that are checked at the start and the end of a device. Every partition table, filesystem,
 * RAID and volume manager leaves data in one of them.
 */
export const PROBE_BYTES = 4 << 20;

/** Bytes at the start of a device that contain the headers of XFS and LUKS2, and a marker. */
const HEADERS_BYTES = 64 << 10;

/** The contents of a device, detected from its start and end. */
export interface Probe {
  /** The start and end contain only zeros. */
  readonly blank: boolean;
  /** Label of an XFS filesystem. */
  readonly xfsLabel?: string;
  /** Label of a LUKS2 volume. */
  readonly luksLabel?: string;
  /** Set when wiping or formatting was interrupted, so the contents may be erased. */
  readonly unfinished?: UnfinishedWork;
  /** GUID of the partition on another disk that has the volume instead. */
  readonly movedTo?: string;
}

/**
 * Detects the contents of a device.
 * @throws {Error} when it cannot be read
 */
export async function probe(
  { sizeBytes, read }: Pick<BlockFile, "sizeBytes" | "read">,
): Promise<Probe> {
  const length = Math.min(PROBE_BYTES, sizeBytes);
  // A bad sector after the headers must not hide the volume. Unreadable parts count as data.
  const unreadable = () => new Uint8Array(length).fill(0xff);
  const head = await read(0, length).catch(async () => {
    const bytes = unreadable();
    await readHeaders(bytes, read);
    return bytes;
  });
  const tail = await read(sizeBytes - length, length).catch(unreadable);
  const label = xfsLabel(head);
  // A new filesystem may leave the second header of an old LUKS volume in place.
  const luks = label === undefined ? luksLabel(head) : undefined;
  const unfinished = unfinishedWork({ head, tail, sizeBytes });
  const movedTo = MOVED.exec(new TextDecoder("latin1").decode(head.subarray(0, MARKER_BYTES)))?.[1];
  return {
    ...(movedTo === undefined ? {} : { movedTo }),
    blank: isBlank(head) && isBlank(tail),
    ...(label === undefined ? {} : { xfsLabel: label }),
    ...(luks === undefined ? {} : { luksLabel: luks }),
    ...(unfinished === undefined ? {} : { unfinished }),
  };
}

/**
 * Reads the headers at the start of a device part by part, since one copy of a LUKS2 header is
 * enough.
 * @throws {Error} when a part is unreadable and the others have no label
 */
async function readHeaders(into: Uint8Array, read: BlockFile["read"]): Promise<void> {
  const faults: unknown[] = [];
  const end = Math.min(HEADERS_BYTES, into.length);
  for (let at = 0; at < end; at += HEADER_BYTES) {
    await read(at, Math.min(HEADER_BYTES, end - at)).then(
      (bytes) => into.set(bytes, at),
      (error) => faults.push(error),
    );
  }
  const hasLabel = xfsLabel(into) !== undefined || luksLabel(into) !== undefined;
  if (faults.length > 0 && !hasLabel) throw faults[0];
}

/** Whether all bytes are zero. */
export function isBlank(bytes: Uint8Array): boolean {
  const { buffer, byteOffset, length } = bytes;
  // Compare 8 bytes at a time, since megabytes are checked during boot.
  const aligned = Math.min(length, (8 - byteOffset % 8) % 8);
  const words = new BigUint64Array(buffer, byteOffset + aligned, (length - aligned) >> 3);
  const rest = aligned + (words.length << 3);
  const isZero = (part: Uint8Array) => part.every((byte) => byte === 0);
  if (!isZero(bytes.subarray(0, aligned)) || !isZero(bytes.subarray(rest))) return false;
  for (let i = 0; i < words.length; i++) if (words[i] !== 0n) return false;
  return true;
}

const XFS = { magic: "XFSB", label: 108, labelBytes: 12 } as const;

/**
 * Returns the label of the XFS filesystem that starts with `bytes`, or undefined if there is
 * none.
 */
export function xfsLabel(bytes: Uint8Array): string | undefined {
  const text = (from: number, length: number) =>
    new TextDecoder("latin1").decode(bytes.subarray(from, from + length));
  if (text(0, XFS.magic.length) !== XFS.magic) return undefined;
  return text(XFS.label, XFS.labelBytes).replace(/\0.*$/s, "");
}

// Markers on a device that is being wiped, formatted or installed to. After an interruption, the
// device is neither blank nor mountable. The marker says that there is no data to lose. It
// is removed when the work is complete.

/** Work that was interrupted, for example by a power failure. */
export type UnfinishedWork =
  | { readonly work: "wipe" }
  | { readonly work: "install" }
  | { readonly work: "format"; readonly label: string };

/** The first and last PROBE_BYTES of a device. */
export interface DeviceEnds {
  readonly head: Uint8Array;
  readonly tail: Uint8Array;
  readonly sizeBytes: number;
}

/** A marker fits into one sector, which is written atomically. */
export const MARKER_BYTES = 512;
/** The largest sector size. Ranges zeroed by the kernel start at a multiple of it. */
const SECTOR_BYTES = 4096;
const MARKER = /^NODENOTE (?:(wipe|install)|format ([^\0]{1,12}))\0*$/;
const MOVED = /^NODENOTE moved ([0-9a-f-]{36})\0*$/;
/**
 * Space after the filesystem, with the marker at its start. mkfs.xfs zeroes the last 128 KiB of
 * the device even when the filesystem is smaller.
 */
const SPARE_BYTES = 1 << 20;
/** Offsets in an XFS superblock, which is big endian. */
const XFS_SUPERBLOCK = { magic: 0x58465342, blockBytes: 4, blocks: 8 } as const;
/** Offsets of the ext4 superblock's fields from the start of the device. It is little endian. */
const EXT4_SUPERBLOCK = {
  magic: 0xef53,
  magicAt: 0x438,
  blocksLow: 0x404,
  blocksHigh: 0x550,
  logBlockKib: 0x418,
} as const;

/** Returns the size of the filesystem on a device. */
export function filesystemBytes(deviceBytes: number): number {
  return deviceBytes - SPARE_BYTES;
}

/**
 * Returns the work that was interrupted on a device. The marker of a format is valid only if the
 * device starts with zeros or with a filesystem that ends before the marker. A filesystem that
 * Talos created fills its device, so a pod's file can be stored where the marker would be.
 */
function unfinishedWork({ head, tail, sizeBytes }: DeviceEnds): UnfinishedWork | undefined {
  const markerAt = filesystemBytes(sizeBytes);
  const first = readMarker(head.subarray(0, MARKER_BYTES));
  if (first && first.work !== "format") return first;
  if (markerAt < MARKER_BYTES || head.length < MARKER_BYTES) return undefined;
  const at = tail.length - SPARE_BYTES;
  const marker = readMarker(tail.subarray(at, at + MARKER_BYTES));
  if (marker?.work !== "format") return undefined;
  return contentEnd(head) <= markerAt ? marker : undefined;
}

/**
 * Formats a device that contains no data. `make` creates a filesystem of the given size. A marker
 * is on the device until the filesystem is on stable storage.
 */
export async function formatWithMarker(
  device: BlockFile,
  label: string,
  make: (bytes: number) => Promise<void>,
): Promise<void> {
  const bytes = filesystemBytes(device.sizeBytes);
  await device.write(bytes, encodeMarker(`format ${label}`));
  await device.flush();
  await make(bytes);
  await device.flush();
  await device.write(bytes, new Uint8Array(MARKER_BYTES));
  await device.flush();
}

/** Marks a device as being wiped. The marker replaces its first bytes. */
export async function markWiping(device: BlockFile): Promise<void> {
  await device.write(0, encodeMarker("wipe"));
  await device.flush();
}

/** Returns whether a device has the marker of `markWiping()`. */
export async function isMarkedWiping({ read }: Pick<BlockFile, "read">): Promise<boolean> {
  return readMarker(await read(0, MARKER_BYTES))?.work === "wipe";
}

/** Like `markWiping()`, and also clears everything else at both ends of the device. */
export async function clearEndsWithMarker(device: BlockFile): Promise<void> {
  await markWiping(device);
  const zeros = new Uint8Array(Math.min(PROBE_BYTES, device.sizeBytes) - MARKER_BYTES);
  await device.write(MARKER_BYTES, zeros);
  await device.write(device.sizeBytes - zeros.length, zeros);
  await device.flush();
}

/** Marks a device as part of an installation in progress. The marker replaces its first bytes. */
export async function markInstalling(device: BlockFile): Promise<void> {
  await device.write(0, encodeMarker("install"));
  await device.flush();
}

/** Returns whether a device has the marker of `markInstalling()`. */
export async function isMarkedInstalling({ read }: Pick<BlockFile, "read">): Promise<boolean> {
  return readMarker(await read(0, MARKER_BYTES))?.work === "install";
}

/** Marks a blank partition with the ID of the partition that has its volume instead. */
export async function markMoved(device: BlockFile, partitionId: string): Promise<void> {
  await device.write(0, encodeMarker(`moved ${partitionId}`));
  await device.flush();
}

/** Makes a device count as blank. Its start, which can have a marker, is cleared last. */
export async function clearEnds(device: BlockFile): Promise<void> {
  const zeros = new Uint8Array(Math.min(PROBE_BYTES, device.sizeBytes));
  await device.write(device.sizeBytes - zeros.length, zeros);
  await device.write(0, zeros);
  await device.flush();
}

/** Removes the marker at the start of a device. */
export async function removeMarker(device: BlockFile): Promise<void> {
  await device.write(0, new Uint8Array(MARKER_BYTES));
  await device.flush();
}

/** Zeroes a whole device, its marker last. `zero` clears a range. */
export async function wipeWithMarker(
  device: BlockFile,
  zero: (from: number, to: number) => Promise<void>,
): Promise<void> {
  await markWiping(device);
  await device.write(MARKER_BYTES, new Uint8Array(SECTOR_BYTES - MARKER_BYTES));
  await zero(SECTOR_BYTES, device.sizeBytes);
  await device.flush();
  await removeMarker(device);
}

function encodeMarker(work: string): Uint8Array {
  const bytes = new Uint8Array(MARKER_BYTES);
  new TextEncoder().encodeInto(`NODENOTE ${work}`, bytes);
  return bytes;
}

function readMarker(bytes: Uint8Array): UnfinishedWork | undefined {
  const match = MARKER.exec(new TextDecoder("latin1").decode(bytes));
  if (!match || bytes.length < MARKER_BYTES) return undefined;
  const [, work, label = ""] = match;
  return work === undefined ? { work: "format", label } : { work: work as "wipe" | "install" };
}

/**
 * Returns the end of the XFS or ext4 filesystem in `head`. Without one, returns 0 if the first
 * sector is blank, and otherwise infinity.
 */
export function contentEnd(head: Uint8Array): number {
  const view = new DataView(head.buffer, head.byteOffset, head.byteLength);
  if (view.getUint32(0) === XFS_SUPERBLOCK.magic) {
    return view.getUint32(XFS_SUPERBLOCK.blockBytes) *
      Number(view.getBigUint64(XFS_SUPERBLOCK.blocks));
  }
  if (!isBlank(head.subarray(0, MARKER_BYTES))) return Infinity;
  // The first sector of ext4 is blank, too.
  const { magic, magicAt, blocksLow, blocksHigh, logBlockKib } = EXT4_SUPERBLOCK;
  if (view.getUint16(magicAt, true) !== magic) return 0;
  const blocks = view.getUint32(blocksHigh, true) * 2 ** 32 + view.getUint32(blocksLow, true);
  return blocks * 1024 * 2 ** view.getUint32(logBlockKib, true);
}
