/** An HTTP or HTTPS server that ends stalled connections, which `Deno.serve` cannot do. */
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import { createServer as createTlsServer } from "node:https";
import type { Socket } from "node:net";
import { reuseBlock } from "$lib/release/mod.ts";
import { Peers } from "./peers.ts";

const SILENT_MS = 120_000;

type Handle = (request: Request, peer: string) => Promise<Response>;

/**
 * Identifies a connection by its peer. With TLS, a request has another socket object than the
 * connection that carries it.
 */
function connectionId({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress} ${remotePort}`;
}

export async function serveHttp(
  address: string,
  port: number,
  handle: Handle,
  tls?: { readonly cert: string; readonly key: string },
): Promise<Disposable> {
  const all = new DisposableStack();
  const peers = all.use(new Peers());
  const places = new Map<string, { touch(): void }>();
  const respond: RequestListener = async (
    { url, method = "", headers: { range = "" }, socket },
    out,
  ) => {
    // Refuse pipelined requests, because each would keep a block of a file in memory.
    if (!out.socket) return out.writeHead(503, { connection: "close" }).end();
    try {
      const request = new Request(`http://${address}${url}`, { method, headers: { range } });
      const { status, headers, body } = await handle(request, socket.remoteAddress ?? "");
      // If a file has changed, its body ends early. The connection must then be closed, so that the
      // client notices.
      out.strictContentLength = true;
      out.writeHead(status, Object.fromEntries(headers));
      for await (const block of body ?? []) {
        if (socket.destroyed) return;
        places.get(connectionId(socket))?.touch();
        await new Promise((written) => out.write(block, written));
        reuseBlock(block);
      }
      out.end();
    } catch {
      socket.destroy();
    }
  };
  const server = tls ? createTlsServer(tls, respond) : createServer(respond);
  server.setTimeout(SILENT_MS).on("error", () => {}).on("connection", (socket: Socket) => {
    const place = peers.add(socket.remoteAddress ?? "", () => socket.destroy());
    const id = connectionId(socket);
    places.set(id, place);
    socket.once("close", () => {
      places.delete(id);
      place[Symbol.dispose]();
    });
  });
  await once(server.listen(port, address), "listening");
  all.defer(() => server.close());
  return all;
}
