/** Splits received bytes into frames: RFC 9113, sections 4 and 6. */
import { Socket } from "node:net";
import type { Duplex } from "node:stream";
import {
  ERROR_CODE,
  FLAG,
  FRAME,
  FRAME_HEADER_BYTES,
  Http2Error,
  MAX_FRAME_BYTES,
  MAX_WINDOW,
  PREFACE,
  readUint32,
  SETTING,
} from "./wire.ts";

/**
 * Passes all data of `socket` to `receive`, except while it is paused. Other listeners for "data"
 * may miss some.
 *
 * The runtime calls `push()` of a network socket with each chunk. Taking the chunk there, if no
 * earlier one waits, saves a tenth of the CPU time of a gRPC call.
 */
export function readSocket(socket: Duplex, receive: (chunk: Uint8Array) => void): void {
  // Not as a Buffer, whose slice() does not copy.
  const pass = ({ buffer, byteOffset, length }: Uint8Array) =>
    receive(new Uint8Array(buffer, byteOffset, length));
  socket.on("data", pass);
  // Other streams produce more data only when the original push() asks for it.
  if (!(socket instanceof Socket)) return;
  const push = socket.push.bind(socket);
  socket.push = (chunk: Uint8Array | null) => {
    if (chunk === null || !socket.readableFlowing || socket.readableLength > 0) return push(chunk);
    pass(chunk);
    return true;
  };
}

/** Receives the contents of frames. A violation of the protocol throws an Http2Error. */
export interface FrameHandler {
  /** Whether the connection has ended. */
  readonly destroyed: boolean;
  /** Counts a frame that carries neither a request nor data. A large one counts more. */
  countIdleFrame(bytes?: number): void;
  onData(id: number, chunk: Uint8Array, frameBytes: number, ended: boolean): void;
  onHeaders(id: number, block: Uint8Array, ended: boolean): void;
  onReset(id: number, code: number): void;
  onSettings(settings: ReadonlyMap<number, number>): void;
  onPing(payload: Uint8Array): void;
  onPong(): void;
  onGoaway(lastId: number): void;
  onWindow(id: number, more: number): void;
  /** Resets a stream whose peer violated the protocol. */
  refuse(id: number, code: number): void;
}

export interface FrameReaderOptions {
  /** Whether the preface of a client is expected. */
  readonly preface: boolean;
  /** Maximum size of one header block over all of its frames, in bytes. */
  readonly blockBytes: number;
}

/** A header block that waits for more CONTINUATION frames. */
interface OpenBlock {
  readonly id: number;
  readonly ended: boolean;
  readonly since: number;
  /** Joined only at the end: joining each would leave several times their size as garbage. */
  readonly parts: Uint8Array[];
  length: number;
}

/** Maximum number of frames of one header block. The largest block needs far fewer. */
const MAX_BLOCK_FRAMES = 64;

/** Reads frames and passes their contents to a session. */
export class FrameReader {
  #rest: Uint8Array | undefined;
  #preface: boolean;
  #hasSettings = false;
  #block: OpenBlock | undefined;
  /** When the incomplete frame began, unless it is a DATA frame. */
  #frameSince: number | undefined;

  constructor(readonly session: FrameHandler, readonly options: FrameReaderOptions) {
    this.#preface = options.preface;
  }

  /**
   * When the incomplete header block or frame began, by `performance.now()`. Ignores DATA frames.
   */
  get blockSince(): number | undefined {
    return this.#block?.since ?? this.#frameSince;
  }

  /** Size of the incomplete header block and frame. */
  get heldBytes(): number {
    return (this.#block?.length ?? 0) + (this.#rest?.length ?? 0);
  }

  /** Reads the next bytes. @throws {Http2Error} when they violate the protocol */
  push(chunk: Uint8Array): void {
    const bytes = this.#rest ? joined(this.#rest, chunk) : chunk;
    this.#rest = undefined;
    let at = 0;
    if (this.#preface) {
      at = this.#readPreface(bytes);
      if (at === 0) return;
    }
    const { session } = this;
    while (bytes.length - at >= FRAME_HEADER_BYTES && !session.destroyed) {
      const length = readUint32(bytes, at) >>> 8;
      if (length > MAX_FRAME_BYTES) throw new Http2Error("FRAME_SIZE_ERROR", "frame is too large");
      const end = at + FRAME_HEADER_BYTES + length;
      if (end > bytes.length) break;
      const payload = bytes.subarray(at + FRAME_HEADER_BYTES, end);
      const id = readUint32(bytes, at + 5) & 0x7fffffff;
      this.#frame(bytes[at + 3] as number, bytes[at + 4] as number, id, payload);
      this.#frameSince = undefined;
      at = end;
    }
    if (at === bytes.length || session.destroyed) return;
    this.#rest = bytes.slice(at);
    if (this.#rest[3] === FRAME.DATA) this.#frameSince = undefined;
    else this.#frameSince ??= performance.now();
  }

  /** Returns the length of the preface, or 0 while it is incomplete. */
  #readPreface(bytes: Uint8Array): number {
    const length = Math.min(bytes.length, PREFACE.length);
    for (let i = 0; i < length; i++) {
      if (bytes[i] !== PREFACE[i]) throw protocolError("no HTTP/2 preface");
    }
    if (length < PREFACE.length) {
      this.#rest = bytes.slice();
      return 0;
    }
    this.#preface = false;
    return length;
  }

  #frame(type: number, flags: number, id: number, payload: Uint8Array): void {
    if (!this.#hasSettings && type !== FRAME.SETTINGS) {
      throw protocolError("SETTINGS must come first");
    }
    this.#hasSettings = true;
    if (this.#block && (type !== FRAME.CONTINUATION || id !== this.#block.id)) {
      throw protocolError("a frame interrupts a header block");
    }
    if (type === FRAME.DATA) return this.#data(flags, id, payload);
    if (type === FRAME.HEADERS) return this.#headers(flags, id, payload);
    if (type === FRAME.CONTINUATION) return this.#continuation(flags, id, payload);
    this.session.countIdleFrame(payload.length);
    this.#control(type, flags, id, payload);
  }

  #data(flags: number, id: number, payload: Uint8Array): void {
    if (id === 0) throw protocolError("DATA without a stream");
    const chunk = unpadded(flags, payload, 0);
    this.session.onData(id, chunk, payload.length, (flags & FLAG.END_STREAM) !== 0);
  }

  #headers(flags: number, id: number, payload: Uint8Array): void {
    if (id === 0) throw protocolError("HEADERS without a stream");
    const prioritized = (flags & FLAG.PRIORITY) !== 0;
    const bytes = unpadded(flags, payload, prioritized ? 5 : 0);
    if (prioritized && dependency(payload, flags & FLAG.PADDED ? 1 : 0) === id) {
      throw protocolError("a stream depends on itself");
    }
    const ended = (flags & FLAG.END_STREAM) !== 0;
    if (flags & FLAG.END_HEADERS) return this.session.onHeaders(id, bytes, ended);
    const since = performance.now();
    this.#block = { id, ended, since, parts: [bytes.slice()], length: bytes.length };
  }

  #continuation(flags: number, id: number, payload: Uint8Array): void {
    const block = this.#block;
    if (!block) throw protocolError("CONTINUATION without HEADERS");
    block.parts.push(payload.slice());
    block.length += payload.length;
    if (block.length > this.options.blockBytes || block.parts.length > MAX_BLOCK_FRAMES) {
      throw new Http2Error("ENHANCE_YOUR_CALM", "a header block is too large");
    }
    if (!(flags & FLAG.END_HEADERS)) return;
    this.#block = undefined;
    this.session.onHeaders(id, block.parts.reduce(joined), block.ended);
  }

  #control(type: number, flags: number, id: number, payload: Uint8Array): void {
    const { session } = this;
    switch (type) {
      case FRAME.PRIORITY:
        if (id === 0) throw protocolError("PRIORITY without a stream");
        if (payload.length !== 5) return session.refuse(id, ERROR_CODE.FRAME_SIZE_ERROR);
        if (dependency(payload, 0) === id) session.refuse(id, ERROR_CODE.PROTOCOL_ERROR);
        return;
      case FRAME.RST_STREAM:
        if (id === 0) throw protocolError("RST_STREAM without a stream");
        expectSize(type, payload.length === 4);
        return session.onReset(id, readUint32(payload, 0));
      case FRAME.SETTINGS:
        return this.#settings(flags, id, payload);
      case FRAME.PUSH_PROMISE:
        throw protocolError("push is disabled");
      case FRAME.PING:
        if (id !== 0) throw protocolError("PING on a stream");
        expectSize(type, payload.length === 8);
        return flags & FLAG.ACK ? session.onPong() : session.onPing(payload);
      case FRAME.GOAWAY:
        if (id !== 0) throw protocolError("GOAWAY on a stream");
        expectSize(type, payload.length >= 8);
        return session.onGoaway(readUint32(payload, 0) & 0x7fffffff);
      case FRAME.WINDOW_UPDATE:
        expectSize(type, payload.length === 4);
        return session.onWindow(id, readUint32(payload, 0) & 0x7fffffff);
    }
    // Frames of unknown types must be ignored.
  }

  #settings(flags: number, id: number, payload: Uint8Array): void {
    if (id !== 0) throw protocolError("SETTINGS on a stream");
    if (flags & FLAG.ACK) return expectSize(FRAME.SETTINGS, payload.length === 0);
    expectSize(FRAME.SETTINGS, payload.length % 6 === 0);
    // Only the last value of each setting has an effect, and applying one can be expensive.
    const settings = new Map<number, number>();
    for (let at = 0; at < payload.length; at += 6) {
      const name = (payload[at] as number) << 8 | (payload[at + 1] as number);
      const value = readUint32(payload, at + 2);
      checkSetting(name, value);
      settings.set(name, value);
    }
    this.session.onSettings(settings);
  }
}

function checkSetting(name: number, value: number): void {
  if (name === SETTING.ENABLE_PUSH && value > 1) throw protocolError("ENABLE_PUSH is not 0 or 1");
  if (name === SETTING.MAX_FRAME_SIZE && (value < MAX_FRAME_BYTES || value > 0xffffff)) {
    throw protocolError("MAX_FRAME_SIZE is out of range");
  }
  if (name === SETTING.INITIAL_WINDOW_SIZE && value > MAX_WINDOW) {
    throw new Http2Error("FLOW_CONTROL_ERROR", "window is too large");
  }
}

/**
 * Returns the payload without its padding and without the `skip` bytes after the padding's length.
 */
function unpadded(flags: number, payload: Uint8Array, skip: number): Uint8Array {
  const padded = (flags & FLAG.PADDED) !== 0;
  const from = (padded ? 1 : 0) + skip;
  const to = payload.length - (padded ? payload[0] ?? 0 : 0);
  if (from > payload.length || to < from) throw protocolError("padding is longer than its frame");
  return from === 0 && to === payload.length ? payload : payload.subarray(from, to);
}

/** Returns the stream that a priority at `at` depends on. */
function dependency(payload: Uint8Array, at: number): number {
  return readUint32(payload, at) & 0x7fffffff;
}

function expectSize(type: number, right: boolean): void {
  if (!right) throw new Http2Error("FRAME_SIZE_ERROR", `frame of type ${type} has a wrong size`);
}

function protocolError(why: string): Http2Error {
  return new Http2Error("PROTOCOL_ERROR", why);
}

function joined(first: Uint8Array, second: Uint8Array): Uint8Array {
  const both = new Uint8Array(first.length + second.length);
  both.set(first);
  both.set(second, first.length);
  return both;
}
