/** Creates and opens LUKS2 volumes and changes their keys. */
import { timingSafeEqual } from "node:crypto";
import {
  type Device,
  type Digest,
  type Header,
  HEADER_BYTES,
  type Keyslot,
  type Metadata,
  readHeader,
  type Token,
  writeHeader,
} from "./header.ts";
import { decryptXts, encryptXts, mergeKey, splitKey } from "./crypto.ts";

/** A passphrase and its key slot. */
export interface Key {
  readonly slot: number;
  readonly passphrase: Uint8Array;
  /**
   * Is written to the header together with the slot. It says how to get the passphrase, which must
   * be random: it is not protected against guessing.
   */
  readonly token?: { readonly type: string };
}

export interface OpenVolume {
  readonly header: Header;
  /** The key that encrypts the data. Must never be logged. */
  readonly volumeKey: Uint8Array;
  /** The key that opened the volume. */
  readonly by?: Key;
}

export class WrongKeyError extends Error {
  override readonly name = "WrongKeyError";
}

const CIPHER = "aes-xts-plain64";
/** Offset of the data, the same as cryptsetup uses. */
export const DATA_OFFSET = 16 << 20;
const KEY_BYTES = 64;
const STRIPES = 4000;
const AREA_BYTES = 258048;
const SALT_BYTES = 32;
/**
 * Default number of iterations, which makes guessing a passphrase expensive. OWASP recommends it
 * for PBKDF2 with SHA-256.
 */
const ITERATIONS = 600_000;
/** Few iterations are enough, because the volume key is random and cannot be guessed. */
const DIGEST_ITERATIONS = 1000;
/** Number of key slots in LUKS2. */
const MAX_SLOTS = 32;
/** Token in the header that marks a volume without a filesystem. Other tools ignore it. */
const UNFORMATTED = { type: "node-unmade", keyslots: [] } as const;

/**
 * Derives a key with PBKDF2 and SHA-256. Web Crypto needs half the time of `node:crypto`, which
 * matters for each boot with an encrypted disk.
 */
async function pbkdf2(
  secret: Uint8Array,
  salt: Uint8Array,
  iterations: number,
  bytes: number,
): Promise<Uint8Array> {
  const key = await crypto.subtle.importKey("raw", Uint8Array.from(secret), "PBKDF2", false, [
    "deriveBits",
  ]);
  const options = { name: "PBKDF2", hash: "SHA-256", salt: Uint8Array.from(salt), iterations };
  return new Uint8Array(await crypto.subtle.deriveBits(options, key, 8 * bytes));
}

/**
 * Creates a volume on a device without data. Its filesystem must be created afterwards. Tests use
 * fewer `iterations`, because each key takes a second.
 */
export async function formatLuks(
  device: Device,
  label: string,
  keys: readonly Key[],
  iterations = ITERATIONS,
): Promise<OpenVolume> {
  const volumeKey = crypto.getRandomValues(new Uint8Array(KEY_BYTES));
  const salt = crypto.getRandomValues(new Uint8Array(SALT_BYTES));
  const digest = await pbkdf2(volumeKey, salt, DIGEST_ITERATIONS, SALT_BYTES);
  const empty: Header = {
    sequence: 1n,
    label,
    uuid: crypto.randomUUID(),
    metadata: {
      keyslots: {},
      tokens: { 0: UNFORMATTED },
      segments: {
        0: {
          type: "crypt",
          offset: String(DATA_OFFSET),
          size: "dynamic",
          iv_tweak: "0",
          encryption: CIPHER,
          sector_size: 512,
        },
      },
      digests: {
        0: {
          type: "pbkdf2",
          keyslots: [],
          segments: ["0"],
          hash: "sha256",
          iterations: DIGEST_ITERATIONS,
          salt: salt.toBase64(),
          digest: digest.toBase64(),
        },
      },
      config: {
        json_size: String(HEADER_BYTES - 4096),
        keyslots_size: String(DATA_OFFSET - 2 * HEADER_BYTES),
      },
    },
  };
  let header = empty;
  for (const key of keys) {
    header = await withKey(device, header, { volumeKey, iterations }, key);
  }
  await device.flush();
  await writeHeader(device, header);
  return { header, volumeKey };
}

/**
 * Opens a volume with the first matching key, in any slot.
 *
 * @throws {WrongKeyError} when no key matches
 * @throws {Error} when the header is invalid or not supported
 */
export async function openLuks(device: Device, keys: readonly Key[]): Promise<OpenVolume> {
  const header = await readHeader(device);
  if (!isSupported(header.metadata)) {
    throw new Error(`Cannot use ${device.name}: its LUKS2 header requires unsupported features`);
  }
  const skipped: string[] = [];
  for (const key of keys) {
    // Trying a slot takes a second, so begin with the one of this key.
    const isOwn = ([slot]: readonly [string, Keyslot]) => Number(slot === String(key.slot));
    const slots = Object.entries(header.metadata.keyslots).sort((a, b) => isOwn(b) - isOwn(a));
    for (const [slot, keyslot] of slots) {
      const fault = keyslotFault(keyslot);
      if (fault !== undefined) {
        skipped.push(`slot ${slot} uses ${fault}`);
        continue;
      }
      const volumeKey = await openSlot(device, header.metadata, slot, key);
      if (volumeKey) return { header, volumeKey, by: { ...key, slot: Number(slot) } };
    }
  }
  const more = skipped.length > 0
    ? `; skipped unsupported key slots: ${[...new Set(skipped)].join(", ")}`
    : "";
  throw new WrongKeyError(`none of the configured keys can unlock ${device.name}${more}`);
}

/**
 * Replaces the keys of an open volume. Does not touch existing ones that remain. Tests use fewer
 * `iterations`.
 */
export async function syncKeys(
  device: Device,
  { header, volumeKey, by }: OpenVolume,
  keys: readonly Key[],
  iterations = ITERATIONS,
): Promise<Header> {
  const kept = new Set<string>();
  for (const key of keys) {
    if (by?.slot === key.slot && by.passphrase === key.passphrase) {
      kept.add(String(key.slot));
      continue;
    }
    const keyslot = header.metadata.keyslots[key.slot];
    const fits = keyslot !== undefined && keyslotFault(keyslot) === undefined &&
      await openSlot(device, header.metadata, String(key.slot), key);
    if (fits) kept.add(String(key.slot));
  }
  const gone = Object.keys(header.metadata.keyslots).filter((slot) => !kept.has(slot));
  const missing = keys.filter(({ slot }) => !kept.has(String(slot)));
  if (gone.length === 0 && missing.length === 0) return header;
  // Write new keys to unused areas before wiping old ones, so that a key works after a power
  // failure.
  let next: Header = { ...header, sequence: header.sequence + 1n };
  const oldSlots = header.metadata.keyslots;
  for (const key of missing) {
    next = await withKey(device, next, { volumeKey, iterations }, key, oldSlots);
  }
  next = { ...next, metadata: withoutSlots(next.metadata, gone, missing) };
  await device.flush();
  await writeHeader(device, next);
  for (const slot of gone) {
    const { offset, size } = oldSlots[slot]!.area;
    await device.write(Number(offset), crypto.getRandomValues(new Uint8Array(4096)));
    await device.write(Number(offset) + 4096, new Uint8Array(Number(size) - 4096));
  }
  await device.flush();
  return next;
}

/** Whether the filesystem of the volume has not been created yet. */
export function needsFilesystem({ metadata }: Header): boolean {
  return Object.values(metadata.tokens).some(({ type }) => type === UNFORMATTED.type);
}

/** Records that the filesystem of the volume is on the disk. */
export async function markFormatted(device: Device, header: Header): Promise<void> {
  const tokens = Object.fromEntries(
    Object.entries(header.metadata.tokens).filter(([, { type }]) => type !== UNFORMATTED.type),
  );
  const metadata = { ...header.metadata, tokens };
  await writeHeader(device, { ...header, sequence: header.sequence + 1n, metadata });
}

/**
 * Returns the parameters of device mapper's `crypt` target for the data on `path`. They contain
 * the key.
 */
export function cryptParameters(
  path: string,
  { header, volumeKey }: OpenVolume,
  flags: readonly string[] = [],
): string {
  const { offset, iv_tweak, encryption, sector_size } = header.metadata.segments[0]!;
  const all = [...flags, ...sector_size === 512 ? [] : [`sector_size:${sector_size}`]];
  const options = all.length === 0 ? "" : ` ${all.length} ${all.join(" ")}`;
  return `${encryption} ${volumeKey.toHex()} ${iv_tweak} ${path} ${Number(offset) / 512}${options}`;
}

/** Returns the size of the data on a device of `deviceBytes`. */
export function dataBytes({ metadata }: Header, deviceBytes: number): number {
  return deviceBytes - Number(metadata.segments[0]!.offset);
}

function isSupported({ segments, digests }: Metadata): boolean {
  const segment = segments[0];
  const digest = digests[0];
  return Object.keys(segments).length === 1 && segment?.type === "crypt" &&
    segment.size === "dynamic" && segment.encryption === CIPHER && digest?.type === "pbkdf2" &&
    digest.hash === "sha256";
}

/**
 * Returns why `openLuks()` cannot open a volume with any key, or undefined. All key slots that
 * Talos creates use Argon2.
 */
export function unsupportedEncryption({ metadata }: Header): string | undefined {
  if (!isSupported(metadata)) return "its cipher or layout is not supported";
  const faults = Object.values(metadata.keyslots).map(keyslotFault);
  if (faults.length === 0 || faults.includes(undefined)) return undefined;
  return `its key slots use ${[...new Set(faults)].join(" and ")}, which is not supported`;
}

/** Returns the unsupported feature of a key slot, if any. */
function keyslotFault({ type, af, area, kdf, key_size }: Keyslot): string | undefined {
  if (type !== "luks2") return type;
  if (kdf.type !== "pbkdf2" || kdf.hash !== "sha256") return `${kdf.type} ${kdf.hash ?? ""}`.trim();
  if (af.type !== "luks1" || af.hash !== "sha256" || af.stripes !== STRIPES) {
    return "nonstandard anti-forensic (AF) parameters";
  }
  if (area.encryption !== CIPHER || key_size !== KEY_BYTES) return area.encryption;
  return undefined;
}

async function openSlot(
  device: Device,
  { keyslots, digests }: Metadata,
  slot: string,
  { passphrase }: Key,
): Promise<Uint8Array | undefined> {
  const { area, kdf } = keyslots[slot]!;
  const salt = Uint8Array.fromBase64(kdf.salt);
  const slotKey = await pbkdf2(passphrase, salt, kdf.iterations!, area.key_size);
  const bytes = await device.read(Number(area.offset), KEY_BYTES * STRIPES);
  const volumeKey = mergeKey(decryptXts(bytes, slotKey), STRIPES);
  return await isKeyOf(digests[0]!, volumeKey) ? volumeKey : undefined;
}

async function isKeyOf({ salt, iterations, digest }: Digest, key: Uint8Array): Promise<boolean> {
  const want = Uint8Array.fromBase64(digest);
  const got = await pbkdf2(key, Uint8Array.fromBase64(salt), iterations, want.length);
  return timingSafeEqual(got, want);
}

/**
 * Writes the key into a new area and returns the header with its slot. Does not reuse the areas
 * of `oldSlots`.
 */
async function withKey(
  device: Device,
  header: Header,
  { volumeKey, ...kdf }: { readonly volumeKey: Uint8Array; readonly iterations: number },
  { slot, passphrase, token }: Key,
  oldSlots: Metadata["keyslots"] = {},
): Promise<Header> {
  if (slot < 0 || slot >= MAX_SLOTS) {
    throw new RangeError(`Cannot use key slot ${slot}: LUKS2 only has slots 0 to ${MAX_SLOTS - 1}`);
  }
  const iterations = token ? DIGEST_ITERATIONS : kdf.iterations;
  const { keyslots, digests } = header.metadata;
  const used = [...Object.values(oldSlots), ...Object.values(keyslots)].map(({ area }) => area);
  const offset = freeArea(used);
  const salt = crypto.getRandomValues(new Uint8Array(SALT_BYTES));
  const slotKey = await pbkdf2(passphrase, salt, iterations, KEY_BYTES);
  const area = new Uint8Array(AREA_BYTES);
  area.set(encryptXts(splitKey(volumeKey, STRIPES), slotKey));
  await device.write(offset, area);
  const keyslot: Keyslot = {
    type: "luks2",
    key_size: KEY_BYTES,
    af: { type: "luks1", stripes: STRIPES, hash: "sha256" },
    area: {
      type: "raw",
      offset: String(offset),
      size: String(AREA_BYTES),
      encryption: CIPHER,
      key_size: KEY_BYTES,
    },
    kdf: { type: "pbkdf2", hash: "sha256", iterations, salt: salt.toBase64() },
  };
  const listed = [...new Set([...digests[0]!.keyslots, String(slot)])];
  const tokens = [
    ...tokensWithout(header.metadata, (one) => one === String(slot)),
    ...token ? [{ ...token, keyslots: [String(slot)] }] : [],
  ];
  const metadata = {
    ...header.metadata,
    tokens: Object.fromEntries(tokens.entries()),
    keyslots: { ...keyslots, [slot]: keyslot },
    digests: { 0: { ...digests[0]!, keyslots: listed } },
  };
  return { ...header, metadata };
}

function withoutSlots(
  metadata: Metadata,
  gone: readonly string[],
  added: readonly Key[],
): Metadata {
  const isGone = (slot: string) =>
    gone.includes(slot) && !added.some((key) => String(key.slot) === slot);
  const keyslots = Object.fromEntries(
    Object.entries(metadata.keyslots).filter(([slot]) => !isGone(slot)),
  );
  const digest = metadata.digests[0]!;
  const listed = digest.keyslots.filter((slot) => !isGone(slot));
  const tokens = Object.fromEntries(tokensWithout(metadata, isGone).entries());
  return { ...metadata, keyslots, tokens, digests: { 0: { ...digest, keyslots: listed } } };
}

function tokensWithout({ tokens }: Metadata, isGone: (slot: string) => boolean): Token[] {
  return Object.values(tokens).filter(({ keyslots }) => !keyslots.some(isGone));
}

/** Returns the first gap between these areas that is large enough for another. */
function freeArea(areas: readonly Keyslot["area"][]): number {
  let at = 2 * HEADER_BYTES;
  const sorted = areas.map(({ offset, size }) => [Number(offset), Number(size)] as const)
    .sort(([a], [b]) => a - b);
  for (const [offset, size] of sorted) {
    if (offset - at >= AREA_BYTES) break;
    at = Math.max(at, offset + size);
  }
  if (at + AREA_BYTES > DATA_OFFSET) {
    throw new RangeError("Cannot add a key: no space left in the header");
  }
  return at;
}
