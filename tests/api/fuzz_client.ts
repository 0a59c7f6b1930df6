import * as http2 from "node:http2";
import * as net from "node:net";
import * as tls from "node:tls";
import { Buffer } from "node:buffer";
import { codeFromString, parseContentType } from "@connectrpc/connect/protocol-connect";
import { isGrpc } from "$lib/grpc/mod.ts";
import { errorIn } from "../../cmd/apid/connect/testing.ts";
import type { BadCall } from "./fuzz_types.ts";
import type { BadConnection } from "./fuzz_connections.ts";

/**
 * The server to call and the client's credentials in PEM format. The key needs a PEM label that
 * OpenSSL supports.
 */
export interface FuzzTarget {
  readonly host: string;
  readonly port: number;
  readonly ca: string;
  readonly crt: string;
  readonly key: string;
}

/** Timeout for the TCP and TLS handshakes. */
const CONNECT_MS = 60_000;

/** Result of a call or a connection. */
export interface Ending {
  /** `grpc 3`, `http 415`, `reset 8`, `closed`, `timeout`, `no connection`. */
  readonly how: string;
  /** Message of the gRPC status. */
  readonly message: string;
  /** Whether the server sent messages before the end. */
  readonly data: boolean;
}

/** A client that sends invalid requests. It reconnects when the server closes the connection. */
export class FuzzClient {
  #session: http2.ClientHttp2Session | undefined;
  constructor(readonly target: FuzzTarget, readonly deadlineMs: number) {}

  /**
   * Makes one call and waits for its end. Cancels it at the deadline, or later if it got no
   * response.
   */
  async call({ headers, body, reset }: Omit<BadCall, "kind">): Promise<Ending> {
    let session: http2.ClientHttp2Session;
    try {
      session = await this.#connected();
    } catch (error) {
      const message = error instanceof Error ? error.message : String(error);
      return { how: "no connection", message, data: false };
    }
    return await new Promise((resolve) => {
      const stream = session.request(headers);
      let status: http2.IncomingHttpHeaders = {};
      let data = false;
      const chunks: Uint8Array[] = [];
      const done = (how: string): void => {
        clearTimeout(timer);
        resolve({ how, message: messageOf(status), data });
      };
      const end = (): void => {
        stream.close(http2.constants.NGHTTP2_CANCEL);
        const how = ending(status, 0);
        done(how === "closed" ? "timeout" : how);
        this.close();
      };
      // The "close" event is not enough, because Deno's client does not always emit it.
      // A call without any response gets more time, because a busy server may respond late.
      let timer = setTimeout(() => {
        if (data || ending(status, 0) !== "closed") end();
        else timer = setTimeout(end, 5 * this.deadlineMs);
      }, this.deadlineMs);
      stream.on("response", (head) => status = { ...head });
      stream.on("trailers", (trailers) => status = { ...status, ...trailers });
      stream.on("data", (chunk: Uint8Array) => {
        data = true;
        if (!isGrpc(status["content-type"])) chunks.push(chunk);
      });
      stream.once("end", () => status = { ...status, ...connectStatus(status, chunks) });
      stream.on("error", () => {});
      stream.once("close", () => done(ending(status, stream.rstCode)));
      // The server may respond before it has received the whole body. The rest is discarded.
      stream.once("end", () => {
        if (ending(status, 0) !== "closed") stream.close(http2.constants.NGHTTP2_CANCEL);
      });
      // The server may respond and close the stream before everything is sent.
      if (reset) stream.write(body, () => stream.close(http2.constants.NGHTTP2_CANCEL));
      else stream.end(body);
    });
  }

  /**
   * Sends bytes on a new connection. Waits until the server closes it, or closes it after the
   * deadline.
   */
  async connection({ tls: secure, bytes }: BadConnection): Promise<Ending> {
    const socket = secure ? this.#connect() : net.connect(this.target.port, this.target.host);
    return await new Promise((resolve) => {
      const done = (how: string): void => {
        clearTimeout(timer);
        socket.destroy();
        resolve({ how, message: "", data: false });
      };
      // The server may wait for more data, so the client closes the connection soon.
      const timer = setTimeout(() => done("left"), Math.min(250, this.deadlineMs));
      socket.on("error", () => done("closed"));
      socket.on("close", () => done("closed"));
      socket.on("data", () => {});
      socket.once(secure ? "secureConnect" : "connect", () => socket.write(Buffer.from(bytes)));
    });
  }

  /** Ends the connection. */
  close(): void {
    this.#session?.destroy();
    this.#session = undefined;
  }

  #connect(): tls.TLSSocket {
    const { host, port, ca, crt, key } = this.target;
    return tls.connect({ host, port, ca, cert: crt, key, ALPNProtocols: ["h2"] });
  }

  /** Returns an open session. Reconnects if the server closed the previous one. */
  async #connected(): Promise<http2.ClientHttp2Session> {
    const open = this.#session;
    if (open && !open.closed && !open.destroyed) return open;
    const { host, port } = this.target;
    const socket = this.#connect();
    await new Promise<void>((resolve, reject) => {
      const fail = (why: string): void => {
        clearTimeout(timer);
        socket.destroy();
        reject(new Error(`Cannot connect to ${host}:${port}: ${why}`));
      };
      const timer = setTimeout(() => fail(`no answer in ${CONNECT_MS} ms`), CONNECT_MS);
      socket.once("error", (error) => fail(error.message));
      socket.once("secureConnect", () => {
        clearTimeout(timer);
        resolve();
      });
    });
    const session = http2.connect(`https://${host}:${port}`, { createConnection: () => socket });
    session.on("error", () => {});
    session.once("goaway", () => session.close());
    this.#session = session;
    return session;
  }
}

/** Returns the result of a Connect call in the fields of gRPC, and nothing for other responses. */
function connectStatus(
  headers: http2.IncomingHttpHeaders,
  chunks: readonly Uint8Array[],
): http2.IncomingHttpHeaders {
  if (!parseContentType(headers["content-type"] ?? null) || chunks.length === 0) return {};
  const error = errorIn(headers, Buffer.concat(chunks));
  if (!error) return { "grpc-status": "0" };
  return { "grpc-status": String(codeFromString(error.code)), "grpc-message": error.message };
}

function ending(status: http2.IncomingHttpHeaders, reset: number | undefined): string {
  const grpc = status["grpc-status"];
  if (grpc !== undefined) return `grpc ${String(grpc)}`;
  const http = Number(status[":status"] ?? 200);
  if (http !== 200) return `http ${http}`;
  return reset ? `reset ${reset}` : "closed";
}

function messageOf(status: http2.IncomingHttpHeaders): string {
  const message = String(status["grpc-message"] ?? "");
  try {
    return decodeURIComponent(message);
  } catch {
    return message;
  }
}
