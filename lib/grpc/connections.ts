/** The open connections of a server, and the limits that decide which of them is dropped. */
import * as net from "node:net";
import { setImmediate } from "node:timers";
import type * as tls from "node:tls";
import { ERROR_CODE, type HeaderFields, Http2Session, type Http2Stream } from "$lib/http2/mod.ts";
import { garbageCounter } from "$lib/process/garbage.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { limitTlsInput } from "./tls_input.ts";

/** Handles a request. Called when its headers have arrived, before any of its body is read. */
export type OnStream = (stream: Http2Stream, headers: HeaderFields) => void;

export interface ServerLimits {
  /** Connections after their handshake. Above it, the network that has the most loses one. */
  readonly maxConnections: number;
  /** Maximum number of connections in their TLS handshake. Each needs up to 100 KiB. */
  readonly maxHandshakes: number;
  /** Total bytes that a client may send before it is authenticated. */
  readonly anonymousInputBytes: number;
  /** Total bytes that it may be sent. Those that it does not read stay in the kernel's memory. */
  readonly anonymousOutputBytes: number;
  /** Time for the TLS handshake in milliseconds. */
  readonly handshakeMs: number;
  /** Time from the connection to the first call of an unknown client in milliseconds. */
  readonly firstCallMs: number;
  /** Time without calls after which a connection is closed, in milliseconds. */
  readonly idleMs: number;
  /** Open calls on one connection. */
  readonly maxStreams: number;
  /** Maximum burst of reset calls on one connection. The allowance refills by 50 per second. */
  readonly maxResets: number;
  /**
   * Maximum number of bytes that wait to be read, here or by clients, for all connections together.
   * Above it, a connection of the network with the most waiting bytes is dropped.
   */
  readonly waitingBytes: number;
  /**
   * Maximum number of such bytes for one connection. Applies only if `waitingBytes` is Infinity.
   * Above it, the call with the most waiting bytes is reset.
   */
  readonly connectionBytes: number;
}

/** Default limits of a server. */
const SERVER_LIMITS: ServerLimits = {
  maxConnections: 1_024,
  maxHandshakes: 512,
  anonymousInputBytes: Infinity,
  anonymousOutputBytes: Infinity,
  handshakeMs: 10_000,
  firstCallMs: 20_000,
  idleMs: 600_000,
  maxStreams: 256,
  maxResets: 1_000,
  waitingBytes: 64 << 20,
  connectionBytes: Infinity,
};

/**
 * Limits between components of a node, and between nodes. One connection carries the calls of many
 * clients. The component that accepted these clients limits their connections, but does not see
 * which responses wait here.
 */
export const INTERNAL_LIMITS = {
  maxStreams: 4_096,
  maxResets: Infinity,
  waitingBytes: Infinity,
  connectionBytes: 128 << 20,
} as const;

const authenticated = new WeakSet<Http2Stream["session"]>();

/**
 * Records that the client of `stream` is known: connections of unknown clients are dropped first.
 */
export function markAuthenticated({ session }: Http2Stream): void {
  authenticated.add(session);
}

/**
 * Memory of closed connections at which garbage is collected, where V8 runs with --expose-gc. Most
 * of it is outside of V8's heap, so V8 does not count it.
 */
const COLLECT_BYTES = 5 << 20;
/** Memory of a closed connection: a fixed part, and its buffers, which grow with the input. */
const CLOSED_BYTES = { fixed: 18 << 10, maxBuffers: 256 << 10 } as const;
/** Memory for each byte of an incomplete frame or header block, with the buffers that it passed. */
const HELD_FACTOR = 4;
/** Rate at which the allowance for resets refills. */
const RESETS_PER_SECOND = 50;

interface Connection {
  readonly socket: net.Socket;
  readonly peer: string;
  /**
   * The client's network; see networkOf(). At a limit, the network that uses the most loses a
   * connection.
   */
  readonly network: string;
  readonly since: number;
  session: Http2Session | undefined;
  /** Streams that the client had opened at the last check. */
  opened: number;
  /** Bytes that wait to be read here or by the client. */
  waitingBytes: number;
  /** The part of `waitingBytes` that is for incomplete frames and header blocks. */
  heldBytes: number;
  /** Total encrypted input. */
  inputBytes: number;
  activeAt: number;
  refused: boolean;
}

export interface ConnectionOptions {
  readonly onStream: OnStream;
  readonly limits?: Partial<ServerLimits>;
  /** Called for each new connection, before its handshake. */
  readonly onAccept?: (socket: net.Socket) => void;
  /** Called for each connection that is refused or dropped. */
  readonly onRefused?: (peer: string, reason: string) => void;
}

export class Connections {
  readonly limits: ServerLimits;
  /** Sum of the waiting bytes of all open connections. */
  #waitingBytes = 0;
  readonly #open = new Map<net.Socket, Connection>();
  /** Connections in their TLS handshake, oldest first, without those that were dropped. */
  readonly #handshakes = new Set<Connection>();
  /** The connections that have completed the handshake, without those that were dropped. */
  readonly #served = new Set<Connection>();
  /** Includes closed sockets: a refused one is often closed before the refusal is reported. */
  readonly #bySocket = new WeakMap<net.Socket, Connection>();
  readonly #checkMs: number;
  /** The timer of the periodic check. It runs only while there are connections. */
  #check: ReturnType<typeof setInterval> | undefined;
  readonly #countGarbage = garbageCounter(COLLECT_BYTES);
  #draining = false;
  #drained = (): void => {};

  /**
   * @param clientsAreKnown false if anyone can connect: then a client is unknown until
   * markAuthenticated()
   */
  constructor(readonly options: ConnectionOptions, readonly clientsAreKnown: boolean) {
    this.limits = { ...SERVER_LIMITS, ...options.limits };
    const { handshakeMs, firstCallMs, idleMs } = this.limits;
    const shortest = Math.min(handshakeMs, firstCallMs, idleMs);
    this.#checkMs = Math.max(50, Math.min(5_000, shortest / 2));
  }

  get size(): number {
    return this.#open.size;
  }

  accept(socket: net.Socket): void {
    const now = performance.now();
    const connection: Connection = {
      socket,
      peer: `${socket.remoteAddress ?? "unix"}:${socket.remotePort ?? 0}`,
      network: networkOf(socket.remoteAddress),
      since: now,
      session: undefined,
      opened: 0,
      waitingBytes: 0,
      heldBytes: 0,
      inputBytes: 0,
      activeAt: now,
      refused: false,
    };
    this.#open.set(socket, connection);
    this.#check ??= setInterval(() => this.#dropIdle(), this.#checkMs);
    this.#bySocket.set(socket, connection);
    socket.once("close", () => this.#forget(connection));
    socket.on("error", () => {});
    socket.setKeepAlive?.(true, 30_000);
    socket.setNoDelay?.(true);
    this.options.onAccept?.(socket);
  }

  /** Limits the TLS layer of an accepted connection. Drops a handshake if there are too many. */
  beginHandshake(socket: net.Socket): void {
    const connection = this.#bySocket.get(socket);
    const isLimited = connection && limitTlsInput(socket, {
      stage: () => stageOf(connection),
      onInput: (bytes) => this.#countInput(connection, bytes),
      drop: (reason) => this.#drop(connection, reason),
    });
    if (!isLimited) return void socket.destroy();
    this.#handshakes.add(connection);
    if (this.#handshakes.size <= this.limits.maxHandshakes) return;
    // Clients that send nothing and clients that send something do not displace each other.
    const alike = largestGroup([...this.#handshakes], ({ inputBytes }) => inputBytes > 0);
    const [oldest] = largestGroup(alike, ({ network }) => network);
    if (oldest) this.#drop(oldest, "too many TLS handshakes");
  }

  /** Starts HTTP/2 on an accepted connection or its TLS socket. Drops one if there are too many. */
  serve(
    socket: net.Socket | tls.TLSSocket,
    limits: typeof INTERNAL_LIMITS | ServerLimits = this.limits,
  ): void {
    const { maxStreams, maxResets, waitingBytes, connectionBytes } = limits;
    const connection = this.#connectionOf(socket);
    if (!connection || connection.refused || this.#draining) return void socket.destroy();
    const session = new Http2Session("server", socket, {
      maxStreams,
      resets: { burst: maxResets, perSecond: RESETS_PER_SECOND },
      onWaiting: waitingBytes === Infinity
        ? callLimiter(connectionBytes)
        : (bytes) => this.#countWaiting(connection, bytes),
    });
    connection.session = session;
    if (this.clientsAreKnown) authenticated.add(session);
    const { onStream } = this.options;
    session.on("stream", this.clientsAreKnown ? onStream : this.#limitBursts(connection, onStream));
    this.#handshakes.delete(connection);
    this.#served.add(connection);
    if (this.#served.size > this.limits.maxConnections) this.#makeRoom();
  }

  /** Ends a connection and reports the reason, unless the client has only tested the port. */
  refuse(socket: net.Socket | tls.TLSSocket, reason: string): void {
    const connection = this.#connectionOf(socket);
    if (connection?.inputBytes === 0) return void socket.destroy();
    if (connection) this.#drop(connection, reason);
    else this.options.onRefused?.("unknown", reason);
    socket.destroy();
  }

  /** Waits until the open calls are finished, at most `ms` milliseconds, and refuses new ones. */
  async drain(ms: number): Promise<void> {
    this.#draining = true;
    for (const { session, socket } of [...this.#open.values()]) {
      if (session) session.close();
      else socket.destroy();
    }
    if (this.#open.size === 0) return;
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, ms);
      this.#drained = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }

  /** Ends every connection. */
  close(): void {
    clearInterval(this.#check);
    for (const { socket } of this.#open.values()) socket.destroy();
  }

  #forget(connection: Connection): void {
    if (!this.#open.delete(connection.socket)) return;
    this.#release(connection);
    const { fixed, maxBuffers } = CLOSED_BYTES;
    this.#countGarbage(fixed + Math.min(connection.inputBytes, maxBuffers));
    if (this.#open.size > 0) return;
    clearInterval(this.#check);
    this.#check = undefined;
    this.#drained();
  }

  #drop(connection: Connection, reason: string): void {
    if (connection.refused) return;
    connection.refused = true;
    this.#release(connection);
    this.options.onRefused?.(connection.peer, reason);
    // After a normal close, the kernel would keep the data that the client does not read.
    if (connection.session && connection.inputBytes > 0) connection.socket.resetAndDestroy();
    else connection.socket.destroy();
  }

  /**
   * Drops an anonymous client that ignores the limit on open calls. Calls that are answered at once
   * escape that limit, but stay in memory until this turn of the event loop ends.
   */
  #limitBursts(connection: Connection, onStream: OnStream): OnStream {
    let calls = 0;
    return (stream, headers) => {
      if (calls++ === 0) setImmediate(() => calls = 0);
      if (calls <= 4 * this.limits.maxStreams || authenticated.has(stream.session)) {
        return onStream(stream, headers);
      }
      this.#drop(connection, "too many calls at once");
      connection.session?.destroy();
    };
  }

  /** Stops counting a connection towards the limits. */
  #release(connection: Connection): void {
    this.#handshakes.delete(connection);
    this.#served.delete(connection);
    this.#waitingBytes -= connection.waitingBytes;
    connection.waitingBytes = 0;
  }

  #countInput(connection: Connection, bytes: number): void {
    connection.inputBytes += bytes;
    const { session, heldBytes, inputBytes } = connection;
    if (!session) return;
    connection.heldBytes = HELD_FACTOR * session.heldBytes;
    this.#countWaiting(connection, connection.heldBytes - heldBytes);
    if (authenticated.has(session)) return;
    const { anonymousInputBytes, anonymousOutputBytes } = this.limits;
    const { bytesWritten } = session.socket as net.Socket;
    if (inputBytes > anonymousInputBytes || bytesWritten > anonymousOutputBytes) {
      this.#drop(connection, "too much traffic without authentication");
    }
  }

  /**
   * Drops a connection to make room for a new one. Unknown clients are dropped before known ones,
   * and those of the network with the most connections first.
   */
  #makeRoom(): void {
    // The new connection stays. If it is the only unknown client, a known one will reconnect.
    const open = [...this.#served].slice(0, -1);
    const isIdle = ({ session }: Connection) => session?.size === 0;
    const byNetwork = ({ network }: Connection) => network;
    const unknownClients = open.filter((one) => stageOf(one) === "anonymous");
    const idle = open.filter(isIdle);
    // A client has no call at first, and must not always lose to a flood of open calls.
    const candidates = unknownClients.length > 0
      ? largestGroup(largestGroup(unknownClients, byNetwork), isIdle)
      : largestGroup(idle.length > 0 ? idle : open, byNetwork);
    const [victim] = candidates.toSorted((a, b) => a.activeAt - b.activeAt);
    if (victim) this.#drop(victim, "too many connections");
  }

  #countWaiting(connection: Connection, bytes: number): void {
    if (bytes === 0 || !this.#served.has(connection)) return;
    connection.waitingBytes += bytes;
    this.#waitingBytes += bytes;
    if (bytes > 0 && this.#waitingBytes > this.limits.waitingBytes) this.#dropLargest();
  }

  /** Drops the connection with the most waiting bytes, in the network that has the most. */
  #dropLargest(): void {
    const sizeOf = (connections: readonly Connection[]) =>
      connections.reduce((sum, { waitingBytes }) => sum + waitingBytes, 0);
    const networks = [...Map.groupBy(this.#served, ({ network }) => network).values()];
    const [largest = []] = networks.sort((a, b) => sizeOf(b) - sizeOf(a));
    const [victim] = largest.toSorted((a, b) => b.waitingBytes - a.waitingBytes);
    if (!victim) return;
    this.#drop(victim, "the client is reading too slowly or sending too much data");
    // Frees the waiting bytes now, because the socket closes later.
    victim.session?.destroy();
  }

  #dropIdle(): void {
    const now = performance.now();
    const { handshakeMs, firstCallMs, idleMs } = this.limits;
    for (const connection of this.#handshakes) {
      if (now - connection.since > handshakeMs) this.#drop(connection, "TLS handshake timeout");
    }
    for (const connection of this.#served) {
      const { session, since } = connection;
      const opened = session?.opened ?? 0;
      if (opened !== connection.opened || (session?.size ?? 0) > 0) connection.activeAt = now;
      connection.opened = opened;
      // Clients in Go connect to all endpoints at once, and may call some of them much later.
      const mustCall = opened === 0 && !(session && authenticated.has(session));
      // An incomplete header block does not count as a call.
      const waitsSince = mustCall ? since : session?.blockSince ?? now;
      if (now - waitsSince > firstCallMs) {
        this.#drop(connection, `no call received within ${formatDuration(firstCallMs)}`);
      } else if (now - connection.activeAt > idleMs) session?.close();
    }
  }

  #connectionOf(socket: net.Socket | tls.TLSSocket): Connection | undefined {
    // The TCP socket below a TLS socket. Node.js has no public property for it.
    const { _parent: tcp } = socket as { _parent?: net.Socket | null };
    return this.#bySocket.get(tcp ?? socket);
  }
}

/**
 * Counts the waiting bytes of the calls on a connection. Above `limitBytes`, resets the call with
 * the most.
 */
function callLimiter(limitBytes: number): (bytes: number, stream: Http2Stream) => void {
  const calls = new Map<Http2Stream, number>();
  let sum = 0;
  return (bytes, stream) => {
    sum += bytes;
    const waiting = (calls.get(stream) ?? 0) + bytes;
    if (waiting > 0) calls.set(stream, waiting);
    else calls.delete(stream);
    if (bytes < 0 || sum <= limitBytes) return;
    const [largest] = [...calls].reduce((one, other) => other[1] > one[1] ? other : one);
    largest.reset(ERROR_CODE.ENHANCE_YOUR_CALM);
  };
}

function stageOf({ refused, session }: Connection) {
  if (refused) return "closed";
  if (!session) return "handshake";
  return authenticated.has(session) ? "authenticated" : "anonymous";
}

/** Returns the connections whose key is the most frequent one, in their order. */
function largestGroup(
  connections: readonly Connection[],
  key: (connection: Connection) => unknown,
): Connection[] {
  const groups = Map.groupBy(connections, key);
  const size = Math.max(...groups.values().map(({ length }) => length));
  return connections.filter((one) => groups.get(key(one))?.length === size);
}

/**
 * Returns an IPv4 address, or the /64 network of an IPv6 address, since one client can use all of
 * it.
 */
export function networkOf(address = ""): string {
  if (!net.isIPv6(address)) return address;
  const mapped = /^::ffff:([\d.]+)$/i.exec(address)?.[1];
  if (mapped !== undefined) return mapped;
  const [head = [], tail = []] = address.split("::").map((part) => part.split(":").filter(Boolean));
  const zeros = Array<string>(Math.max(0, 8 - head.length - tail.length)).fill("0");
  return [...head, ...zeros, ...tail].slice(0, 4).join(":");
}
