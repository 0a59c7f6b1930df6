/**
 * Helpers for tests of gRPC servers: temporary folders, certificates, and a client that sends raw
 * bytes.
 *
 * @module
 */
import * as http2 from "node:http2";
import {
  createCa,
  hoursMs,
  issueClientLeaf,
  issueLeaf,
  issueServerLeaf,
  type PemPair,
  sans,
  tlsKey,
  type Usage,
} from "$lib/pki/mod.ts";
import { type Dial, dialTls, dialUnix, type Identity } from "./channel.ts";
import { FrameSplitter } from "./frames.ts";
import { CONTROL_PLANE_ORGANIZATIONS } from "./peer.ts";
import { readStatus, type Status } from "./status.ts";

/** A CA, and certificates signed by it. */
export class TestPki {
  private constructor(readonly ca: PemPair) {}

  static async create(): Promise<TestPki> {
    const subject = { organization: ["talos"] };
    // Old enough for certificates that have expired.
    const now = new Date(Date.now() - hoursMs(7 * 24));
    return new TestPki(await createCa({ kind: "ed25519", subject, now }));
  }

  /**
   * Returns a server certificate for loopback addresses that is valid for clients too, like apid's.
   */
  async server(): Promise<Identity> {
    const names = sans(["127.0.0.1", "127.0.0.2", "127.0.0.3", "localhost"]);
    return this.#identity(
      await issueServerLeaf({
        ca: this.ca,
        subject: { organization: CONTROL_PLANE_ORGANIZATIONS },
        sans: names,
        now: new Date(),
        lifetimeMs: hoursMs(24),
      }),
    );
  }

  /**
   * Returns a client certificate that is valid from `fromMs` to `toMs` after now. Default: one day.
   */
  async client(
    fromMs = 0,
    toMs = hoursMs(24),
    organization: readonly string[] = [],
  ): Promise<Identity> {
    const now = new Date(Date.now() + fromMs);
    const lifetimeMs = toMs - fromMs;
    const subject = { organization: [...organization] };
    return this.#identity(await issueClientLeaf({ ca: this.ca, subject, now, lifetimeMs }));
  }

  /** Returns a certificate with only these usages. */
  async leaf(usages: readonly Usage[]): Promise<Identity> {
    const now = new Date();
    return this.#identity(
      await issueLeaf({ ca: this.ca, kind: "ecdsa-p256", usages, now, lifetimeMs: hoursMs(1) }),
    );
  }

  #identity({ crt, key }: PemPair): Identity {
    return { ca: this.ca.crt, cert: crt, key: tlsKey(key) };
  }
}

/** The complete response to a call. */
export interface Answer {
  readonly headers: http2.IncomingHttpHeaders;
  readonly trailers: http2.IncomingHttpHeaders;
  readonly messages: Uint8Array[];
  readonly status: Status | undefined;
  readonly rstCode: number;
}

/** A client that sends raw bytes, built on node:http2. */
export class RawClient implements AsyncDisposable {
  private constructor(readonly session: http2.ClientHttp2Session) {}

  /** Connects to a unix socket, or as `identity` to a TCP address. */
  static async connect(
    to: string | { host: string; port: number; identity: Partial<Identity> },
  ): Promise<RawClient> {
    const dial: Dial = typeof to === "string"
      ? dialUnix(to)
      : dialTls({ ...to, identity: () => to.identity });
    const socket = await dial(60_000);
    const session = http2.connect("http://localhost", { createConnection: () => socket });
    session.on("error", () => {});
    return new RawClient(session);
  }

  /** Opens a stream without sending a body. */
  open(path: string, headers: http2.OutgoingHttpHeaders = {}): http2.ClientHttp2Stream {
    const stream = this.session.request({
      ":method": "POST",
      ":path": path,
      "content-type": "application/grpc",
      te: "trailers",
      ...headers,
    });
    stream.on("error", () => {});
    return stream;
  }

  /** Sends `body` and waits for the response. */
  call(
    path: string,
    body: Uint8Array,
    headers: http2.OutgoingHttpHeaders = {},
  ): Promise<Answer> {
    const stream = this.open(path, headers);
    const answer = answerOf(stream);
    stream.end(body);
    return answer;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.session.destroyed) return;
    const closed = new Promise<void>((resolve) => this.session.once("close", () => resolve()));
    this.session.destroy();
    await closed;
  }
}

/** An HTTP/2 server. */
export interface Http2Backend {
  readonly sessions: ReadonlySet<http2.ServerHttp2Session>;
  /** Returns the number of sessions so far. */
  accepted(): number;
  close(): Promise<void>;
}

/** Starts an HTTP/2 server on a unix socket that handles streams with a function of the test. */
export async function http2Backend(
  path: string,
  onStream: (stream: http2.ServerHttp2Stream, headers: http2.IncomingHttpHeaders) => void,
): Promise<Http2Backend> {
  let accepted = 0;
  const sessions = new Set<http2.ServerHttp2Session>();
  const server = http2.createServer();
  server.on("session", (session) => {
    accepted++;
    sessions.add(session);
    session.on("error", () => {});
    session.on("close", () => sessions.delete(session));
  });
  server.on("stream", (stream, headers) => {
    stream.on("error", () => {});
    onStream(stream, headers);
  });
  await new Promise<void>((resolve) => server.listen(path, resolve));
  return {
    sessions,
    accepted: () => accepted,
    close: () =>
      new Promise((resolve) => {
        server.close(() => resolve());
        for (const session of sessions) session.destroy();
      }),
  };
}

/** Collects the response on `stream`. */
export function answerOf(stream: http2.ClientHttp2Stream): Promise<Answer> {
  const splitter = new FrameSplitter(1 << 30);
  const messages: Uint8Array[] = [];
  let headers: http2.IncomingHttpHeaders = {};
  let trailers: http2.IncomingHttpHeaders = {};
  stream.once("response", (got) => headers = got);
  stream.once("trailers", (got) => trailers = got);
  stream.on("data", (chunk: Uint8Array) => {
    const frames = splitter.push(chunk);
    if (Array.isArray(frames)) { for (const { message } of frames) messages.push(message); }
  });
  return new Promise((resolve) => {
    stream.once("close", () => {
      const status = readStatus(trailers) ?? readStatus(headers);
      resolve({ headers, trailers, messages, status, rstCode: stream.rstCode ?? 0 });
    });
  });
}

/** Waits until `condition` is true. @throws {Error} after `ms` milliseconds */
export async function until(what: string, condition: () => boolean, ms = 60_000): Promise<void> {
  const end = performance.now() + ms;
  while (!condition()) {
    if (performance.now() > end) throw new Error(`Cannot continue: not ${what} within ${ms} ms`);
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}
