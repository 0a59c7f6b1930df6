/** The open connections of a server, and the limits that decide which of them is dropped. */
import * as net from "node:net";
import type * as tls from "node:tls";
import { ERROR_CODE, type HeaderFields, Http2Session, type Http2Stream } from "$lib/http2/mod.ts";

/** Handles a request. Called when its headers have arrived, before any of its body is read. */
export type OnStream = (stream: Http2Stream, headers: HeaderFields) => void;

/** Limits of one server. */
export interface ServerLimits {
  /** Open connections. Above it, the server drops a connection from the network that has the most. */
  readonly maxConnections: number;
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
   * Maximum number of bytes that wait to be read, here or by clients, for all connections together. Above it,
   * a connection of the network with the most waiting bytes is dropped.
   */
  readonly waitingBytes: number;
  /**
   * Maximum number of such bytes for one connection. Applies only if `waitingBytes` is Infinity. Above it, the call
   * with the most waiting bytes is reset.
   */
  readonly connectionBytes: number;
}

/** Default limits of a server. */
const SERVER_LIMITS: ServerLimits = {
  maxConnections: 2_048,
  handshakeMs: 10_000,
  firstCallMs: 20_000,
  idleMs: 600_000,
  maxStreams: 256,
  maxResets: 1_000,
  waitingBytes: 64 << 20,
  connectionBytes: Infinity,
};

/**
 * Limits between components of a node, and between nodes. One connection carries the calls of many clients.
 * The component that accepted these clients limits their connections, but does not see which responses wait here.
 */
export const INTERNAL_LIMITS = {
  maxStreams: 4_096,
  maxResets: Infinity,
  waitingBytes: Infinity,
  connectionBytes: 128 << 20,
} as const;

const authenticated = new WeakSet<Http2Stream["session"]>();

/** Records that the client of `stream` is known: connections of unknown clients are dropped first. */
export function markAuthenticated({ session }: Http2Stream): void {
  authenticated.add(session);
}

/**
 * Number of closed connections after which garbage is collected, where V8 runs with --expose-gc. The
 * TLS layer keeps 18 KB per connection outside of V8's heap, which V8 does not count.
 */
const COLLECT_AFTER = 250;
/** Rate at which the allowance for resets refills. */
const RESETS_PER_SECOND = 50;

interface Connection {
  readonly socket: net.Socket;
  readonly peer: string;
  /** The client's network; see networkOf(). At a limit, the network that uses the most loses a connection. */
  readonly network: string;
  readonly since: number;
  session: Http2Session | undefined;
  /** Streams that the client had opened at the last check. */
  opened: number;
  /** Bytes that wait to be read here or by the client. */
  waitingBytes: number;
  activeAt: number;
  refused: boolean;
}

/** Options of the connections of one server. */
export interface ConnectionOptions {
  readonly onStream: OnStream;
  readonly limits?: Partial<ServerLimits>;
  /** Called for each connection that is refused or dropped. */
  readonly onRefused?: (peer: string, reason: string) => void;
}

/** The connections of one server. */
export class Connections {
  readonly limits: ServerLimits;
  /** Sum of the waiting bytes of all open connections. */
  #waitingBytes = 0;
  readonly #open = new Map<net.Socket, Connection>();
  /** Includes closed sockets: a refused one is often closed before the refusal is reported. */
  readonly #bySocket = new WeakMap<net.Socket, Connection>();
  readonly #check: ReturnType<typeof setInterval>;
  #closed = 0;
  #draining = false;
  #drained = (): void => {};

  /** @param clientsAreKnown false if anyone can connect: then a client is unknown until markAuthenticated() */
  constructor(readonly options: ConnectionOptions, readonly clientsAreKnown: boolean) {
    this.limits = { ...SERVER_LIMITS, ...options.limits };
    const shortest = Math.min(this.limits.firstCallMs, this.limits.idleMs);
    this.#check = setInterval(() => this.#dropIdle(), Math.max(50, Math.min(5_000, shortest / 2)));
  }

  get size(): number {
    return this.#open.size;
  }

  /** Adds a connection. Drops one if there are too many. */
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
      activeAt: now,
      refused: false,
    };
    this.#open.set(socket, connection);
    this.#bySocket.set(socket, connection);
    socket.once("close", () => this.#forget(socket));
    socket.on("error", () => {});
    socket.setKeepAlive?.(true, 30_000);
    socket.setNoDelay?.(true);
    if (this.#open.size > this.limits.maxConnections) this.#makeRoom();
  }

  /** Starts HTTP/2 on an accepted connection, or on the TLS socket over it. */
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
    session.on("stream", this.options.onStream);
  }

  /** Ends a connection and reports the reason. */
  refuse(socket: net.Socket | tls.TLSSocket, reason: string): void {
    const connection = this.#connectionOf(socket);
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

  #forget(socket: net.Socket): void {
    this.#waitingBytes -= this.#open.get(socket)?.waitingBytes ?? 0;
    this.#open.delete(socket);
    if (++this.#closed % COLLECT_AFTER === 0) (globalThis as { gc?: () => void }).gc?.();
    if (this.#open.size === 0) this.#drained();
  }

  #drop(connection: Connection, reason: string): void {
    if (connection.refused) return;
    connection.refused = true;
    this.options.onRefused?.(connection.peer, reason);
    connection.socket.destroy();
  }

  /**
   * Unknown clients are dropped before known ones, and those of the network with the most connections first.
   */
  #makeRoom(): void {
    const open = [...this.#open.values()].filter(({ refused }) => !refused);
    const newest = open.at(-1);
    const unknownClients = open.filter(({ session }) => !session || !authenticated.has(session));
    // If the new connection is the only unknown client, drop a known one, because that will reconnect.
    const candidates = unknownClients.some((one) => one !== newest) ? unknownClients : open;
    const victim = longestIdle(ofLargestNetwork(candidates));
    if (victim) this.#drop(victim, "too many connections");
  }

  #countWaiting(connection: Connection, bytes: number): void {
    if (!this.#open.has(connection.socket)) return;
    connection.waitingBytes += bytes;
    this.#waitingBytes += bytes;
    if (bytes > 0 && this.#waitingBytes > this.limits.waitingBytes) this.#dropLargest();
  }

  /** Drops the connection with the most waiting bytes, in the network that has the most. */
  #dropLargest(): void {
    const sizeOf = (connections: readonly Connection[]) =>
      connections.reduce((sum, { waitingBytes }) => sum + waitingBytes, 0);
    const networks = [...Map.groupBy(this.#open.values(), ({ network }) => network).values()];
    const [largest = []] = networks.sort((a, b) => sizeOf(b) - sizeOf(a));
    const [victim] = largest.toSorted((a, b) => b.waitingBytes - a.waitingBytes);
    if (!victim) return;
    this.#drop(victim, "the client reads too slowly, or sends too much");
    // Frees the waiting bytes now, because the socket closes later.
    victim.session?.destroy();
  }

  #dropIdle(): void {
    const now = performance.now();
    const { firstCallMs, idleMs } = this.limits;
    for (const connection of this.#open.values()) {
      const { session, since } = connection;
      const opened = session?.opened ?? 0;
      if (opened !== connection.opened || (session?.size ?? 0) > 0) connection.activeAt = now;
      connection.opened = opened;
      // Clients in Go connect to all endpoints at once, and may call some of them much later.
      const mustCall = opened === 0 && !(session && authenticated.has(session));
      // An incomplete header block does not count as a call.
      const waitsSince = mustCall ? since : session?.blockSince ?? now;
      if (now - waitsSince > firstCallMs) {
        this.#drop(connection, `no call within ${firstCallMs} ms`);
      } else if (now - connection.activeAt > idleMs) session?.close();
    }
  }

  #connectionOf(socket: net.Socket | tls.TLSSocket): Connection | undefined {
    // The TCP socket below a TLS socket. Node.js has no public property for it.
    const { _parent: tcp } = socket as { _parent?: net.Socket | null };
    return this.#bySocket.get(tcp ?? socket);
  }
}

/** Counts the waiting bytes of the calls on a connection. Above `limitBytes`, resets the call with the most. */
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

function ofLargestNetwork(connections: readonly Connection[]): Connection[] {
  const networks = Map.groupBy(connections, ({ network }) => network);
  let largest: Connection[] = [];
  for (const members of networks.values()) if (members.length > largest.length) largest = members;
  return largest;
}

function longestIdle(connections: readonly Connection[]): Connection | undefined {
  const idle = connections.filter(({ session }) => !session?.size);
  return (idle.length > 0 ? idle : connections).toSorted((a, b) => a.activeAt - b.activeAt)[0];
}

/** Returns an IPv4 address, or the /64 network of an IPv6 address, since one client can use all of it. */
export function networkOf(address = ""): string {
  if (!net.isIPv6(address)) return address;
  const mapped = /^::ffff:([\d.]+)$/i.exec(address)?.[1];
  if (mapped !== undefined) return mapped;
  const [head = [], tail = []] = address.split("::").map((part) => part.split(":").filter(Boolean));
  const zeros = Array<string>(Math.max(0, 8 - head.length - tail.length)).fill("0");
  return [...head, ...zeros, ...tail].slice(0, 4).join(":");
}
