/** Forwards TCP connections from a loopback port to an API server that works. */
import * as net from "node:net";
import * as tls from "node:tls";
import { afterRunning, cancellableTimeout, systemClock, unlessAborted } from "$lib/clock/mod.ts";

/** `silent` also stands for a server whose certificate clients would refuse. */
export type ServerHealth = "ready" | "unknown" | "unready" | "silent";

/** The order in which servers are tried. */
const RANKS: readonly ServerHealth[] = ["ready", "unknown", "unready", "silent"];

/** Limits the memory of PID 1, which has two buffers for each connection. */
const MAX_CONNECTIONS = 256;
const BUFFER_BYTES = 16 * 1024;
/** The limit of failed checks in a row. It is above one, because a busy server can fail one. */
const MAX_FAILURES = 2;

/** Time limits in milliseconds. */
export interface BalancerTimes {
  /** To connect to a server that is not the last choice. Go clients give up after ten seconds. */
  readonly connectMs: number;
  /** How long a client's data may stay unanswered before `onDoubt` is called. */
  readonly stallMs: number;
  /** Time limit for one check. The TLS handshake of a slow server takes seconds. */
  readonly checkMs: number;
}

const TIMES: BalancerTimes = { connectMs: 2_000, stallMs: 3_000, checkMs: 8_000 };

interface Server {
  /** `host:port`. */
  readonly address: string;
  /** Among equally healthy servers, the lowest is used. */
  order: number;
  health: ServerHealth;
  /** Consecutive checks that have not found it ready. */
  failures: number;
  /** Counts the reads from all its connections. */
  reads: number;
  /** A function that closes each of its connections. */
  readonly open: Set<() => void>;
}

/** A balancer that only forwards bytes, so clients verify the server themselves. */
export class Balancer implements Disposable {
  /** Called when a server may have failed, to request a `check()`. */
  onDoubt = (): void => {};
  #servers: Server[] = [];
  #listener: Deno.TcpListener | undefined;
  readonly #clients = new Set<Deno.TcpConn>();
  #hasForwarded = false;

  constructor(readonly times: BalancerTimes = TIMES) {}

  get port(): number | undefined {
    return this.#listener?.addr.port;
  }

  get servers(): readonly Pick<Server, "address" | "health">[] {
    return this.#servers;
  }

  /**
   * Moves to another port, and ends the connections of the last one. Undefined stops it.
   * @throws {Error} if the port is in use; nothing changes then
   */
  listen(port: number | undefined): void {
    if (port === this.port) return;
    const next = port === undefined ? undefined : Deno.listen({ hostname: "127.0.0.1", port });
    this.#listener?.close();
    this.#listener = next;
    for (const client of this.#clients) close(client);
    if (next) void this.#accept(next);
  }

  /**
   * Sets the servers as `host:port`. `preferred` is used while it is ready. The others have a
   * random order, which spreads the nodes of a cluster over them, but `fallback` comes last.
   */
  setServers(addresses: readonly string[], preferred?: string, fallback?: string): void {
    const known = new Map(this.#servers.map((server) => [server.address, server]));
    this.#servers = [...new Set(addresses)].map((address) => {
      const order = orderOf(address, preferred, fallback);
      const server = known.get(address) ??
        { address, order, health: "unknown", failures: 0, reads: 0, open: new Set() };
      known.delete(address);
      return server;
    });
    // Nothing would notice any more if one of these stopped answering.
    for (const server of known.values()) disconnect(server);
  }

  /**
   * Checks all servers. If one is ready, it closes the connections of those that have failed, whose
   * clients would wait for a minute. Otherwise the servers may only be slow, and all stay open.
   *
   * @param ca the CAs of the cluster in PEM
   */
  async check(ca: string): Promise<void> {
    const failed = await Promise.all(this.#servers.map(async (server) => {
      const { reads } = server;
      server.health = await healthOf(server.address, ca, this.times.checkMs).catch(() =>
        "silent" as const
      );
      server.failures = server.health === "ready" ? 0 : server.failures + 1;
      const hasFailed = server.health === "silent"
        ? server.reads === reads
        : server.failures >= MAX_FAILURES;
      return hasFailed ? [server] : [];
    }));
    if (!this.#servers.some(({ health }) => health === "ready")) return;
    for (const server of failed.flat()) disconnect(server);
    if (this.#servers.some(({ failures, open }) => failures > 0 && open.size > 0)) this.onDoubt();
  }

  [Symbol.dispose](): void {
    this.listen(undefined);
  }

  async #accept(listener: Deno.TcpListener): Promise<void> {
    while (this.#listener === listener) {
      const client = await listener.accept().catch(() => undefined);
      if (!client) {
        // The process may have no file descriptors left.
        if (this.#listener === listener) await systemClock.sleep(100);
      } else if (this.#clients.size >= MAX_CONNECTIONS || !isLocal(client)) close(client);
      else void this.#serve(client);
    }
  }

  async #serve(client: Deno.TcpConn): Promise<void> {
    this.#clients.add(client);
    const servers = this.#servers.toSorted((a, b) =>
      RANKS.indexOf(a.health) - RANKS.indexOf(b.health) || a.order - b.order
    );
    for (const server of servers) {
      const limitMs = server === servers.at(-1) ? this.times.checkMs : this.times.connectMs;
      const upstream = await dial(server.address, limitMs).catch(() => {});
      if (upstream) {
        this.#hasForwarded = true;
        await this.#forward(client, upstream, server);
        break;
      }
      if (server.health !== "silent") this.onDoubt();
      server.health = "silent";
    }
    const awaitsOwnServer = !this.#hasForwarded && servers.some(({ order }) => order < 0);
    if (awaitsOwnServer) await refuseHandshake(client, this.times.connectMs);
    close(client);
    this.#clients.delete(client);
  }

  /** Copies bytes until one side ends. TLS and HTTP/2 do not use half-closed connections. */
  async #forward(client: Deno.TcpConn, upstream: Deno.TcpConn, server: Server): Promise<void> {
    let stall: ReturnType<typeof setTimeout> | undefined;
    const end = () => [client, upstream].forEach(close);
    const onRequest = () => void (stall ??= setTimeout(() => this.onDoubt(), this.times.stallMs));
    const onAnswer = () => {
      server.reads++;
      clearTimeout(stall);
      stall = undefined;
    };
    server.open.add(end);
    if (server.health !== "ready") this.onDoubt();
    const isEndedByServer = await Promise.race([
      copy(client, upstream, onRequest).then(() => false),
      copy(upstream, client, onAnswer).then(() => true),
    ]);
    // A balancer at the endpoint accepts connections even if it has no server for them.
    if (isEndedByServer) this.onDoubt();
    clearTimeout(stall);
    server.open.delete(end);
    end();
  }
}

function orderOf(address: string, preferred?: string, fallback?: string): number {
  if (address === preferred) return -1;
  return address === fallback ? 1 : Math.random();
}

/** The fatal alert `internal_error` (RFC 8446, section 6). */
const TLS_ALERT = new Uint8Array([21, 3, 3, 0, 2, 2, 80]);

/**
 * Makes a request fail at once. If the connection only ended, client-go would repeat it for ten
 * seconds, and the kubelet makes two such requests before it starts the API server.
 */
async function refuseHandshake(client: Deno.TcpConn, limitMs: number): Promise<void> {
  using timeout = cancellableTimeout(limitMs);
  try {
    // Closing a socket with unread data would reset the connection.
    await unlessAborted(client.read(new Uint8Array(BUFFER_BYTES)), timeout.signal);
    await client.write(TLS_ALERT);
  } catch {
    // The client has left, or has sent nothing.
  }
}

/**
 * Returns whether a connection comes from this host. Pods can reach 127.0.0.1 if the node's packet
 * filter fails, and could then use up all connections.
 */
function isLocal({ remoteAddr }: Deno.TcpConn): boolean {
  return remoteAddr.hostname.startsWith("127.");
}

function disconnect({ open }: Server): void {
  for (const end of open) end();
}

function close(connection: Deno.Conn): void {
  try {
    connection.close();
  } catch {
    // It is closed already.
  }
}

/** Copies until the end or an error. Reads only as fast as `to` accepts the bytes. */
async function copy(from: Deno.TcpConn, to: Deno.TcpConn, onData: () => void): Promise<void> {
  const buffer = new Uint8Array(BUFFER_BYTES);
  try {
    // Otherwise small packets wait up to 40 ms for an acknowledgement.
    to.setNoDelay(true);
    for (let size; (size = await from.read(buffer)) !== null;) {
      onData();
      for (let at = 0; at < size;) at += await to.write(buffer.subarray(at, size));
    }
  } catch {
    // The client sees the end of its connection, and connects again.
  }
}

function placeOf(address: string): { hostname: string; port: number } {
  const [, hostname = "", port] = /^\[?(.*?)\]?:(\d+)$/.exec(address) ?? [];
  return { hostname, port: Number(port) };
}

async function dial(address: string, limitMs: number): Promise<Deno.TcpConn> {
  using timeout = cancellableTimeout(limitMs);
  const { signal } = timeout;
  const connecting = Deno.connect({ ...placeOf(address), signal });
  try {
    // The signal does not end the search for a name.
    return await unlessAborted(connecting, signal);
  } catch (error) {
    connecting.then(close, () => {});
    throw error;
  }
}

const REQUEST = "GET /readyz HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n";

/**
 * Asks a server like a client of the balancer. One that requires a login counts as ready. This does
 * not use `Deno.startTls`, whose socket stays open as long as the server delays the handshake.
 */
async function healthOf(address: string, ca: string, limitMs: number): Promise<ServerHealth> {
  const { hostname: host, port } = placeOf(address);
  const { promise, resolve } = Promise.withResolvers<ServerHealth>();
  const silent = () => resolve("silent");
  const cancelTimeout = afterRunning(limitMs, silent);
  let secure: tls.TLSSocket | undefined;
  // In two steps, because the runtime leaks memory for each tls.connect() that fails to connect.
  const socket = net.connect({ host, port }).on("error", silent).once("connect", () => {
    secure = tls.connect(
      { socket, host: "127.0.0.1", servername: "", ca },
      () => secure?.write(REQUEST),
    );
    secure.on("error", silent).on("close", silent).once("data", (answer) => {
      const status = /^HTTP\/1\.\d (\d{3})/.exec(String(answer))?.[1];
      resolve(status === undefined ? "silent" : Number(status) < 500 ? "ready" : "unready");
    });
  });
  return await promise.finally(() => {
    cancelTimeout();
    secure?.destroy();
    socket.destroy();
  });
}
