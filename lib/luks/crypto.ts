/** AES-XTS with sector numbers as in `aes-xts-plain64`, and the anti-forensic splitter of LUKS. */
import { Buffer } from "node:buffer";
import { createCipheriv, createDecipheriv, createHash } from "node:crypto";

const BLOCK = 16;
const SECTOR = 512;
/** Polynomial of the field in which tweaks are multiplied. */
const POLYNOMIAL = 0x87;

/**
 * Encrypts sectors of 512 bytes, numbered from 0. The key consists of two AES keys: 32 or 64
 * bytes.
 */
export function encryptXts(plain: Uint8Array, key: Uint8Array): Uint8Array<ArrayBuffer> {
  return transform(plain, key, ecb("encrypt", key.subarray(0, key.length / 2)));
}

/** Decrypts what `encryptXts` encrypted. */
export function decryptXts(bytes: Uint8Array, key: Uint8Array): Uint8Array<ArrayBuffer> {
  return transform(bytes, key, ecb("decrypt", key.subarray(0, key.length / 2)));
}

type Ecb = (bytes: Uint8Array) => Uint8Array;

function ecb(direction: "encrypt" | "decrypt", key: Uint8Array): Ecb {
  const name = `aes-${key.length * 8}-ecb`;
  const make = direction === "encrypt" ? createCipheriv : createDecipheriv;
  return (bytes) => {
    const cipher = make(name, key, null);
    cipher.setAutoPadding(false);
    return Buffer.concat([cipher.update(bytes), cipher.final()]);
  };
}

function transform(bytes: Uint8Array, key: Uint8Array, cipher: Ecb): Uint8Array<ArrayBuffer> {
  if (bytes.length % SECTOR !== 0) {
    throw new RangeError(`${bytes.length} bytes is not a multiple of the sector size`);
  }
  const tweaks = tweaksOf(bytes.length / SECTOR, key.subarray(key.length / 2));
  return xor(cipher(xor(bytes, tweaks)), tweaks);
}

/** Returns the tweak of each block. */
function tweaksOf(sectors: number, key: Uint8Array): Uint8Array {
  const numbers = new Uint8Array(sectors * BLOCK);
  const view = new DataView(numbers.buffer);
  for (let i = 0; i < sectors; i++) view.setBigUint64(i * BLOCK, BigInt(i), true);
  // The first tweak of a sector is its encrypted number. Each further one is the previous one times
  // 2.
  const firsts = ecb("encrypt", key)(numbers);
  const tweaks = new Uint8Array(sectors * SECTOR);
  for (let i = 0; i < sectors; i++) {
    tweaks.set(firsts.subarray(i * BLOCK, (i + 1) * BLOCK), i * SECTOR);
    for (let at = i * SECTOR + BLOCK; at < (i + 1) * SECTOR; at += BLOCK) {
      let carry = 0;
      for (let j = 0; j < BLOCK; j++) {
        const before = tweaks[at - BLOCK + j]!;
        tweaks[at + j] = (before << 1) | carry;
        carry = before >> 7;
      }
      if (carry) tweaks[at]! ^= POLYNOMIAL;
    }
  }
  return tweaks;
}

function xor(a: Uint8Array, b: Uint8Array): Uint8Array<ArrayBuffer> {
  const result = new Uint8Array(a.length);
  for (let i = 0; i < a.length; i++) result[i] = a[i]! ^ b[i]!;
  return result;
}

const DIGEST_BYTES = 32;

/**
 * Expands a key to `stripes` times its length with the anti-forensic splitter of LUKS. All bytes
 * are needed to restore it, so wiping any part on the disk destroys the key (LUKS1 On-Disk Format
 * Specification, section 2.4).
 */
export function splitKey(key: Uint8Array, stripes: number): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(key.length * stripes);
  const random = bytes.subarray(0, key.length * (stripes - 1));
  // getRandomValues is limited to this size.
  for (let at = 0; at < random.length; at += 65536) {
    crypto.getRandomValues(random.subarray(at, at + 65536));
  }
  const mixed = mix(random, key.length);
  for (let i = 0; i < key.length; i++) bytes[random.length + i] = mixed[i]! ^ key[i]!;
  return bytes;
}

/** Restores a key from the result of `splitKey`. */
export function mergeKey(bytes: Uint8Array, stripes: number): Uint8Array<ArrayBuffer> {
  const length = bytes.length / stripes;
  const mixed = mix(bytes.subarray(0, length * (stripes - 1)), length);
  const last = bytes.subarray(length * (stripes - 1));
  return mixed.map((byte, i) => byte ^ last[i]!);
}

/** Combines the stripes: XORs each with the result so far, and diffuses it. */
function mix(stripes: Uint8Array, length: number): Uint8Array<ArrayBuffer> {
  let mixed = new Uint8Array(length);
  for (let at = 0; at < stripes.length; at += length) {
    for (let i = 0; i < length; i++) mixed[i]! ^= stripes[at + i]!;
    mixed = diffuse(mixed);
  }
  return mixed;
}

/** Replaces each block of `DIGEST_BYTES` by the hash of its number and content. */
function diffuse(bytes: Uint8Array): Uint8Array<ArrayBuffer> {
  const result = new Uint8Array(bytes.length);
  const number = new Uint8Array(4);
  for (let at = 0; at < bytes.length; at += DIGEST_BYTES) {
    new DataView(number.buffer).setUint32(0, at / DIGEST_BYTES);
    const part = bytes.subarray(at, at + DIGEST_BYTES);
    const digest = createHash("sha256").update(number).update(part).digest();
    result.set(digest.subarray(0, part.length), at);
  }
  return result;
}
