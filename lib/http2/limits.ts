/** Limits of one connection, and counters for events that a peer can cause. */
import type { Http2Stream } from "./stream.ts";
import { DEFAULT_WINDOW } from "./wire.ts";

export interface SessionLimits {
  /** Streams that the peer may have open. */
  readonly maxStreams: number;
  /**
   * Maximum size of a decoded header block in bytes. An encoded block of twice that ends the
   * connection.
   */
  readonly headerBytes: number;
  /** Unread bytes of one stream. */
  readonly windowBytes: number;
  /**
   * Rate limit for streams that are reset or refused: the burst size, and the refill per second.
   */
  readonly resets: { readonly burst: number; readonly perSecond: number };
  /**
   * Called when `bytes` more (or fewer, if negative) of `stream` wait to be read, here or by the
   * peer. It can reset the stream or destroy the session, which drops these bytes.
   */
  readonly onWaiting: (bytes: number, stream: Http2Stream) => void;
}

/** Default limits of a connection. */
export const SESSION_LIMITS: Omit<SessionLimits, "onWaiting"> = {
  maxStreams: 256,
  headerBytes: 64 * 1024,
  windowBytes: DEFAULT_WINDOW,
  resets: { burst: 1_000, perSecond: 50 },
};

/** Rate limit for a client's idle frames, which carry neither a request nor data. */
export const IDLE_FRAMES = { burst: 10_000, perSecond: 100 } as const;
/** Number of idle frames that a request, a data frame or a write of the server offsets. */
export const FRAMES_PER_USE = 8;
/** Sent bytes that offset one idle frame, when a larger window allowed them. */
export const BYTES_PER_FRAME = 1_024;
/** Unsent bytes at which a client ends the connection, because the server does not read them. */
export const MAX_WAITING_BYTES = 1 << 20;
/** Time for the peer to read the reason before the connection is closed, in milliseconds. */
export const GOAWAY_LIMIT_MS = 1_000;
/**
 * Window of the whole connection. It is refilled on receipt: the windows of streams limit memory.
 */
export const CONNECTION_WINDOW = 1 << 20;
/**
 * Number of locally reset streams that are remembered, so that late frames for them are ignored.
 */
export const MAX_ABANDONED = 10_000;

/** A rate limit: allows `burst` events, and refills by `perSecond` each second. */
export class Allowance {
  #used = 0;
  #since = performance.now();

  constructor(readonly burst: number, readonly perSecond: number) {}

  /** Counts `count` events. Returns false above the limit. */
  use(count = 1): boolean {
    this.#used += count;
    if (this.#used <= this.burst) return true;
    // Update the time only here, because events are frequent.
    const now = performance.now();
    this.#used = Math.max(count, this.#used - (now - this.#since) / 1_000 * this.perSecond);
    this.#since = now;
    return this.#used <= this.burst;
  }

  /** Subtracts `count` from the counted events. */
  restore(count: number): void {
    this.#used = Math.max(0, this.#used - count);
  }
}
