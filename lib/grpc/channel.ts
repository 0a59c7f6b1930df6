/** Connections to gRPC servers. */
import * as net from "node:net";
import type { Duplex } from "node:stream";
import { setInterval } from "node:timers";
import * as tls from "node:tls";
import { afterRunning } from "$lib/clock/mod.ts";
import { hostAndPort } from "$lib/codec/ip.ts";
import { Http2Session, type Http2Stream, type OutgoingFields } from "$lib/http2/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { keyFingerprint } from "./certificate.ts";

/**
 * Opens a connection. Rejects when that takes longer than `ms` milliseconds. If this process
 * pauses, each pause uses up at most a fifth of that time.
 */
export type Dial = (ms: number) => Promise<Duplex>;

/** Timeouts of a channel in milliseconds. */
export interface ChannelOptions {
  /** Limit for connecting. Default: 5,000. */
  readonly dialMs?: number;
  /** Time without calls after which the connection is closed. Default: 60,000. */
  readonly idleMs?: number;
  /**
   * Time from the reply to a ping until the next ping, while calls are open. Default: 0, no pings.
   */
  readonly pingAfterMs?: number;
  /**
   * Time after a ping in which any data must arrive. Otherwise, the connection is closed. Default:
   * 4,000.
   */
  readonly pongMs?: number;
}

const DEFAULTS: Required<ChannelOptions> = {
  dialMs: 5_000,
  idleMs: 60_000,
  pingAfterMs: 0,
  pongMs: 4_000,
};

/**
 * One connection to a server for all calls to it. It is opened on first use, and again after a
 * failure.
 */
export class Channel {
  readonly #options: Required<ChannelOptions>;
  #session: Http2Session | undefined;
  #connecting: Promise<Http2Session> | undefined;
  #check: ReturnType<typeof setInterval> | undefined;
  /** Total number of calls that the session had opened at the last check. */
  #callsBefore = 0;
  /** When the last check found new or open calls. */
  #usedAt = 0;
  /** When the server last answered a ping. Initially the start of the session. */
  #answeredAt = 0;
  #pinging = false;
  #closed = false;

  constructor(readonly name: string, readonly dial: Dial, options: ChannelOptions = {}) {
    this.#options = { ...DEFAULTS, ...options };
  }

  /** Number of open calls. */
  get calls(): number {
    return this.#session?.size ?? 0;
  }

  /** The open session, if there is one. */
  get session(): Http2Session | undefined {
    const session = this.#session;
    return session?.closed === false ? session : undefined;
  }

  /** Returns the session, and opens one if needed. Rejects when the server cannot be reached. */
  connect(): Promise<Http2Session> {
    const session = this.session;
    if (session) return Promise.resolve(session);
    this.#connecting ??= this.#open().finally(() => this.#connecting = undefined);
    return this.#connecting;
  }

  /** Begins a request on `session`. */
  request(session: Http2Session, headers: OutgoingFields): Http2Stream {
    // Some servers require an authority. That of the previous hop would be wrong.
    headers[":authority"] ??= "localhost";
    const stream = session.request(headers);
    if (this.#options.pingAfterMs > 0) this.#probe(session);
    return stream;
  }

  /** Retires the session: open calls finish on it, the next call opens a new one. */
  retire(): void {
    const session = this.#session;
    if (!session) return;
    this.#forget(session);
    session.close();
  }

  /** Ends the session and the calls on it. Later calls fail. */
  close(): void {
    this.#closed = true;
    this.#session?.destroy();
    if (this.#session) this.#forget(this.#session);
  }

  async #open(): Promise<Http2Session> {
    if (this.#closed) throw new Error(`Cannot dial ${this.name}: the channel is closed`);
    const session = new Http2Session("client", await this.dial(this.#options.dialMs));
    session.on("goaway", () => this.#forget(session));
    session.on("close", () => this.#forget(session));
    if (this.#closed) {
      session.destroy();
      throw new Error(`Cannot dial ${this.name}: the channel is closed`);
    }
    this.#session = session;
    this.#callsBefore = 0;
    this.#usedAt = this.#answeredAt = performance.now();
    const { idleMs, pingAfterMs } = this.#options;
    clearInterval(this.#check);
    this.#check = setInterval(() => this.#checkUse(session), pingAfterMs || idleMs);
    // An idle session must not keep a program running.
    this.#check.unref();
    return session;
  }

  #forget(session: Http2Session): void {
    if (this.#session !== session) return;
    this.#session = undefined;
    clearInterval(this.#check);
  }

  /** Closes a session without calls after the idle time. Checks the server while calls are open. */
  #checkUse(session: Http2Session): void {
    const now = performance.now();
    if (session.size > 0 || session.opened !== this.#callsBefore) {
      this.#callsBefore = session.opened;
      this.#usedAt = now;
      if (session.size > 0) this.#probe(session);
    } else if (now - this.#usedAt >= this.#options.idleMs) {
      this.#forget(session);
      session.close();
    }
  }

  /** Detects a server that disappeared without closing the connection. */
  #probe(session: Http2Session): void {
    const { pingAfterMs, pongMs } = this.#options;
    if (pingAfterMs === 0 || this.#pinging) return;
    if (performance.now() - this.#answeredAt < pingAfterMs) return;
    this.#pinging = true;
    const { receiveCount } = session;
    const cancelTimeout = afterRunning(pongMs, () => {
      this.#pinging = false;
      // If the output is read slowly, for example by `less`, other data arrives before the answer.
      if (session.receiveCount === receiveCount) session.destroy();
    });
    session.ping((error) => {
      cancelTimeout();
      this.#pinging = false;
      if (!error) this.#answeredAt = performance.now();
    });
  }
}

/**
 * Our certificate and key, and the CA that we trust, as PEM. `tlsKey` of lib/pki converts the key.
 */
export interface Identity {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

/** The server of a TLS connection, and the identity of the client. */
export interface TlsTarget {
  readonly host: string;
  readonly port: number;
  /** Where to connect instead of `host`, for which the server still needs a certificate. */
  readonly address?: string | undefined;
  /** Called for each connection, so that a new one uses a renewed identity. */
  readonly identity: () => Partial<Identity>;
  /** SHA-256 of the server's public key (SPKI) in base64. Only this key is accepted then. */
  readonly pin?: string;
}

export function dialUnix(path: string): Dial {
  return async (ms) => {
    using attempt = new DialAttempt(path, ms);
    return await attempt.whenReady(net.connect(path), "connect");
  };
}

/**
 * Connects over TLS 1.3. The server needs a certificate for `host` from the identity's CA, or the
 * pinned key. Without CA and pin, any server is accepted (maintenance mode).
 */
export function dialTls({ host, port, address, identity, pin }: TlsTarget): Dial {
  const where = hostAndPort(host, port);
  return async (ms) => {
    using attempt = new DialAttempt(where, ms);
    // In two steps: the runtime leaks 8 KB for each tls.connect() that fails to connect.
    const tcp = await attempt.whenReady(net.connect({ host: address ?? host, port }), "connect");
    // Otherwise the last part of each uploaded message waits up to 40 ms for an acknowledgement.
    tcp.setNoDelay(true);
    const { ca, cert, key } = identity();
    const socket = tls.connect({
      socket: tcp,
      host,
      // Without `ca` or default CAs, the runtime would ignore `rejectUnauthorized`.
      ca: ca ?? [],
      ...(cert === undefined ? {} : { cert }),
      ...(key === undefined ? {} : { key }),
      // SNI must not contain an IP address.
      ...(net.isIP(host) === 0 ? { servername: host } : {}),
      ALPNProtocols: ["h2"],
      minVersion: "TLSv1.3",
      rejectUnauthorized: ca !== undefined && pin === undefined,
    });
    await attempt.whenReady(socket, "secureConnect");
    const fault = pin === undefined ? undefined : pinFault(socket, pin);
    if (fault !== undefined) {
      socket.destroy();
      throw new Error(fault);
    }
    socket.setKeepAlive(true, 15_000);
    return socket;
  };
}

function pinFault(socket: tls.TLSSocket, pin: string): string | undefined {
  const { raw } = socket.getPeerCertificate(false);
  if (!raw) return "the server did not present a certificate";
  const seen = keyFingerprint(raw);
  return seen === pin
    ? undefined
    : `the server's key fingerprint ${seen} does not match the pinned fingerprint`;
}

/** The steps of opening one connection, which share a timeout. */
class DialAttempt implements Disposable {
  readonly #cancelTimeout: () => void;
  #failStep: ((error: Error) => void) | undefined;

  constructor(readonly where: string, ms: number) {
    this.#cancelTimeout = afterRunning(ms, () => {
      this.#failStep?.(new Error(`could not connect to ${where} within ${formatDuration(ms)}`));
    });
  }

  /** Resolves when `socket` emits `event`. Rejects when it fails or closes, and at the timeout. */
  whenReady<T extends Duplex>(socket: T, event: string): Promise<T> {
    return new Promise((resolve, reject) => {
      const settle = (): void => {
        // In TLS 1.3 a refusal can follow before the caller listens, and an uncaught error ends the
        // process.
        socket.on("error", () => {});
        socket.off("error", failed);
        socket.off("close", closed);
        socket.off(event, connected);
      };
      const failed = (error: Error): void => {
        settle();
        socket.destroy();
        reject(error);
      };
      const closed = (): void => failed(new Error(`${this.where} closed the connection`));
      const connected = (): void => {
        settle();
        resolve(socket);
      };
      this.#failStep = failed;
      socket.once("error", failed);
      socket.once("close", closed);
      socket.once(event, connected);
    });
  }

  [Symbol.dispose](): void {
    this.#cancelTimeout();
  }
}
