/** An HTTP server that ends stalled connections, which `Deno.serve` cannot do. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { Socket } from "node:net";
import { reuseBlock } from "$lib/release/mod.ts";
import { Peers } from "./peers.ts";

const SILENT_MS = 120_000;

type Handle = (request: Request, peer: string) => Promise<Response>;

export async function serveHttp(
  address: string,
  port: number,
  handle: Handle,
): Promise<Disposable> {
  const all = new DisposableStack();
  const [peers, places] = [all.use(new Peers()), new WeakMap<Socket, { touch(): void }>()];
  const server = createServer(
    async ({ url, method = "", headers: { range = "" }, socket }, out) => {
      // Pipelined requests would each keep a block in memory.
      if (!out.socket) return out.writeHead(503, { connection: "close" }).end();
      try {
        const request = new Request(`http://${address}${url}`, { method, headers: { range } });
        const { status, headers, body } = await handle(request, socket.remoteAddress ?? "");
        // A file that has changed ends early, and then so must the connection.
        out.strictContentLength = true;
        out.writeHead(status, Object.fromEntries(headers));
        for await (const block of body ?? []) {
          if (socket.destroyed) return;
          places.get(socket)?.touch();
          await new Promise((written) => out.write(block, written));
          reuseBlock(block);
        }
        out.end();
      } catch {
        socket.destroy();
      }
    },
  );
  server.setTimeout(SILENT_MS).on("error", () => {}).on("connection", (socket: Socket) => {
    const place = peers.add(socket.remoteAddress ?? "", () => socket.destroy());
    places.set(socket.once("close", place[Symbol.dispose]), place);
  });
  await once(server.listen(port, address), "listening");
  all.defer(() => server.close());
  return all;
}
