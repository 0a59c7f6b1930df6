/** One request and its response. */
import type { Duplex } from "node:stream";
import { Emitter } from "./emitter.ts";
import type { HeaderFields, OutgoingFields } from "./headers.ts";
import { type ByteWriter, ERROR_CODE } from "./wire.ts";

/** The part of a session that its streams use. */
export interface StreamSession {
  readonly socket: Duplex;
  /** Whether the connection has ended. */
  readonly destroyed: boolean;
  /** Counts bytes that wait to be read here or by the peer. */
  readonly onWaiting: (bytes: number, stream: Http2Stream) => void;
  sendHeaders(stream: Http2Stream, fields: OutgoingFields, ended: boolean): void;
  sendPending(stream: Http2Stream): void;
  sendReset(stream: Http2Stream, code: number): void;
  /** Enlarges the peer's window by `bytes` that were read. */
  credit(stream: Http2Stream, bytes: number): void;
  /** Removes a stream that is closed. */
  forget(stream: Http2Stream): void;
}

export interface StreamEvents {
  /** Client: the response began. `ended` when it has neither body nor trailers. */
  response: [fields: HeaderFields, ended: boolean];
  /** Bytes of the body. Emitted once there is a listener, and not while paused. */
  data: [chunk: Uint8Array];
  trailers: [fields: HeaderFields];
  /** The peer sends no more. Follows the last "data". */
  end: [];
  /** Everything written so far was sent: there is room for more. */
  drain: [];
  /**
   * Both sides have ended, or the stream was reset: see `errorCode`. Follows "end", if there is
   * one.
   */
  close: [];
}

/** Memory for each received chunk beyond its content. A client can send one byte in each frame. */
const CHUNK_OVERHEAD = 256;

/** One request and its response. Created by its session. */
export class Http2Stream extends Emitter<StreamEvents> {
  /** Bytes that the peer accepts. */
  sendWindow: number;
  /** Bytes that the peer may still send. */
  receiveWindow: number;
  /** Bytes that were read, but not yet returned to the peer's window. */
  uncredited = 0;
  /** Bytes of the body that are still to come by its content-length, if it has one. */
  bodyLeft: number | undefined;
  /** Server: size of the request headers as HTTP/2 counts it (RFC 9113, section 6.5.2). */
  headerBytes = 0;
  /** Client: the response began. */
  responded = false;
  #id = 0;
  #unsent: Uint8Array[] = [];
  #unsentBytes = 0;
  #awaitsDrain = false;
  #trailers: OutgoingFields | undefined;
  #unread: Uint8Array[] = [];
  #unreadBytes = 0;
  /** The part of `#waitingBytes` that the session has counted. */
  #countedBytes = 0;
  #flowing = false;
  #delivering = false;
  #headersSent = false;
  #ending = false;
  #localEnded = false;
  #remoteEnded = false;
  #endEmitted = false;
  #closed = false;
  #closeEmitted = false;
  #errorCode: number | undefined;

  constructor(readonly session: StreamSession, sendWindow: number, receiveWindow: number) {
    super();
    this.sendWindow = sendWindow;
    this.receiveWindow = receiveWindow;
  }

  /** The stream's number on the connection; 0 until it is opened. */
  get id(): number {
    return this.#id;
  }

  get headersSent(): boolean {
    return this.#headersSent;
  }

  /** Whether "end" was emitted. */
  get readableEnded(): boolean {
    return this.#endEmitted;
  }

  /** Whether the peer has ended its side. Some of its data may be unread. */
  get remoteEnded(): boolean {
    return this.#remoteEnded;
  }

  /** Whether `end` was called. */
  get writableEnded(): boolean {
    return this.#ending;
  }

  /** Whether everything that was written was sent, and the end after it. */
  get localEnded(): boolean {
    return this.#localEnded;
  }

  /** Whether nothing can be sent or received any more. */
  get closed(): boolean {
    return this.#closed;
  }

  /** The code with which the stream was reset or lost, if it was. */
  get errorCode(): number | undefined {
    return this.#errorCode;
  }

  /** Adds a listener. One for "data" starts the flow. */
  override on<Name extends keyof StreamEvents>(
    name: Name,
    listener: (...args: StreamEvents[Name]) => void,
  ): this {
    super.on(name, listener);
    if (name === "data") this.resume();
    return this;
  }

  /** Sends the headers of the response. With `ended`, the response has no body and no trailers. */
  respond(fields: OutgoingFields, { ended = false }: { readonly ended?: boolean } = {}): void {
    if (this.#closed || this.#headersSent) return;
    this.#headersSent = true;
    if (ended) this.#ending = true;
    this.session.sendHeaders(this, fields, ended);
    if (ended) this.sentEnd();
  }

  /**
   * Sends `chunk`, which must not change afterwards. Returns false when "drain" should be awaited.
   */
  write(chunk: Uint8Array): boolean {
    if (this.#closed || this.#ending) return true;
    if (chunk.length > 0) {
      this.#unsent.push(chunk);
      this.#unsentBytes += chunk.length;
      this.session.sendPending(this);
    }
    if (this.#unsentBytes === 0) return true;
    const last = this.#unsent.length - 1;
    if (this.#unsent[last] === chunk) this.#unsent[last] = compact(chunk);
    this.#awaitsDrain = true;
    this.#count();
    return false;
  }

  /** Ends this side after everything that was written, with `trailers` if given. */
  end(trailers?: OutgoingFields): void {
    if (this.#closed || this.#ending) return;
    this.#ending = true;
    this.#trailers = trailers;
    this.session.sendPending(this);
  }

  /** Stops "data" until `resume`. The peer stops sending when its window is used up. */
  pause(): void {
    this.#flowing = false;
  }

  /** Continues "data". */
  resume(): void {
    if (this.#flowing) return;
    this.#flowing = true;
    if (this.#delivering || this.#unread.length === 0) return;
    this.#delivering = true;
    queueMicrotask(() => {
      this.#delivering = false;
      this.#deliver();
    });
  }

  /** Ends the stream on both sides at once. */
  reset(code: number = ERROR_CODE.CANCEL): void {
    if (this.#closed) return;
    this.session.sendReset(this, code);
    this.#abort(code);
  }

  /** @internal Sets the number when the session opens the stream. */
  opened(id: number): void {
    this.#id = id;
  }

  /** @internal Bytes that wait to be sent. */
  get unsentBytes(): number {
    return this.#unsentBytes;
  }

  /** @internal Whether the end of this side waits to be sent. */
  get endPending(): boolean {
    return this.#ending && !this.#localEnded;
  }

  /** @internal The trailers to send with the end. */
  get trailers(): OutgoingFields | undefined {
    return this.#trailers;
  }

  /** @internal Moves `count` of the unsent bytes to `out`. */
  moveUnsent(count: number, out: ByteWriter): void {
    this.#unsentBytes -= count;
    for (let left = count; left > 0;) {
      const first = this.#unsent[0] as Uint8Array;
      if (first.length <= left) {
        out.bytes(first);
        this.#unsent.shift();
        left -= first.length;
      } else {
        out.bytes(first.subarray(0, left));
        this.#unsent[0] = first.subarray(left);
        left = 0;
      }
    }
    // New bytes are counted by write(): exceeding the limit here would end the session while it
    // sends.
    if (this.#countedBytes > this.#waitingBytes) this.#count();
  }

  /** @internal The end of this side was sent. */
  sentEnd(): void {
    if (this.#localEnded) return;
    this.#localEnded = this.#ending = true;
    this.#closeIfOver();
  }

  /** @internal Nothing waits to be sent. */
  drained(): void {
    if (!this.#awaitsDrain || this.#ending || this.#closed) return;
    this.#awaitsDrain = false;
    this.emit("drain");
  }

  /** @internal */
  receiveResponse(fields: HeaderFields, ended: boolean): void {
    if (this.#closed) return;
    this.emit("response", fields, ended);
    if (ended) this.receiveEnd();
  }

  /** @internal */
  receiveData(chunk: Uint8Array): void {
    if (this.#closed) return;
    if (this.#flowing && !this.#delivering && this.#unread.length === 0) {
      this.session.credit(this, chunk.length);
      return this.emit("data", chunk);
    }
    this.#unread.push(compact(chunk));
    this.#unreadBytes += chunk.length;
    this.#count();
  }

  /** @internal */
  receiveTrailers(fields: HeaderFields): void {
    if (this.#closed) return;
    this.emit("trailers", fields);
    this.receiveEnd();
  }

  /** @internal */
  receiveEnd(): void {
    if (this.#remoteEnded || this.#closed) return;
    this.#remoteEnded = true;
    if (!this.#delivering) this.#deliver();
    this.#closeIfOver();
  }

  /** @internal The peer reset the stream, or the connection is lost. */
  receiveReset(code: number): void {
    if (this.#closed) return;
    // A server may stop the request after a complete response, which is still to be read.
    if (code === ERROR_CODE.NO_ERROR && this.#remoteEnded) return this.sentEnd();
    this.#abort(code);
  }

  #deliver(): void {
    while (this.#flowing && this.#unread.length > 0) {
      const chunk = this.#unread.shift() as Uint8Array;
      this.#unreadBytes -= chunk.length;
      this.#count();
      if (!this.#remoteEnded) this.session.credit(this, chunk.length);
      this.emit("data", chunk);
    }
    // The end of an empty body is emitted even without a reader.
    if (!this.#remoteEnded || this.#endEmitted || this.#unread.length > 0) return;
    if (this.#errorCode !== undefined) return;
    this.#endEmitted = true;
    this.emit("end");
    this.#emitClose();
  }

  #closeIfOver(): void {
    if (!this.#localEnded || !this.#remoteEnded || this.#closed) return;
    this.#closed = true;
    if (this.#unsentBytes > 0) this.#dropUnsent();
    this.session.forget(this);
    this.#emitClose();
  }

  #dropUnsent(): void {
    this.#unsent = [];
    this.#unsentBytes = 0;
    this.#count();
  }

  get #waitingBytes(): number {
    return this.#unreadBytes + this.#unsentBytes + CHUNK_OVERHEAD * this.#unread.length;
  }

  /** Reports how many more bytes wait. This can end the session. */
  #count(): void {
    const more = this.#waitingBytes - this.#countedBytes;
    if (more === 0) return;
    this.#countedBytes += more;
    this.session.onWaiting(more, this);
  }

  /** Ends both sides with an error. Unread and unsent data is dropped. */
  #abort(code: number): void {
    this.#closed = this.#ending = this.#localEnded = true;
    this.#errorCode = code;
    this.#unread = [];
    this.#unreadBytes = 0;
    this.#dropUnsent();
    this.session.forget(this);
    this.#emitClose();
  }

  /** Emits "close" later, when the caller has finished. */
  #emitClose(): void {
    if (this.#closeEmitted || !this.#closed) return;
    if (!this.#endEmitted && this.#errorCode === undefined) return;
    this.#closeEmitted = true;
    queueMicrotask(() => this.emit("close"));
  }
}

/** Copies a small part of a large buffer, so that it does not keep the rest in memory. */
function compact(chunk: Uint8Array): Uint8Array {
  return chunk.buffer.byteLength > 2 * chunk.length + 1_024 ? chunk.slice() : chunk;
}

/** The stream was reset, or the connection was lost. */
export class StreamReset extends Error {
  override readonly name = "StreamReset";

  constructor(readonly code: number) {
    super(`the stream was reset with code ${code}`);
  }
}

/**
 * Yields the body of `stream`. The peer sends no faster than it is read.
 * @throws {StreamReset} when the stream ends before its body does
 */
export async function* bodyOf(stream: Http2Stream): AsyncGenerator<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let wake = (): void => {};
  const take = (chunk: Uint8Array): void => {
    chunks.push(chunk);
    stream.pause();
    wake();
  };
  const over = (): void => wake();
  stream.on("data", take);
  stream.once("end", over);
  stream.once("close", over);
  try {
    for (;;) {
      const chunk = chunks.shift();
      if (chunk) yield chunk;
      else if (stream.readableEnded) return;
      else if (stream.errorCode !== undefined) throw new StreamReset(stream.errorCode);
      else {
        const woken = new Promise<void>((resolve) => wake = resolve);
        stream.resume();
        await woken;
      }
    }
  } finally {
    stream.off("data", take);
    stream.off("end", over);
    stream.off("close", over);
  }
}

/** Resolves when there is room to write to `stream`, or when it is closed. */
export function drained(stream: Http2Stream): Promise<void> {
  if (stream.closed) return Promise.resolve();
  return new Promise((resolve) => {
    const done = (): void => {
      stream.off("drain", done);
      stream.off("close", done);
      resolve();
    };
    stream.once("drain", done);
    stream.once("close", done);
  });
}
