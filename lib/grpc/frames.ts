import { Code, ConnectError } from "@connectrpc/connect";
import { gunzip } from "node:zlib";
import { concatBytes } from "$lib/codec/bytes.ts";
import { readUint32 } from "$lib/http2/mod.ts";
import type { Status } from "./status.ts";

/** Bytes before each gRPC message: one flag byte and a big-endian length. */
export const FRAME_HEADER_BYTES = 5;

/** Default maximum size of a message: 32 MiB. */
export const MESSAGE_LIMIT_BYTES = 32 * 1024 * 1024;

/**
 * Checks a stream of gRPC frames without keeping them: their flags, and the size of each message.
 */
export class FrameWatch {
  #header = 0;
  #length = 0;
  #left = 0;
  constructor(readonly limitBytes: number) {}

  /** Whether the bytes so far are complete messages. */
  get complete(): boolean {
    return this.#header === 0 && this.#left === 0;
  }

  /** Checks the next bytes. Returns the fault, if there is one. */
  pass(chunk: Uint8Array): Status | undefined {
    let at = 0;
    while (at < chunk.length) {
      if (this.#left > 0) {
        const step = Math.min(this.#left, chunk.length - at);
        this.#left -= step;
        at += step;
        continue;
      }
      const byte = chunk[at++] ?? 0;
      if (this.#header === 0) {
        if (byte > 1) return badFlag(byte);
        this.#length = 0;
      } else {
        this.#length = this.#length * 256 + byte;
      }
      if (++this.#header < FRAME_HEADER_BYTES) continue;
      if (this.#length > this.limitBytes) return tooLarge(this.#length, this.limitBytes);
      this.#left = this.#length;
      this.#header = 0;
    }
    return undefined;
  }
}

/** A gRPC frame without its header. */
export interface Frame {
  readonly compressed: boolean;
  readonly message: Uint8Array;
}

/**
 * Splits a byte stream into gRPC messages. It keeps at most one incomplete message, in a buffer
 * that grows with the received bytes and not with the declared length.
 */
export class FrameSplitter {
  #held = new Uint8Array(0);
  #heldBytes = 0;
  constructor(readonly limitBytes: number) {}

  /** Received bytes of the incomplete message. */
  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** Adds bytes. Returns the messages that are complete now, or the fault. */
  push(chunk: Uint8Array): Frame[] | Status {
    const bytes = this.#heldBytes === 0 ? chunk : this.#append(chunk);
    const frames: Frame[] = [];
    let at = 0;
    while (bytes.length - at >= FRAME_HEADER_BYTES) {
      const flag = bytes[at] ?? 0;
      if (flag > 1) return badFlag(flag);
      const length = readUint32(bytes, at + 1);
      if (length > this.limitBytes) return tooLarge(length, this.limitBytes);
      const end = at + FRAME_HEADER_BYTES + length;
      if (end > bytes.length) break;
      frames.push({ compressed: flag === 1, message: bytes.slice(at + FRAME_HEADER_BYTES, end) });
      at = end;
    }
    if (at < bytes.length || this.#heldBytes > 0) this.#keep(bytes.subarray(at));
    return frames;
  }

  #append(chunk: Uint8Array): Uint8Array {
    const length = this.#heldBytes + chunk.length;
    if (length > this.#held.length) this.#grow(length);
    this.#held.set(chunk, this.#heldBytes);
    this.#heldBytes = length;
    return this.#held.subarray(0, length);
  }

  #keep(rest: Uint8Array): void {
    if (rest.buffer === this.#held.buffer) {
      if (rest.byteOffset > 0) {
        this.#held.copyWithin(0, rest.byteOffset, rest.byteOffset + rest.length);
      }
      this.#heldBytes = rest.length;
      if (rest.length === 0) this.#held = new Uint8Array(0);
    } else if (rest.length > 0) {
      this.#heldBytes = 0;
      this.#append(rest);
    }
  }

  #grow(length: number): void {
    const larger = new Uint8Array(Math.max(length, this.#held.length * 2, 256));
    larger.set(this.#held.subarray(0, this.#heldBytes));
    this.#held = larger;
  }
}

/** Returns the gRPC frame of a message that consists of `parts`. */
export function frameOf(...parts: readonly Uint8Array[]): Uint8Array {
  const framed = concatBytes([new Uint8Array(FRAME_HEADER_BYTES), ...parts]);
  // Not with a DataView: reading `buffer` of a small array moves it out of V8's heap, which is
  // slow.
  const length = framed.length - FRAME_HEADER_BYTES;
  framed[1] = length >>> 24;
  framed[2] = length >>> 16;
  framed[3] = length >>> 8;
  framed[4] = length;
  return framed;
}

/** Returns a frame with its header, as it was received. */
export function rawFrame({ compressed, message }: Frame): Uint8Array {
  const framed = frameOf(message);
  if (compressed) framed[0] = 1;
  return framed;
}

/** Encodes a length-delimited protobuf field. */
export function lengthDelimited(tag: number, bytes: Uint8Array): Uint8Array {
  return concatBytes([Uint8Array.of(tag), varint(bytes.length), bytes]);
}

export function varint(value: number): Uint8Array {
  const bytes: number[] = [];
  while (value > 0x7f) {
    bytes.push((value & 0x7f) | 0x80);
    value >>>= 7;
  }
  bytes.push(value);
  return Uint8Array.from(bytes);
}

/** The status of a request that ends in the middle of a message. */
export const TRUNCATED: Status = {
  code: Code.InvalidArgument,
  message: "Cannot read request: the last message is truncated",
};

function badFlag(flag: number): Status {
  return { code: Code.Internal, message: `Cannot read message: flag byte ${flag} is unknown` };
}

function tooLarge(length: number, limit: number): Status {
  return {
    code: Code.ResourceExhausted,
    message: `Cannot accept message: its size of ${length} bytes exceeds the limit of ${limit}`,
  };
}

/**
 * Decompresses a message.
 * @throws {ConnectError} when it is not valid gzip, or larger than `limitBytes`
 */
export function inflate(
  message: Uint8Array,
  encoding: string | string[] | undefined,
  limitBytes: number,
): Promise<Uint8Array> {
  if (encoding !== "gzip") {
    const text = "Cannot read request: it is compressed but specifies no encoding";
    return Promise.reject(new ConnectError(text, Code.Internal));
  }
  return new Promise((resolve, reject) => {
    gunzip(message, { maxOutputLength: limitBytes }, (error, bytes) => {
      if (!error) return resolve(bytes);
      const tooLarge = (error as { code?: unknown }).code === "ERR_BUFFER_TOO_LARGE";
      reject(
        tooLarge
          ? new ConnectError(
            `Cannot accept message: it exceeds ${limitBytes} bytes when decompressed`,
            Code.ResourceExhausted,
          )
          : new ConnectError("Cannot read request: invalid gzip data", Code.Internal),
      );
    });
  });
}
