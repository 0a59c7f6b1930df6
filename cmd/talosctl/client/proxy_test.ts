import assert from "node:assert/strict";
import { hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { testPki } from "../testing/cluster.ts";
import { dial } from "./endpoints.ts";
import { proxyOf } from "./proxy.ts";

const PROXY = "http://10.8.0.3:3128";

for (
  const [server, env, proxy] of [
    ["10.0.0.5:50000", { HTTPS_PROXY: PROXY }, "10.8.0.3:3128"],
    ["[fd00::5]:50000", { https_proxy: "10.8.0.3:3128" }, "10.8.0.3:3128"],
    ["10.0.0.5:50000", { HTTPS_PROXY: PROXY, NO_PROXY: "10.0.0.0/24" }, undefined],
    ["[fd00::5]:50000", { HTTPS_PROXY: PROXY, no_proxy: "fd00::/8" }, undefined],
    ["127.0.0.1:50000", { HTTPS_PROXY: PROXY }, undefined],
    ["10.0.0.5:50000", { ALL_PROXY: PROXY, HTTP_PROXY: PROXY }, undefined],
    ["node.example:50000", { HTTPS_PROXY: PROXY, NO_PROXY: "10.0.0.0/24" }, undefined],
    ["node.example:50000", { HTTPS_PROXY: PROXY, NO_PROXY: "10.1.0.0/24" }, "10.8.0.3:3128"],
    ["unknown.example:50000", { HTTPS_PROXY: PROXY }, "10.8.0.3:3128"],
  ] as const
) {
  Deno.test(`proxyOf() returns ${proxy} for ${server} with ${JSON.stringify(env)}`, async () => {
    const resolve = (name: string) =>
      name === "node.example" ? Promise.resolve(["10.0.0.5"]) : Promise.reject(new Error(name));
    assert.equal((await proxyOf(server, env, resolve))?.host, proxy);
  });
}

Deno.test("proxyOf() refuses a proxy that does not use HTTP", async () => {
  await assert.rejects(
    proxyOf("10.0.0.5:50000", { HTTPS_PROXY: "socks5://10.8.0.3:1080" }),
    /HTTPS_PROXY must be a URL with http:\/\//,
  );
});

/** A proxy on a loopback port that gives `answer`, and connects clients to the port `to`. */
async function withProxy(
  { answer, to }: { answer: string; to?: number },
  test: (url: string, requests: readonly string[]) => Promise<void>,
): Promise<void> {
  const requests: string[] = [];
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const serving = (async () => {
    const client = await listener.accept();
    const buffer = new Uint8Array(4096);
    const size = await client.read(buffer);
    requests.push(new TextDecoder().decode(buffer.subarray(0, size ?? 0)));
    await client.write(new TextEncoder().encode(answer));
    if (to === undefined) return client.close();
    const server = await Deno.connect({ hostname: "127.0.0.1", port: to });
    await Promise.allSettled([
      client.readable.pipeTo(server.writable),
      server.readable.pipeTo(client.writable),
    ]);
  })();
  await test(`http://me:p%40ss@127.0.0.1:${listener.addr.port}`, requests);
  await serving;
}

Deno.test("dial() connects to a node through the proxy, with the credentials of the proxy URL", async () => {
  const { ca } = await testPki();
  const names = { sans: sans(["10.0.0.5"]), now: new Date(), lifetimeMs: hoursMs(1) };
  const { crt, key } = await issueServerLeaf({ ca, ...names });
  const tls = { cert: crt, key: tlsKey(key), alpnProtocols: ["h2"] };
  using node = Deno.listenTls({ hostname: "127.0.0.1", port: 0, ...tls });
  const answering = node.accept().then(async (connection) => {
    await connection.write(new TextEncoder().encode("node"));
    await connection.read(new Uint8Array(1)).catch(() => {});
    connection.close();
  });
  const answer = "HTTP/1.1 200 Connection established\r\nVia: test\r\n\r\n";
  await withProxy({ answer, to: node.addr.port }, async (HTTPS_PROXY, requests) => {
    const endpoint = { host: "10.0.0.5", port: 50_000 };
    const socket = await dial(endpoint, { ca: ca.crt }, 10_000, { HTTPS_PROXY });
    const [data] = await new Promise<Uint8Array[]>((resolve) =>
      socket.once("data", (...data) => resolve(data))
    );
    assert.equal(new TextDecoder().decode(data), "node");
    socket.destroy();
    assert.match(requests[0] ?? "", /^CONNECT 10\.0\.0\.5:50000 HTTP\/1\.1\r\n/);
    const login = btoa("me:p@ss");
    assert.ok(requests[0]?.includes(`\r\nProxy-Authorization: Basic ${login}\r\n`));
  });
  await answering;
});

Deno.test("dial() names the proxy that refuses a connection, and the remedy", async () => {
  await withProxy({ answer: "HTTP/1.1 403 Forbidden\r\n\r\n" }, async (HTTPS_PROXY) => {
    const { host } = new URL(HTTPS_PROXY);
    await assert.rejects(dial({ host: "10.0.0.5", port: 50_000 }, {}, 10_000, { HTTPS_PROXY }), {
      name: "DialError",
      message:
        `Cannot reach 10.0.0.5:50000 through the proxy ${host}: it answered 403 Forbidden; ` +
        "to connect without it, add 10.0.0.5 to NO_PROXY",
    });
  });
});

Deno.test("dial() times out and names the proxy when the proxy does not respond", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const host = `127.0.0.1:${listener.addr.port}`;
  const endpoint = { host: "10.0.0.5", port: 50_000 };
  await assert.rejects(dial(endpoint, {}, 100, { HTTPS_PROXY: `http://${host}` }), {
    message: `Cannot reach 10.0.0.5:50000 through the proxy ${host}: no answer within 100ms; ` +
      "to connect without it, add 10.0.0.5 to NO_PROXY",
  });
});
