/**
 * The header of LUKS2: two copies, each with a binary and a JSON part (LUKS2 On-Disk Format,
 * chapters 2 and 3).
 */
import { createHash } from "node:crypto";
import { messageOf } from "$lib/text/mod.ts";

/** A slot with the volume key, encrypted with a key derived from a passphrase. */
export interface Keyslot {
  readonly type: string;
  readonly key_size: number;
  readonly af: { readonly type: string; readonly stripes: number; readonly hash: string };
  readonly area: {
    readonly type: string;
    /** Offset from the start of the device in bytes, as a decimal string. */
    readonly offset: string;
    readonly size: string;
    readonly encryption: string;
    readonly key_size: number;
  };
  readonly kdf: {
    readonly type: string;
    readonly hash?: string;
    readonly iterations?: number;
    readonly salt: string;
  };
}

/** An encrypted area of the device. */
export interface Segment {
  readonly type: string;
  readonly offset: string;
  readonly size: string;
  readonly iv_tweak: string;
  readonly encryption: string;
  readonly sector_size: number;
}

/** A hash that identifies the correct volume key. */
export interface Digest {
  readonly type: string;
  readonly keyslots: readonly string[];
  readonly segments: readonly string[];
  readonly hash: string;
  readonly iterations: number;
  readonly salt: string;
  readonly digest: string;
}

/** Data for the programs that know its type, such as how to get the passphrase of a slot. */
export interface Token {
  readonly type: string;
  readonly keyslots: readonly string[];
}

/** The JSON part. */
export interface Metadata {
  readonly keyslots: Readonly<Record<string, Keyslot>>;
  readonly tokens: Readonly<Record<string, Token>>;
  readonly segments: Readonly<Record<string, Segment>>;
  readonly digests: Readonly<Record<string, Digest>>;
  readonly config: { readonly json_size: string; readonly keyslots_size: string };
}

export interface Header {
  /** Increases with each change. */
  readonly sequence: bigint;
  readonly label: string;
  readonly uuid: string;
  readonly metadata: Metadata;
}

/** Size of one copy, the same as cryptsetup uses. */
export const HEADER_BYTES = 16384;
const BINARY_BYTES = 4096;
/** Maximum size of a copy in the format. */
const MAX_HEADER_BYTES = 4 << 20;
const MAGICS = ["LUKS\xba\xbe", "SKUL\xba\xbe"] as const;
/** Offsets in the binary part, which is big endian. */
const AT = {
  version: 6,
  size: 8,
  sequence: 16,
  label: 24,
  algorithm: 72,
  salt: 104,
  uuid: 168,
  offset: 256,
  checksum: 448,
} as const;
const LENGTH = { label: 48, algorithm: 32, salt: 64, uuid: 40, checksum: 64 } as const;

/** Returns the label in a header at the start of `bytes`, or in a second copy. */
export function luksLabel(bytes: Uint8Array): string | undefined {
  for (const [i, magic] of MAGICS.entries()) {
    const copy = bytes.subarray(i * HEADER_BYTES, (i + 1) * HEADER_BYTES);
    if (copy.length === HEADER_BYTES && text(copy, 0, magic.length) === magic) {
      return text(copy, AT.label, LENGTH.label);
    }
  }
  return undefined;
}

/**
 * Returns the newer valid copy.
 * @throws {Error} naming the device, when no copy is valid
 */
export async function readHeader(device: Pick<Device, "name" | "read" | "sizeBytes">): Promise<
  Header
> {
  // An unreadable sector invalidates only one copy.
  const copies = [
    await readCopy(device, 0).catch(messageOf),
    await readCopy(device, 1).catch(messageOf),
  ];
  const valid = copies.filter((copy) => typeof copy !== "string");
  valid.sort((a, b) => a.sequence < b.sequence ? 1 : -1);
  if (valid[0]) return valid[0];
  const [first, second] = copies;
  const reason = first === second ? first : `primary copy: ${first}; secondary copy: ${second}`;
  throw new Error(`Cannot read the LUKS2 header of ${device.name}: ${reason}`);
}

/** Writes both copies. After a power failure at least one copy is valid. */
export async function writeHeader(device: Device, header: Header): Promise<void> {
  // Flush each copy before overwriting the other.
  for (const index of [1, 0] as const) {
    await device.write(index * HEADER_BYTES, encodeCopy(header, index));
    await device.flush();
  }
}

async function readCopy(
  device: Pick<Device, "read" | "sizeBytes">,
  index: 0 | 1,
): Promise<Header | string> {
  const start = index * HEADER_BYTES;
  if (device.sizeBytes < 2 * HEADER_BYTES) return "the device is too small";
  const binary = await device.read(start, BINARY_BYTES);
  const view = new DataView(binary.buffer, binary.byteOffset);
  if (text(binary, 0, 6) !== MAGICS[index]) return "no header found";
  if (view.getUint16(AT.version) !== 2) return `unsupported version ${view.getUint16(AT.version)}`;
  const size = Number(view.getBigUint64(AT.size));
  if (size < HEADER_BYTES || size > MAX_HEADER_BYTES || start + size > device.sizeBytes) {
    return `invalid size of ${size} bytes`;
  }
  if (size !== HEADER_BYTES) return `unsupported size of ${size} bytes, expected ${HEADER_BYTES}`;
  if (Number(view.getBigUint64(AT.offset)) !== start) return "invalid header offset";
  if (text(binary, AT.algorithm, LENGTH.algorithm) !== "sha256") {
    return "unsupported checksum algorithm, expected SHA-256";
  }
  const bytes = await device.read(start, size);
  const checksum = bytes.slice(AT.checksum, AT.checksum + 32);
  bytes.fill(0, AT.checksum, AT.checksum + LENGTH.checksum);
  if (createHash("sha256").update(bytes).digest("hex") !== checksum.toHex()) {
    return "checksum mismatch";
  }
  try {
    return {
      sequence: view.getBigUint64(AT.sequence),
      label: text(binary, AT.label, LENGTH.label),
      uuid: text(binary, AT.uuid, LENGTH.uuid),
      metadata: JSON.parse(new TextDecoder().decode(untilNul(bytes.subarray(BINARY_BYTES)))),
    };
  } catch {
    return "invalid JSON metadata";
  }
}

/** @throws {RangeError} when the JSON part is too large */
function encodeCopy({ sequence, label, uuid, metadata }: Header, index: 0 | 1): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES);
  const view = new DataView(bytes.buffer);
  const put = (at: number, value: string) => {
    for (let i = 0; i < value.length; i++) bytes[at + i] = value.charCodeAt(i);
  };
  put(0, MAGICS[index]);
  view.setUint16(AT.version, 2);
  view.setBigUint64(AT.size, BigInt(HEADER_BYTES));
  view.setBigUint64(AT.sequence, sequence);
  put(AT.label, label);
  put(AT.algorithm, "sha256");
  crypto.getRandomValues(bytes.subarray(AT.salt, AT.salt + LENGTH.salt));
  put(AT.uuid, uuid);
  view.setBigUint64(AT.offset, BigInt(index * HEADER_BYTES));
  const json = new TextEncoder().encode(JSON.stringify(metadata));
  if (json.length >= HEADER_BYTES - BINARY_BYTES) {
    throw new RangeError(
      `Cannot write a LUKS2 header: the JSON metadata is too large (${json.length} bytes)`,
    );
  }
  bytes.set(json, BINARY_BYTES);
  bytes.set(createHash("sha256").update(bytes).digest(), AT.checksum);
  return bytes;
}

function text(bytes: Uint8Array, at: number, length: number): string {
  return new TextDecoder("latin1").decode(untilNul(bytes.subarray(at, at + length)));
}

function untilNul(bytes: Uint8Array): Uint8Array {
  const end = bytes.indexOf(0);
  return end < 0 ? bytes : bytes.subarray(0, end);
}

/** The device of a volume. `$lib/disk` implements it. */
export interface Device {
  /** Name in messages, such as /dev/vda5. */
  readonly name: string;
  readonly sizeBytes: number;
  /**
   * Reads `length` bytes at `offset`.
   * @throws {Error} when that is beyond the end
   */
  read(offset: number, length: number): Promise<Uint8Array<ArrayBuffer>>;
  write(offset: number, bytes: Uint8Array): Promise<void>;
  /** Resolves once everything written is on stable storage. */
  flush(): Promise<void>;
}
