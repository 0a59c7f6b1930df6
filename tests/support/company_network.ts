/**
 * A company's network: a server with basic authentication and a certificate from the company's own
 * CA. Machines can reach it only through an HTTP proxy.
 *
 * @module
 */
import * as net from "node:net";
import { createCa, hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { GUEST_NAME } from "../../mkimage/registry/server.ts";

/** Name of the server. Only the proxy can resolve it. */
export const COMPANY_SERVER = "registry.company.test";

/** The login that the server requires. */
export const LOGIN = { username: "puller", password: 'with "quotes" and: a colon' } as const;

/** The header that clients send for the login. */
export const AUTHORIZATION = `Basic ${
  new TextEncoder().encode(`${LOGIN.username}:${LOGIN.password}`).toBase64()
}`;

/** A running server and its proxy. */
export interface CompanyNetwork extends AsyncDisposable {
  /** URL of the proxy for QEMU machines. */
  readonly proxy: string;
  /** Certificate of the CA. */
  readonly ca: string;
  /** Paths that the server has served to authenticated clients. */
  readonly served: ReadonlySet<string>;
  /** Requests that the proxy refused, such as `CONNECT registry.k8s.io:443`. */
  readonly refused: ReadonlySet<string>;
}

/** Starts the server and the proxy. `answer` handles the authenticated requests. */
export async function companyNetwork(
  answer: (request: Request) => Promise<Response>,
): Promise<CompanyNetwork> {
  const now = new Date();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["Company"] }, now });
  const names = sans([COMPANY_SERVER]);
  const { crt, key } = await issueServerLeaf({ ca, sans: names, now, lifetimeMs: hoursMs(24) });
  const served = new Set<string>();
  const server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, cert: crt, key: tlsKey(key), onListen: () => {} },
    async (request) => {
      if (request.headers.get("authorization") !== AUTHORIZATION) {
        const headers = { "www-authenticate": 'Basic realm="company"' };
        return new Response(null, { status: 401, headers });
      }
      const response = await answer(request);
      if (response.ok) served.add(new URL(request.url).pathname);
      return response;
    },
  );
  const refused = new Set<string>();
  const proxy = await startProxy(server.addr.port, refused);
  return {
    proxy: `http://${GUEST_NAME}:${proxy.port}`,
    ca: ca.crt,
    served,
    refused,
    async [Symbol.asyncDispose]() {
      proxy.close();
      await server.shutdown();
    },
  };
}

/**
 * Starts a proxy that tunnels only to the server on `port`, and adds other requests to `refused`.
 */
async function startProxy(
  port: number,
  refused: Set<string>,
): Promise<{ readonly port: number; close(): void }> {
  const clients = new Set<net.Socket>();
  const proxy = net.createServer((client) => {
    clients.add(client);
    client.on("error", () => client.destroy()).on("close", () => clients.delete(client));
    client.once("data", (head) => {
      client.pause();
      const [request = ""] = /^\S+ \S+/.exec(head.toString()) ?? [];
      if (request !== `CONNECT ${COMPANY_SERVER}:443`) {
        refused.add(request);
        client.end("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        return;
      }
      const server = net.connect(port, "127.0.0.1", () => {
        client.write("HTTP/1.1 200 Connection established\r\n\r\n");
        client.pipe(server).pipe(client);
      });
      server.on("error", () => client.destroy());
      client.on("close", () => server.destroy());
    });
  });
  await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  return {
    port: (proxy.address() as net.AddressInfo).port,
    close() {
      proxy.close();
      for (const client of clients) client.destroy();
    },
  };
}
