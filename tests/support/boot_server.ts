/** An HTTP server for machines that boot over the network. */
import { join } from "node:path";

/** Serves the directory `files`, and `config` as /config.yaml. */
export class BootServer implements AsyncDisposable {
  config = "";
  /** UUIDs in the requests for a configuration. */
  readonly requestedUuids: string[] = [];
  readonly #server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    (request) => this.#answer(new URL(request.url)),
  );

  constructor(readonly files: string) {}

  /** Returns the URL of a file for the machine. */
  url(name: string): string {
    return `http://10.0.2.2:${this.#server.addr.port}/${name}`;
  }

  async #answer({ pathname, searchParams }: URL): Promise<Response> {
    if (pathname === "/config.yaml") {
      this.requestedUuids.push(searchParams.get("uuid") ?? "");
      return new Response(this.config);
    }
    const file = await Deno.open(join(this.files, pathname)).catch(() => undefined);
    if (!file) return new Response("not here", { status: 404 });
    const { size } = await file.stat();
    return new Response(file.readable, { headers: { "content-length": String(size) } });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#server.shutdown();
  }
}
