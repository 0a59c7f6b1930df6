/** A request that never leaves this process. */
import type { HeaderFields } from "./headers.ts";
import { Http2Stream, type StreamSession } from "./stream.ts";
import { ByteWriter, DEFAULT_WINDOW } from "./wire.ts";

/**
 * Both ends of an in-memory stream, with flow control. The pair belongs to the connection of
 * `parent`: handlers see that connection's socket, and buffered bytes count toward its limits.
 * Disposing of the pair resets both ends and releases those bytes.
 */
export class StreamPair implements Disposable {
  readonly client: Http2Stream;
  readonly server: Http2Stream;
  readonly #parent: Http2Stream;
  #heldBytes = 0;
  #disposed = false;

  constructor(parent: Http2Stream) {
    this.#parent = parent;
    this.client = new Http2Stream(this.#sessionTo(() => this.server), DEFAULT_WINDOW, 0);
    this.server = new Http2Stream(this.#sessionTo(() => this.client), DEFAULT_WINDOW, 0);
    this.server.headerBytes = parent.headerBytes;
  }

  /** Counts buffered bytes, or releases them if negative. This can end the connection. */
  hold(bytes: number): void {
    if (this.#disposed) return;
    this.#heldBytes += bytes;
    this.#parent.session.onWaiting(bytes, this.#parent);
  }

  [Symbol.dispose](): void {
    this.hold(-this.#heldBytes);
    this.#disposed = true;
    this.client.reset();
    // A stream that has already ended only emits "close" once its data has been read.
    this.client.resume();
  }

  #sessionTo(peer: () => Http2Stream): StreamSession {
    const { session } = this.#parent;
    return {
      socket: session.socket,
      get destroyed() {
        return session.destroyed;
      },
      onWaiting: (bytes) => this.hold(bytes),
      sendHeaders: (_, fields, ended) => peer().receiveResponse(fields as HeaderFields, ended),
      sendPending: (stream) => transfer(stream, peer()),
      sendReset: (_, code) => peer().receiveReset(code),
      credit(stream, bytes) {
        peer().sendWindow += bytes;
        // Deferred, because the reader hasn't received these bytes yet.
        queueMicrotask(() => transfer(peer(), stream));
      },
      forget() {},
    };
  }
}

/** Moves as much data as the window allows, followed by the end of the stream. */
function transfer(from: Http2Stream, to: Http2Stream): void {
  const count = Math.min(from.unsentBytes, from.sendWindow);
  if (count > 0) {
    const out = new ByteWriter(count);
    from.sendWindow -= count;
    from.moveUnsent(count, out);
    to.receiveData(out.view());
  }
  if (from.unsentBytes > 0) return;
  if (!from.endPending) return from.drained();
  from.sentEnd();
  if (from.trailers) to.receiveTrailers(from.trailers as HeaderFields);
  else to.receiveEnd();
}
