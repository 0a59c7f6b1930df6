/** The part of HTTP that Prometheus needs: one request for each connection, with limits. */
import { systemClock } from "$lib/clock/mod.ts";
import { networkOf } from "$lib/grpc/mod.ts";

/** `connectionMs` is the time for the request and the response together. */
export const LIMITS = { connections: 64, requestBytes: 8_192, connectionMs: 10_000 };
/** Pause after a connection could not be accepted, for example without free file descriptors. */
const ACCEPT_PAUSE_MS = 100;

function response(status: string, text: string): { head: Uint8Array; whole: Uint8Array } {
  const encoder = new TextEncoder();
  const head = [
    `HTTP/1.1 ${status}`,
    "Content-Type: text/plain; version=0.0.4; charset=utf-8",
    `Content-Length: ${encoder.encode(text).length}`,
    "Connection: close\r\n\r\n",
  ].join("\r\n");
  return { head: encoder.encode(head), whole: encoder.encode(head + text) };
}

const NOT_FOUND = response("404 Not Found", "Use GET /metrics\n");

/** Serves `GET /metrics`. Logs nothing, because any host can connect. */
export class MetricsServer {
  /** The open connections with the networks of their clients, the oldest first. */
  readonly #open = new Map<Deno.TcpConn, string>();
  #metrics = response("200 OK", "");
  #isClosed = false;

  constructor(readonly listener: Deno.TcpListener, readonly limits = LIMITS) {
    void this.#accept();
  }

  publish(text: string): void {
    this.#metrics = response("200 OK", text);
  }

  close(): void {
    this.#isClosed = true;
    this.listener.close();
    for (const connection of this.#open.keys()) this.#end(connection);
  }

  async #accept(): Promise<void> {
    while (!this.#isClosed) {
      try {
        void this.#serve(await this.listener.accept());
      } catch {
        if (!this.#isClosed) await systemClock.sleep(ACCEPT_PAUSE_MS);
      }
    }
  }

  async #serve(connection: Deno.TcpConn): Promise<void> {
    this.#open.set(connection, networkOf(connection.remoteAddr.hostname));
    if (this.#open.size > this.limits.connections) this.#endOneOfBusiest();
    const timer = setTimeout(() => this.#end(connection), this.limits.connectionMs);
    try {
      const request = await readHead(connection, this.limits.requestBytes);
      const found = /^(GET|HEAD) \/metrics[ ?]/.test(request) ? this.#metrics : NOT_FOUND;
      const bytes = request.startsWith("HEAD ") ? found.head : found.whole;
      for (let done = 0; done < bytes.length;) done += await connection.write(bytes.subarray(done));
    } catch {
      // The client has left, or has exceeded a limit.
    } finally {
      clearTimeout(timer);
      this.#end(connection);
    }
  }

  /** Ends the oldest connection of the network with the most, so that it cannot lock others out. */
  #endOneOfBusiest(): void {
    const groups = [...Map.groupBy(this.#open, ([, network]) => network).values()];
    const busiest = groups.reduce((most, group) => group.length > most.length ? group : most);
    this.#end(busiest[0]![0]);
  }

  #end(connection: Deno.TcpConn): void {
    if (this.#open.delete(connection)) connection.close();
  }
}

/** Reads a request to the end of its headers. @throws {Error} if it has none within the limit */
async function readHead(connection: Deno.TcpConn, limitBytes: number): Promise<string> {
  const buffer = new Uint8Array(1_024);
  let text = "";
  while (!/\n\r?\n/.test(text)) {
    const count = text.length < limitBytes ? await connection.read(buffer) : null;
    if (count === null) throw new Error("Cannot read the request: it is incomplete or too long");
    text += String.fromCharCode(...buffer.subarray(0, count));
  }
  return text;
}
