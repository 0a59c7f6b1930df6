/**
 * The META partition: a few small values by number, stored in two copies outside of any
 * filesystem.
 */
import { createHash } from "node:crypto";
import { messageOf } from "$lib/text/mod.ts";
import type { BlockFile } from "./block_file.ts";
import { MARKER_BYTES } from "./volume.ts";

/** The numbers of the values. A number is never used for anything else. */
export const META = {
  upgrade: 1,
  staged: 2,
  stateEncryption: 9,
  /**
   * Where the machine fetches its configuration from. Pods can read kernel arguments, but not META.
   */
  configUrl: 10,
  /** The oldest release that may be installed. */
  oldestSafe: 11,
  /** Whether a volume with metadata on a disk can only be that of a pod. A reset writes it. */
  ignoresDisks: 12,
} as const;
export type MetaName = keyof typeof META;

/** Values by their number, 1 to 65535. */
export type MetaValues = ReadonlyMap<number, Uint8Array>;

export interface MetaReading {
  readonly values: MetaValues;
  /** Why one or both copies are invalid. If both are, there are no values. Writing repairs them. */
  readonly fault?: string;
  /** Whether both copies are missing because of a read error. A later read may return values. */
  readonly isUnreadable?: boolean;
}

const MAGIC = "NODEMETA";
/** Offsets in a copy. The checksum covers the preceding header fields and the payload. */
const HEADER = { generation: 8, payloadBytes: 16, checksum: 20, size: 52 } as const;
/** Each value is preceded by its number and its length. */
const VALUE_HEADER_BYTES = 6;

interface Copy {
  readonly generation: bigint;
  readonly values: MetaValues;
}

/** Reads the newer valid copy. A partition that was never written has no values. */
export async function readMeta(device: BlockFile): Promise<MetaReading> {
  const { newest, faults, hasReadError } = await readCopies(device);
  const values = newest?.values ?? new Map();
  if (faults.length === 0) return { values };
  const fault = `Cannot read all of META on ${device.name}: ${faults.join("; ")}`;
  return newest === undefined && hasReadError
    ? { values, fault, isUnreadable: true }
    : { values, fault };
}

/**
 * Replaces all values. Writes and syncs the older copy before touching the other one, so that a
 * power failure leaves the old or the new values.
 *
 * @throws {RangeError} when the values are too large
 */
export async function writeMeta(device: BlockFile, values: MetaValues): Promise<void> {
  const { copies, newest, usedBytes } = await readCopies(device);
  const next = encodeMeta({ generation: (newest?.generation ?? 0n) + 1n, values });
  const capacity = copyBytes(device);
  if (next.length > capacity) {
    throw new RangeError(
      `Cannot write META: ${next.length} bytes are needed, but only ${capacity} are available`,
    );
  }
  // A removed value may be a key, so overwrite what a shorter copy would leave of it.
  const bytes = new Uint8Array(Math.max(next.length, usedBytes));
  bytes.set(next);
  const newestAt = newest === undefined ? -1 : copies.indexOf(newest);
  for (const at of newestAt === 0 ? [1, 0] : [0, 1]) {
    await device.write(at * capacity, bytes);
    await device.flush();
  }
}

/**
 * Erases META, except for the marker of the installation at its start, and stores the first values.
 * They go into the second copy, because the marker occupies the first until the disk can be booted.
 */
export async function initializeMeta(
  device: BlockFile,
  values: Readonly<Partial<Record<MetaName, unknown>>>,
): Promise<void> {
  const encoder = new TextEncoder();
  const encoded = new Map(
    Object.entries(values).map(([name, value]) =>
      [META[name as MetaName], encoder.encode(JSON.stringify(value))] as const
    ),
  );
  const bytes = new Uint8Array(device.sizeBytes);
  if (encoded.size > 0) {
    bytes.set(encodeMeta({ generation: 1n, values: encoded }), copyBytes(device));
  }
  await device.write(MARKER_BYTES, bytes.subarray(MARKER_BYTES));
  await device.flush();
}

/** Encodes one copy. */
export function encodeMeta({ generation, values }: Copy): Uint8Array<ArrayBuffer> {
  const parts = [...values].toSorted(([a], [b]) => a - b);
  const payloadBytes = parts.reduce((sum, [, { length }]) => sum + VALUE_HEADER_BYTES + length, 0);
  const bytes = new Uint8Array(HEADER.size + payloadBytes);
  const view = new DataView(bytes.buffer);
  bytes.set(new TextEncoder().encode(MAGIC));
  view.setBigUint64(HEADER.generation, generation);
  view.setUint32(HEADER.payloadBytes, payloadBytes);
  let at: number = HEADER.size;
  for (const [number, value] of parts) {
    if (!Number.isInteger(number) || number < 1 || number > 0xffff) {
      throw new RangeError(`Cannot write META: ${number} is not a valid key`);
    }
    view.setUint16(at, number);
    view.setUint32(at + 2, value.length);
    bytes.set(value, at + VALUE_HEADER_BYTES);
    at += VALUE_HEADER_BYTES + value.length;
  }
  bytes.set(checksum(bytes), HEADER.checksum);
  return bytes;
}

/**
 * Decodes the copy at the start of `bytes`. Returns undefined when nothing was ever written, and
 * a description of the problem when it is invalid.
 */
export function decodeMeta(bytes: Uint8Array): Copy | string | undefined {
  const header = bytes.subarray(0, HEADER.size);
  if (header.every((byte) => byte === 0)) return undefined;
  if (header.length < HEADER.size) return "truncated header";
  if (new TextDecoder("latin1").decode(header.subarray(0, MAGIC.length)) !== MAGIC) {
    return "unknown format";
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const end = HEADER.size + view.getUint32(HEADER.payloadBytes);
  if (end > bytes.length) return `invalid size of ${end} bytes`;
  const copy = bytes.subarray(0, end);
  const stored = copy.subarray(HEADER.checksum, HEADER.size);
  if (checksum(copy).some((byte, i) => byte !== stored[i])) return "checksum mismatch";
  const values = new Map<number, Uint8Array>();
  for (let at: number = HEADER.size; at < end;) {
    if (at + VALUE_HEADER_BYTES > end) return "a value is truncated";
    const from = at + VALUE_HEADER_BYTES;
    const to = from + view.getUint32(at + 2);
    if (to > end) return "a value is truncated";
    values.set(view.getUint16(at), copy.slice(from, to));
    at = to;
  }
  return { generation: view.getBigUint64(HEADER.generation), values };
}

async function readCopies(device: BlockFile): Promise<{
  readonly copies: readonly (Copy | undefined)[];
  readonly newest: Copy | undefined;
  readonly faults: readonly string[];
  /** Whether the device could not read a copy. */
  readonly hasReadError: boolean;
  /** End of the last non-zero byte of both copies. */
  readonly usedBytes: number;
}> {
  const capacity = copyBytes(device);
  let usedBytes = 0;
  let hasReadError = false;
  const faults: string[] = [];
  const copies: (Copy | undefined)[] = [];
  for (const [i, ordinal] of ["first", "second"].entries()) {
    const read = await device.read(i * capacity, capacity).then(
      (bytes) => {
        usedBytes = Math.max(usedBytes, bytes.findLastIndex((byte) => byte !== 0) + 1);
        return decodeMeta(bytes);
      },
      // An unreadable sector invalidates only this copy.
      (error) => {
        hasReadError = true;
        return messageOf(error);
      },
    );
    if (typeof read === "string") faults.push(`${ordinal} copy: ${read}`);
    copies.push(typeof read === "string" ? undefined : read);
  }
  const valid = copies.filter((copy) => copy !== undefined);
  const newest = valid.toSorted((a, b) => Number(b.generation - a.generation))[0];
  return { copies, newest, faults, hasReadError, usedBytes };
}

function copyBytes({ sizeBytes }: BlockFile): number {
  return Math.floor(sizeBytes / 2);
}

function checksum(copy: Uint8Array): Uint8Array {
  return createHash("sha256")
    .update(copy.subarray(0, HEADER.checksum))
    .update(copy.subarray(HEADER.size))
    .digest();
}
