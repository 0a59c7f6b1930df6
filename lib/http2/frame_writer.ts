/** Sends the frames of one side of a connection. */
import { HeaderEncoder, type OutgoingFields } from "./headers.ts";
import type { Http2Stream } from "./stream.ts";
import {
  ByteWriter,
  DEFAULT_WINDOW,
  FLAG,
  FRAME,
  Http2Error,
  MAX_FRAME_BYTES,
  MAX_WINDOW,
} from "./wire.ts";

/** The part of a socket that sends. */
export interface SendSocket {
  write(bytes: Uint8Array): boolean;
  readonly destroyed: boolean;
  readonly writableEnded: boolean;
}

/** Buffered bytes at which frames are written to the socket immediately. */
const FLUSH_BYTES = 64 * 1024;
/**
 * How long the acknowledgement of a ping waits for another frame, in milliseconds. TCP in Linux
 * waits as long.
 */
const PING_ACK_DELAY_MS = 40;

/**
 * Writes frames, and the bodies of streams as far as the flow-control windows allow. Frames are
 * batched until the next microtask: one system call here, and one wake-up of the peer.
 */
export class FrameWriter {
  readonly #socket: SendSocket;
  readonly #out = new ByteWriter();
  readonly #encoder = new HeaderEncoder();
  /** Streams with something to send, in round-robin order. */
  readonly #ready = new Set<Http2Stream>();
  #window = DEFAULT_WINDOW;
  #scheduled = false;
  #ackTimer: ReturnType<typeof setTimeout> | undefined;
  #blocked = false;

  constructor(socket: SendSocket) {
    this.#socket = socket;
  }

  /** Whether the socket accepts no more for now. */
  get blocked(): boolean {
    return this.#blocked;
  }

  /** Bytes that wait for the socket. */
  get waiting(): number {
    return this.#out.length;
  }

  /** Applies the peer's SETTINGS_HEADER_TABLE_SIZE. */
  resizeTable(bytes: number): void {
    this.#encoder.resize(bytes);
  }

  /** Adds `more` bytes to the window of the connection. */
  grow(more: number): void {
    this.#window += more;
    if (this.#window > MAX_WINDOW) throw new Http2Error("FLOW_CONTROL_ERROR", "window overflow");
    this.#sendReady();
  }

  /** Resumes sending after the socket has drained. */
  unblock(): void {
    this.#blocked = false;
    this.flush();
    this.#sendReady();
  }

  /** Passes all frames to the socket. */
  flush(): void {
    const socket = this.#socket;
    if (this.#blocked || this.#out.length === 0) return;
    const bytes = this.#out.take();
    if (!socket.destroyed && !socket.writableEnded && !socket.write(bytes)) this.#blocked = true;
  }

  /** Sends what `stream` has written, as far as the windows allow. */
  pending(stream: Http2Stream): void {
    const next = this.#ready.size === 0 || stream.unsentBytes === 0;
    if (next && !this.#blocked && !this.#send(stream)) return;
    this.#ready.add(stream);
    this.#sendReady();
  }

  /** Removes a stream that is closed. */
  drop(stream: Http2Stream): void {
    this.#ready.delete(stream);
  }

  /** Sends one frame of each ready stream in turn. */
  #sendReady(): void {
    while (!this.#blocked) {
      const [stream] = this.#ready;
      if (!stream || (this.#window <= 0 && stream.unsentBytes > 0)) return;
      this.#ready.delete(stream);
      if (this.#send(stream)) this.#ready.add(stream);
    }
  }

  /**
   * Sends one DATA frame, and ends the stream if it is done. Returns whether the stream stays
   * ready.
   */
  #send(stream: Http2Stream): boolean {
    const bytes = stream.unsentBytes;
    // A window can be negative: RFC 9113, section 6.9.2.
    const size = Math.max(0, Math.min(bytes, MAX_FRAME_BYTES, stream.sendWindow, this.#window));
    if (size > 0) {
      stream.sendWindow -= size;
      this.#window -= size;
      const last = size === bytes && stream.endPending && !stream.trailers;
      this.#header(size, FRAME.DATA, last ? FLAG.END_STREAM : 0, stream.id);
      stream.moveUnsent(size, this.#out);
      this.#written();
      if (last) stream.sentEnd();
    }
    // A stream whose own window is used up is ready again with its next WINDOW_UPDATE.
    if (size < bytes) return stream.sendWindow > 0;
    if (stream.endPending) {
      if (stream.trailers) this.headers(stream.id, stream.trailers, true);
      else this.#frame(FRAME.DATA, FLAG.END_STREAM, stream.id);
      stream.sentEnd();
    } else if (size > 0) stream.drained();
    return false;
  }

  /** Sends a header block in as many frames as it needs. */
  headers(id: number, fields: OutgoingFields, ended: boolean): void {
    const block = this.#encoder.block(fields);
    const end = ended ? FLAG.END_STREAM : 0;
    if (block.length <= MAX_FRAME_BYTES) {
      this.#header(block.length, FRAME.HEADERS, FLAG.END_HEADERS | end, id);
      this.#out.bytes(block);
      return this.#written();
    }
    for (let at = 0; at < block.length; at += MAX_FRAME_BYTES) {
      const part = block.subarray(at, at + MAX_FRAME_BYTES);
      const flags = at + MAX_FRAME_BYTES >= block.length ? FLAG.END_HEADERS : 0;
      if (at === 0) this.#header(part.length, FRAME.HEADERS, flags | end, id);
      else this.#header(part.length, FRAME.CONTINUATION, flags, id);
      this.#out.bytes(part);
    }
    this.#written();
  }

  /** Allows the peer `more` bytes on a stream, or on the whole connection (0). */
  windowUpdate(id: number, more: number): void {
    this.#frame(FRAME.WINDOW_UPDATE, 0, id, more);
  }

  /** Ends a stream at once. */
  reset(id: number, code: number): void {
    this.#frame(FRAME.RST_STREAM, 0, id, code);
  }

  /** Announces that streams above `lastId` are ignored. */
  goaway(lastId: number, code: number): void {
    this.#frame(FRAME.GOAWAY, 0, 0, lastId, code);
  }

  /** Sends settings, after the preface of a client. */
  greet(preface: Uint8Array | undefined, settings: readonly (readonly [number, number])[]): void {
    if (preface) this.#out.bytes(preface);
    this.#header(6 * settings.length, FRAME.SETTINGS, 0, 0);
    for (const [name, value] of settings) {
      this.#out.byte(0);
      this.#out.byte(name);
      this.#out.uint32(value);
    }
    this.#written();
  }

  /** Confirms the peer's settings. */
  acknowledge(): void {
    this.#frame(FRAME.SETTINGS, FLAG.ACK, 0);
  }

  ping(): void {
    this.#frame(FRAME.PING, 0, 0, 0, 0);
  }

  /**
   * Acknowledges the peer's ping together with the next frame, or after `PING_ACK_DELAY_MS`.
   * grpc-go sends a ping after each response to estimate the bandwidth, so an immediate answer
   * would add a packet to each call.
   */
  acknowledgePing(payload: Uint8Array): void {
    this.#header(8, FRAME.PING, FLAG.ACK, 0);
    this.#out.bytes(payload);
    if (this.#out.length >= FLUSH_BYTES) return this.flush();
    this.#ackTimer ??= setTimeout(() => {
      this.#ackTimer = undefined;
      this.flush();
    }, PING_ACK_DELAY_MS);
  }

  #frame(type: number, flags: number, id: number, ...numbers: readonly number[]): void {
    this.#header(4 * numbers.length, type, flags, id);
    for (const number of numbers) this.#out.uint32(number);
    this.#written();
  }

  #header(length: number, type: number, flags: number, id: number): void {
    // Three bytes of length, one of type.
    this.#out.uint32(length << 8 | type);
    this.#out.byte(flags);
    this.#out.uint32(id);
  }

  #written(): void {
    if (this.#blocked) return;
    if (this.#out.length >= FLUSH_BYTES) this.flush();
    else if (!this.#scheduled) {
      this.#scheduled = true;
      queueMicrotask(this.#flushScheduled);
    }
  }

  #flushScheduled = (): void => {
    this.#scheduled = false;
    this.flush();
  };
}
