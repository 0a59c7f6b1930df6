/** One HTTP/2 connection: RFC 9113. */
import type { Duplex } from "node:stream";
import { Emitter } from "./emitter.ts";
import { type FrameHandler, FrameReader, readSocket } from "./frame_reader.ts";
import { FrameWriter } from "./frame_writer.ts";
import {
  type BlockKind,
  FieldCollector,
  HeaderDecoder,
  type HeaderFields,
  type OutgoingFields,
} from "./headers.ts";
import {
  Allowance,
  BYTES_PER_FRAME,
  CONNECTION_WINDOW,
  FRAMES_PER_USE,
  GOAWAY_LIMIT_MS,
  IDLE_FRAMES,
  MAX_ABANDONED,
  MAX_WAITING_BYTES,
  SESSION_LIMITS,
  type SessionLimits,
} from "./limits.ts";
import { Http2Stream, type StreamSession } from "./stream.ts";
import { DEFAULT_WINDOW, ERROR_CODE, Http2Error, MAX_WINDOW, PREFACE, SETTING } from "./wire.ts";

export interface SessionEvents {
  /** Server: a request began. Nothing of its body has been read. */
  stream: [stream: Http2Stream, fields: HeaderFields];
  /** The peer accepts no more streams. */
  goaway: [];
  /** The connection has ended, and every stream with it. */
  close: [];
}

/**
 * One HTTP/2 connection over `socket`, without push and priorities. Whatever the peer sends, the
 * worst result is the end of this connection.
 */
export class Http2Session extends Emitter<SessionEvents> implements FrameHandler, StreamSession {
  /** @internal */
  readonly onWaiting: SessionLimits["onWaiting"];
  readonly #limits: Omit<SessionLimits, "onWaiting">;
  readonly #out: FrameWriter;
  readonly #reader: FrameReader;
  readonly #decoder = new HeaderDecoder();
  readonly #streams = new Map<number, Http2Stream>();
  /** Client: streams that wait until the peer accepts more. */
  readonly #unopened: { readonly stream: Http2Stream; readonly fields: OutgoingFields }[] = [];
  /** Streams that this side has reset, while the peer may still send frames for them. */
  readonly #abandoned = new Set<number>();
  readonly #pings: ((error?: Error) => void)[] = [];
  readonly #resets: Allowance;
  readonly #idleFrames: Allowance;
  /** Bytes that were received, but not yet returned to the window of the connection. */
  #received = 0;
  #peerWindow = DEFAULT_WINDOW;
  #peerMaxStreams = Infinity;
  /**
   * Whether the peer's settings are known. No stream is opened before, since the peer limits their
   * number.
   */
  #hasSettings = false;
  #lastId = 0;
  #lastPeerId = 0;
  #opened = 0;
  /** Number of times that data was received. */
  receiveCount = 0;
  #closing = false;
  #destroyed = false;

  constructor(
    readonly role: "client" | "server",
    readonly socket: Duplex,
    limits: Partial<SessionLimits> = {},
  ) {
    super();
    this.#limits = { ...SESSION_LIMITS, ...limits };
    this.onWaiting = limits.onWaiting ?? (() => {});
    const { resets } = this.#limits;
    this.#resets = new Allowance(resets.burst, resets.perSecond);
    // A peer without a limit on resets is a component of a node, so its idle frames are not limited
    // either.
    const trusted = role === "client" || resets.burst === Infinity;
    const idleBurst = trusted ? Infinity : IDLE_FRAMES.burst;
    this.#idleFrames = new Allowance(idleBurst, IDLE_FRAMES.perSecond);
    this.#out = new FrameWriter(socket);
    this.#reader = new FrameReader(this, {
      preface: role === "server",
      blockBytes: 2 * this.#limits.headerBytes,
    });
    readSocket(socket, (chunk) => this.#receive(chunk));
    socket.on("drain", () => this.#drain());
    const lost = () => this.destroy();
    socket.on("error", lost).on("end", lost).on("close", lost);
    this.#greet();
  }

  /** Whether no new streams can be opened. */
  get closed(): boolean {
    return this.#closing || this.#destroyed;
  }

  /** Whether the connection has ended. */
  get destroyed(): boolean {
    return this.#destroyed;
  }

  get size(): number {
    return this.#streams.size + this.#unopened.length;
  }

  /** Number of streams that were opened so far. */
  get opened(): number {
    return this.#opened;
  }

  /**
   * When the incomplete header block or frame began, by `performance.now()`. Ignores DATA frames.
   */
  get blockSince(): number | undefined {
    return this.#reader.blockSince;
  }

  /** Size of the incomplete header block and frame. */
  get heldBytes(): number {
    return this.#reader.heldBytes;
  }

  /**
   * Client: begins a request. It is sent as soon as the peer accepts another stream.
   * @throws {Error} when the session is closed
   */
  request(fields: OutgoingFields): Http2Stream {
    if (this.closed) throw new Error("the connection is not accepting new calls");
    const stream = new Http2Stream(this, this.#peerWindow, this.#limits.windowBytes);
    this.#unopened.push({ stream, fields });
    this.#open();
    return stream;
  }

  /** Pings the peer. `done` gets an error when the connection ends before the answer. */
  ping(done: (error?: Error) => void): void {
    if (this.#destroyed) return done(new Error("the connection is closed"));
    this.#pings.push(done);
    this.#out.ping();
  }

  /** Refuses new streams, and ends the connection after those that are open. */
  close(): void {
    if (this.closed) return;
    this.#closing = true;
    this.#out.goaway(this.#lastPeerId, ERROR_CODE.NO_ERROR);
    this.#endIfIdle();
  }

  /** Ends the connection at once, with its open streams. */
  destroy(code: number = ERROR_CODE.INTERNAL_ERROR): void {
    this.socket.destroy();
    this.#lose(code);
  }

  #lose(code: number): void {
    if (this.#destroyed) return;
    this.#destroyed = true;
    for (const { stream } of this.#unopened.splice(0)) stream.receiveReset(code);
    for (const stream of [...this.#streams.values()]) stream.receiveReset(code);
    for (const done of this.#pings.splice(0)) done(new Error("the connection is closed"));
    this.emit("close");
  }

  #greet(): void {
    const { maxStreams, headerBytes, windowBytes } = this.#limits;
    const client = this.role === "client";
    this.#out.greet(client ? PREFACE : undefined, [
      client ? [SETTING.ENABLE_PUSH, 0] : [SETTING.MAX_CONCURRENT_STREAMS, maxStreams],
      [SETTING.INITIAL_WINDOW_SIZE, windowBytes],
      [SETTING.MAX_HEADER_LIST_SIZE, headerBytes],
    ]);
    this.#out.windowUpdate(0, CONNECTION_WINDOW - DEFAULT_WINDOW);
  }

  #receive(chunk: Uint8Array): void {
    if (this.#destroyed) return;
    this.receiveCount++;
    try {
      this.#reader.push(chunk);
      if (this.#out.blocked) this.#holdBack();
    } catch (error) {
      if (!(error instanceof Http2Error)) throw error;
      this.#out.goaway(this.#lastPeerId, error.code);
      this.#hangUp(error.code);
    }
  }

  /**
   * A server stops reading requests while its responses are not read. A client must keep reading,
   * or both sides would wait for each other. Meanwhile it queues only responses to pings, settings
   * and data.
   */
  #holdBack(): void {
    if (this.role === "server") this.socket.pause();
    else if (this.#out.waiting > MAX_WAITING_BYTES) {
      throw new Http2Error("ENHANCE_YOUR_CALM", "the peer is not reading responses");
    }
  }

  #drain(): void {
    this.#out.unblock();
    if (!this.#out.blocked && this.socket.isPaused()) this.socket.resume();
  }

  // Called by the frame reader.

  /** @internal */
  onData(id: number, chunk: Uint8Array, frameBytes: number, ended: boolean): void {
    if (frameBytes === 0 && !ended) this.countIdleFrame();
    else this.#idleFrames.restore(FRAMES_PER_USE);
    // The window is refilled so early that the peer cannot exceed it, so no check is necessary.
    this.#received += frameBytes;
    if (this.#received >= CONNECTION_WINDOW / 2) {
      this.#out.windowUpdate(0, this.#received);
      this.#received = 0;
    }
    const stream = this.#streams.get(id);
    if (!stream) return this.#onLateFrame(id, ended);
    if (stream.remoteEnded) return this.refuse(id, ERROR_CODE.STREAM_CLOSED);
    stream.receiveWindow -= frameBytes;
    if (stream.receiveWindow < 0) return this.refuse(id, ERROR_CODE.FLOW_CONTROL_ERROR);
    if (stream.bodyLeft !== undefined) {
      stream.bodyLeft -= chunk.length;
      if (stream.bodyLeft < 0 || (ended && stream.bodyLeft > 0)) {
        return this.refuse(id, ERROR_CODE.PROTOCOL_ERROR);
      }
    }
    if (frameBytes > chunk.length) this.credit(stream, frameBytes - chunk.length);
    if (chunk.length > 0) stream.receiveData(chunk);
    if (ended) stream.receiveEnd();
  }

  /** @internal */
  onHeaders(id: number, block: Uint8Array, ended: boolean): void {
    const stream = this.#streams.get(id);
    const kind = this.#kindOf(id, stream);
    const collector = new FieldCollector(kind, this.#limits.headerBytes);
    this.#decoder.decode(block, collector);
    if (!stream) return this.#onRequest(id, collector, ended);
    if (stream.remoteEnded) return this.refuse(id, ERROR_CODE.STREAM_CLOSED);
    const fault = collector.overflowed ? "too large" : collector.complete();
    if (fault !== undefined || (kind === "trailers" && (!ended || (stream.bodyLeft ?? 0) > 0))) {
      return this.refuse(id, ERROR_CODE.PROTOCOL_ERROR);
    }
    const { fields } = collector;
    if (kind === "trailers") stream.receiveTrailers(fields);
    // Interim responses (1xx) are ignored.
    else if (fields[":status"]?.[0] !== "1") {
      stream.responded = true;
      stream.receiveResponse(fields, ended);
    }
  }

  #kindOf(id: number, stream: Http2Stream | undefined): BlockKind {
    if (this.role === "server") return stream ? "trailers" : "request";
    if (!stream && (id > this.#lastId || id % 2 === 0)) {
      throw new Http2Error("PROTOCOL_ERROR", "HEADERS of a stream that is not open");
    }
    return stream?.responded === false ? "response" : "trailers";
  }

  #onRequest(id: number, collector: FieldCollector, ended: boolean): void {
    if (this.role === "client" || id <= this.#lastPeerId) return this.#onLateFrame(id, ended);
    if (id % 2 === 0) throw new Http2Error("PROTOCOL_ERROR", "a stream with an even number");
    this.#lastPeerId = id;
    this.#idleFrames.restore(FRAMES_PER_USE);
    const refusal = this.#refusalOf(collector, ended);
    if (refusal !== undefined) return this.#sendEarlyEnd(id, refusal, ended);
    const stream = new Http2Stream(this, this.#peerWindow, this.#limits.windowBytes);
    stream.opened(id);
    stream.headerBytes = collector.bytes;
    const length = collector.fields["content-length"];
    if (length !== undefined) stream.bodyLeft = Number(length);
    this.#streams.set(id, stream);
    this.#opened++;
    this.emit("stream", stream, collector.fields);
    if (ended) stream.receiveEnd();
  }

  #refusalOf(collector: FieldCollector, ended: boolean): number | undefined {
    if (this.#closing || this.#streams.size >= this.#limits.maxStreams) {
      return ERROR_CODE.REFUSED_STREAM;
    }
    if (collector.overflowed) return ERROR_CODE.ENHANCE_YOUR_CALM;
    const length = collector.fields["content-length"] ?? "0";
    const malformed = !/^\d+$/.test(length) || (ended && Number(length) > 0);
    return malformed || collector.complete() !== undefined ? ERROR_CODE.PROTOCOL_ERROR : undefined;
  }

  /** @internal */
  onReset(id: number, code: number): void {
    const stream = this.#known(id, "RST_STREAM");
    if (!stream) return void this.#abandoned.delete(id);
    if (this.role === "server") this.#countReset();
    stream.receiveReset(code);
  }

  /**
   * Counts a reset against the limit. Opening streams that end early is cheap for the client and
   * expensive for the server.
   */
  #countReset(): void {
    if (!this.#resets.use()) throw new Http2Error("ENHANCE_YOUR_CALM", "too many resets");
  }

  /** @internal */
  countIdleFrame(bytes = 0): void {
    if (!this.#idleFrames.use(1 + Math.floor(bytes / 64))) {
      throw new Http2Error("ENHANCE_YOUR_CALM", "too many idle frames");
    }
  }

  /** @internal */
  onSettings(settings: ReadonlyMap<number, number>): void {
    // Before any data that the new settings allow.
    this.#out.acknowledge();
    for (const [name, value] of settings) {
      if (name === SETTING.HEADER_TABLE_SIZE) this.#out.resizeTable(value);
      else if (name === SETTING.MAX_CONCURRENT_STREAMS) this.#peerMaxStreams = value;
      else if (name === SETTING.INITIAL_WINDOW_SIZE) this.#resizeWindows(value);
    }
    this.#hasSettings = true;
    this.#open();
  }

  #resizeWindows(bytes: number): void {
    const more = bytes - this.#peerWindow;
    if (more === 0) return;
    this.#peerWindow = bytes;
    const waiting = this.#unopened.map(({ stream }) => stream);
    for (const stream of [...this.#streams.values(), ...waiting]) {
      stream.sendWindow += more;
      if (stream.sendWindow > MAX_WINDOW) throw new Http2Error("FLOW_CONTROL_ERROR", "window");
      this.#continue(stream);
    }
  }

  /** @internal */
  onPing(payload: Uint8Array): void {
    this.#out.acknowledgePing(payload);
  }

  /** @internal */
  onPong(): void {
    this.#pings.shift()?.();
  }

  /** @internal */
  onGoaway(lastId: number): void {
    this.#closing = true;
    for (const { stream } of this.#unopened.splice(0)) {
      stream.receiveReset(ERROR_CODE.REFUSED_STREAM);
    }
    if (this.role === "client") {
      for (const [id, stream] of [...this.#streams]) {
        if (id > lastId) stream.receiveReset(ERROR_CODE.REFUSED_STREAM);
      }
    }
    this.emit("goaway");
    this.#endIfIdle();
  }

  /** @internal */
  onWindow(id: number, more: number): void {
    if (id === 0) {
      if (more === 0) throw new Http2Error("PROTOCOL_ERROR", "WINDOW_UPDATE of 0");
      return this.#out.grow(more);
    }
    const stream = this.#known(id, "WINDOW_UPDATE");
    if (!stream) return;
    if (more === 0) return this.refuse(id, ERROR_CODE.PROTOCOL_ERROR);
    stream.sendWindow += more;
    if (stream.sendWindow > MAX_WINDOW) return this.refuse(id, ERROR_CODE.FLOW_CONTROL_ERROR);
    this.#continue(stream);
  }

  /**
   * Sends more after a change of the window. Without data to send, such a change is an idle frame.
   */
  #continue(stream: Http2Stream): void {
    if (stream.id === 0) return;
    const before = stream.unsentBytes;
    this.#out.pending(stream);
    const sent = Math.max(0, before - stream.unsentBytes);
    this.#idleFrames.restore(Math.floor(sent / BYTES_PER_FRAME));
  }

  /** Returns the stream, or undefined after its end. @throws {Http2Error} when it was never open */
  #known(id: number, frame: string): Http2Stream | undefined {
    const stream = this.#streams.get(id);
    if (stream) return stream;
    const own = (id % 2 === 1) === (this.role === "client");
    if (id > (own ? this.#lastId : this.#lastPeerId)) {
      throw new Http2Error("PROTOCOL_ERROR", `${frame} of a stream that is not open`);
    }
    return undefined;
  }

  /** Ignores HEADERS and DATA that the peer sent before it received the reset of the stream. */
  #onLateFrame(id: number, ended: boolean): void {
    this.#known(id, "HEADERS or DATA");
    if (!this.#abandoned.has(id)) throw new Http2Error("STREAM_CLOSED", "the stream has ended");
    if (ended) this.#abandoned.delete(id);
  }

  /** @internal */
  refuse(id: number, code: number): void {
    const stream = this.#streams.get(id);
    if (stream) stream.reset(code);
    else this.#out.reset(id, code);
  }

  // Called by streams.

  /** @internal */
  sendHeaders(stream: Http2Stream, fields: OutgoingFields, ended: boolean): void {
    this.#out.headers(stream.id, fields, ended);
  }

  /** @internal Sends what the stream has written. */
  sendPending(stream: Http2Stream): void {
    if (stream.id === 0) return;
    this.#idleFrames.restore(FRAMES_PER_USE);
    this.#out.pending(stream);
  }

  /** @internal */
  credit(stream: Http2Stream, bytes: number): void {
    stream.uncredited += bytes;
    if (stream.uncredited < this.#limits.windowBytes / 2 || stream.remoteEnded) return;
    this.#out.windowUpdate(stream.id, stream.uncredited);
    stream.receiveWindow += stream.uncredited;
    stream.uncredited = 0;
  }

  /** @internal */
  sendReset(stream: Http2Stream, code: number): void {
    if (stream.id !== 0) this.#sendEarlyEnd(stream.id, code, stream.remoteEnded);
  }

  #sendEarlyEnd(id: number, code: number, ended: boolean): void {
    this.#out.reset(id, code);
    if (!ended) {
      this.#abandoned.add(id);
      const [oldest] = this.#abandoned;
      if (this.#abandoned.size > MAX_ABANDONED && oldest) this.#abandoned.delete(oldest);
    }
    if (this.role === "server" && !this.#resets.use()) this.#overused();
  }

  /**
   * Ends the connection asynchronously, because the caller may be any code that resets a stream.
   */
  #overused(): void {
    queueMicrotask(() => {
      if (this.#destroyed) return;
      this.#out.goaway(this.#lastPeerId, ERROR_CODE.ENHANCE_YOUR_CALM);
      this.#hangUp(ERROR_CODE.ENHANCE_YOUR_CALM);
    });
  }

  /** @internal */
  forget(stream: Http2Stream): void {
    this.#out.drop(stream);
    if (stream.id === 0) {
      const at = this.#unopened.findIndex((one) => one.stream === stream);
      if (at >= 0) this.#unopened.splice(at, 1);
    } else this.#streams.delete(stream.id);
    if (this.#unopened.length > 0) this.#open();
    if (this.#closing) this.#endIfIdle();
  }

  #open(): void {
    while (this.#hasSettings && this.#streams.size < this.#peerMaxStreams && !this.#destroyed) {
      const next = this.#unopened.shift();
      if (!next) return;
      this.#lastId += this.#lastId === 0 ? 1 : 2;
      const { stream, fields } = next;
      stream.opened(this.#lastId);
      this.#streams.set(this.#lastId, stream);
      this.#opened++;
      this.#out.headers(this.#lastId, fields, false);
      if (stream.unsentBytes > 0 || stream.endPending) this.sendPending(stream);
    }
  }

  #endIfIdle(): void {
    if (this.#closing && !this.#destroyed && this.size === 0) this.#hangUp(ERROR_CODE.NO_ERROR);
  }

  /** Sends all pending data, gives the peer time to read it, and ends the connection. */
  #hangUp(code: number): void {
    this.#out.flush();
    const { socket } = this;
    const late = setTimeout(() => socket.destroy(), GOAWAY_LIMIT_MS);
    socket.end(() => {
      clearTimeout(late);
      socket.destroy();
    });
    this.#lose(code);
  }
}
