/** A TLS 1.3 client (RFC 8446) that can send any encrypted record. It verifies nothing. */
import { Buffer } from "node:buffer";
import * as crypto from "node:crypto";
import type { Socket } from "node:net";

/** Types of records. */
export const RECORD = { handshake: 22, data: 23 } as const;
/** Types of handshake messages. */
export const MESSAGE = { clientHello: 1, ticket: 4, certificate: 11, finished: 20 } as const;

const hex = (text: string): Buffer => Buffer.from(text.replaceAll(" ", ""), "hex");
const KEYS = crypto.generateKeyPairSync("x25519");
const SPKI = KEYS.publicKey.export({ type: "spki", format: "der" });

function withLength(lengthBytes: number, ...parts: Uint8Array[]): Buffer {
  const whole = Buffer.concat([Buffer.alloc(lengthBytes), ...parts]);
  whole.writeUIntBE(whole.length - lengthBytes, 0, lengthBytes);
  return whole;
}

/** Returns a handshake message. */
export function message(type: number, ...parts: Uint8Array[]): Buffer {
  return Buffer.concat([Buffer.of(type), withLength(3, ...parts)]);
}

/** Splits `bytes` into parts of `size` bytes, and joins what `wrap` makes of them. */
export function inParts(
  bytes: Uint8Array,
  size: number,
  wrap: (part: Uint8Array) => Uint8Array,
): Buffer {
  const count = Math.ceil(bytes.length / size);
  return Buffer.concat(
    Array.from({ length: count }, (_, i) => wrap(bytes.subarray(i * size, (i + 1) * size))),
  );
}

/** Returns a handshake record that is not encrypted. */
export function plainRecord(part: Uint8Array): Buffer {
  return Buffer.concat([Buffer.of(RECORD.handshake, 3, 3), withLength(2, part)]);
}

/** Offers TLS 1.3 with AES-128-GCM, X25519, and signatures by Ed25519 or P-256. */
const HELLO = message(
  MESSAGE.clientHello,
  hex(`0303 ${"00".repeat(32)} 00 0002 1301 0100`),
  withLength(
    2,
    hex("002b 0003 02 0304  000a 0004 0002 001d  000d 0006 0004 0807 0403"),
    hex("0033 0026 0024 001d 0020"),
    SPKI.subarray(-32),
  ),
);

const hmac = (key: Uint8Array, data: Uint8Array) =>
  crypto.createHmac("sha256", key).update(data).digest();
const hash = (...parts: Uint8Array[]) =>
  crypto.createHash("sha256").update(Buffer.concat(parts)).digest();

function expand(secret: Uint8Array, label: string, context: Uint8Array, length = 32): Buffer {
  const name = withLength(1, Buffer.from(`tls13 ${label}`));
  const info = Buffer.concat([Buffer.of(0, length), name, withLength(1, context), Buffer.of(1)]);
  return hmac(secret, info).subarray(0, length);
}

/** The records of one direction and one secret. */
export class Records {
  readonly #key: Buffer;
  readonly #iv: Buffer;
  #count = 0;

  constructor(readonly secret: Uint8Array) {
    this.#key = expand(secret, "key", Buffer.of(), 16);
    this.#iv = expand(secret, "iv", Buffer.of(), 12);
  }

  /** Encrypts `bytes` in records of up to `size` bytes. */
  seal(type: number, bytes: Uint8Array, size = 16_000): Buffer {
    return inParts(bytes, size, (part) => {
      const header = Buffer.of(RECORD.data, 3, 3, (part.length + 17) >> 8, part.length + 17);
      const cipher = crypto.createCipheriv("aes-128-gcm", this.#key, this.#nonce());
      cipher.setAAD(header);
      const body = cipher.update(Buffer.concat([part, Buffer.of(type)]));
      return Buffer.concat([header, body, cipher.final(), cipher.getAuthTag()]);
    });
  }

  /** Decrypts a record. */
  open(record: Buffer): Buffer {
    const cipher = crypto.createDecipheriv("aes-128-gcm", this.#key, this.#nonce());
    return cipher.update(record.subarray(5, -16)).subarray(0, -1);
  }

  #nonce(): Buffer {
    const nonce = Buffer.from(this.#iv);
    nonce.writeInt32BE(nonce.readInt32BE(8) ^ this.#count++, 8);
    return nonce;
  }
}

async function* recordsFrom(socket: Socket): AsyncGenerator<Buffer> {
  let bytes = Buffer.of();
  for await (const chunk of socket.iterator({ destroyOnReturn: false })) {
    bytes = Buffer.concat([bytes, chunk]);
    while (bytes.length >= 5 && bytes.length >= 5 + bytes.readUInt16BE(3)) {
      const end = 5 + bytes.readUInt16BE(3);
      yield bytes.subarray(0, end);
      bytes = bytes.subarray(end);
    }
  }
}

/** A handshake in which it is the client's turn. */
export interface Handshake {
  /** For the client's handshake messages. */
  readonly records: Records;
  /** Ends the handshake without a certificate. Returns the records for everything after it. */
  finish(): Records;
}

/** Sends a ClientHello and reads the server's messages. @throws {Error} if it disconnects */
export async function beginHandshake(socket: Socket): Promise<Handshake> {
  socket.write(plainRecord(HELLO));
  const transcript = [HELLO];
  const zeros = Buffer.alloc(32);
  const next = (secret: Uint8Array, input: Uint8Array) =>
    hmac(expand(secret, "derived", hash()), input);
  const recordsFor = (secret: Uint8Array, label: string) =>
    new Records(expand(secret, label, hash(...transcript)));
  let keys: { secret: Buffer; own: Records; server: Records } | undefined;
  for await (const record of recordsFrom(socket)) {
    if (record[0] === RECORD.handshake) {
      transcript.push(record.subarray(5));
      const at = record.lastIndexOf(hex("001d 0020")) + 4;
      const key = Buffer.concat([SPKI.subarray(0, -32), record.subarray(at, at + 32)]);
      const publicKey = crypto.createPublicKey({ key, type: "spki", format: "der" });
      const shared = crypto.diffieHellman({ privateKey: KEYS.privateKey, publicKey });
      const secret = next(hmac(zeros, zeros), shared);
      const own = recordsFor(secret, "c hs traffic");
      const server = recordsFor(secret, "s hs traffic");
      keys = { secret, own, server };
    }
    if (record[0] !== RECORD.data || !keys) continue;
    const { secret, own, server } = keys;
    const messages = server.open(record);
    transcript.push(messages);
    if (!messages.subarray(-36, -32).equals(Buffer.of(MESSAGE.finished, 0, 0, 32))) continue;
    const finish = (): Records => {
      const proof = hmac(expand(own.secret, "finished", Buffer.of()), hash(...transcript));
      socket.write(own.seal(RECORD.handshake, message(MESSAGE.finished, proof)));
      return recordsFor(next(secret, zeros), "c ap traffic");
    };
    return { records: own, finish };
  }
  throw new Error("Cannot finish the handshake: the server has closed the connection");
}
