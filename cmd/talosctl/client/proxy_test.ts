import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { pauseProcess } from "$lib/clock/testing.ts";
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

Deno.test("proxyOf() refuses a proxy that uses neither HTTP nor SOCKS5", async () => {
  await assert.rejects(
    proxyOf("10.0.0.5:50000", { HTTPS_PROXY: "socks4://10.8.0.3:1080" }),
    /HTTPS_PROXY must be an http:\/\/ or socks5:\/\/ URL/,
  );
});

/**
 * A proxy on a loopback port that gives one of `answers` to each request, and then connects the
 * client to the port `to`. Each character of these texts is a byte.
 */
async function withProxy(
  { answers, to }: { answers: readonly string[]; to?: number },
  test: (authority: string, requests: readonly string[]) => Promise<void>,
): Promise<void> {
  const requests: string[] = [];
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const serving = (async () => {
    const client = await listener.accept();
    for (const answer of answers) {
      const buffer = Buffer.alloc(4096);
      const size = await client.read(buffer);
      requests.push(buffer.toString("latin1", 0, size ?? 0));
      await client.write(Buffer.from(answer, "latin1"));
    }
    if (to === undefined) return client.close();
    const server = await Deno.connect({ hostname: "127.0.0.1", port: to });
    await Promise.allSettled([
      client.readable.pipeTo(server.writable),
      server.readable.pipeTo(client.writable),
    ]);
  })();
  await test(`me:p%40ss@127.0.0.1:${listener.addr.port}`, requests);
  await serving;
}

/** Reads from a node with TLS through a proxy. Returns the requests that the proxy has got. */
async function readThrough(scheme: string, host: string, answers: readonly string[]) {
  const { ca } = await testPki();
  const names = { sans: sans([host]), now: new Date(), lifetimeMs: hoursMs(1) };
  const { crt, key } = await issueServerLeaf({ ca, ...names });
  const tls = { cert: crt, key: tlsKey(key), alpnProtocols: ["h2"] };
  using node = Deno.listenTls({ hostname: "127.0.0.1", port: 0, ...tls });
  const answering = node.accept().then(async (connection) => {
    await connection.write(new TextEncoder().encode("node"));
    await connection.read(new Uint8Array(1)).catch(() => {});
    connection.close();
  });
  const received: string[] = [];
  await withProxy({ answers, to: node.addr.port }, async (authority, requests) => {
    const env = { HTTPS_PROXY: `${scheme}://${authority}` };
    const socket = await dial({ host, port: 50_000 }, { ca: ca.crt }, 60_000, env);
    const [data] = await once(socket, "data");
    assert.equal(new TextDecoder().decode(data), "node");
    socket.destroy();
    received.push(...requests);
  });
  await answering;
  return received;
}

Deno.test("dial() connects to a node through the proxy, with the credentials of the proxy URL", async () => {
  const answer = "HTTP/1.1 200 Connection established\r\nVia: test\r\n\r\n";
  const [request = ""] = await readThrough("http", "10.0.0.5", [answer]);
  assert.match(request, /^CONNECT 10\.0\.0\.5:50000 HTTP\/1\.1\r\n/);
  assert.ok(request.includes(`\r\nProxy-Authorization: Basic ${btoa("me:p@ss")}\r\n`));
});

/** Answers of a SOCKS5 proxy (RFC 1928 and 1929). */
const SOCKS = {
  noLogin: "\x05\x00",
  wantsLogin: "\x05\x02",
  loggedIn: "\x01\x00",
  connected: "\x05\x00\x00\x01\x00\x00\x00\x00\x00\x00",
  refused: "\x05\x05\x00\x01\x00\x00\x00\x00\x00\x00",
};

Deno.test("dial() connects to a node through a SOCKS5 proxy, with the credentials of its URL", async () => {
  const answers = [SOCKS.wantsLogin, SOCKS.loggedIn, SOCKS.connected];
  const requests = await readThrough("socks5", "10.0.0.5", answers);
  assert.deepEqual(requests.slice(1), [
    "\x01\x02me\x04p@ss",
    "\x05\x01\x00\x01\x0a\x00\x00\x05\xc3\x50",
  ]);
});

Deno.test("dial() sends an IPv6 address to a SOCKS5 proxy that needs no login", async () => {
  const requests = await readThrough("socks5h", "fd00::5", [SOCKS.noLogin, SOCKS.connected]);
  assert.equal(requests[1], `\x05\x01\x00\x04\xfd${"\x00".repeat(14)}\x05\xc3\x50`);
});

for (
  const [scheme, answers, reason] of [
    ["http", ["HTTP/1.1 403 Forbidden\r\n\r\n"], "the proxy responded with 403 Forbidden"],
    [
      "socks5",
      [SOCKS.noLogin, SOCKS.refused],
      "Socks5 proxy rejected connection - ConnectionRefused",
    ],
  ] as const
) {
  Deno.test(`dial() names the ${scheme} proxy that refuses a connection, and the remedy`, async () => {
    await withProxy({ answers }, async (authority) => {
      const HTTPS_PROXY = `${scheme}://${authority}`;
      const { host } = new URL(HTTPS_PROXY);
      await assert.rejects(dial({ host: "10.0.0.5", port: 50_000 }, {}, 60_000, { HTTPS_PROXY }), {
        name: "DialError",
        message: `Cannot reach 10.0.0.5:50000 through the proxy ${host}: ${reason}; ` +
          "to bypass the proxy, add 10.0.0.5 to NO_PROXY",
      });
    });
  });
}

Deno.test("dial() times out and names the proxy when the proxy does not respond", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const host = `127.0.0.1:${listener.addr.port}`;
  const endpoint = { host: "10.0.0.5", port: 50_000 };
  await assert.rejects(dial(endpoint, {}, 100, { HTTPS_PROXY: `http://${host}` }), {
    message: `Cannot reach 10.0.0.5:50000 through the proxy ${host}: no response within 100ms; ` +
      "to bypass the proxy, add 10.0.0.5 to NO_PROXY",
  });
});

Deno.test("dial() reads the proxy's response when this process pauses past the timeout", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const env = { HTTPS_PROXY: `http://127.0.0.1:${listener.addr.port}` };
  const connecting = dial({ host: "10.0.0.5", port: 50_000 }, {}, 1_000, env);
  const rejected = assert.rejects(connecting, /the proxy responded with 403/);
  using client = await listener.accept();
  await client.write(Buffer.from("HTTP/1.1 403 Forbidden\r\n\r\n"));
  pauseProcess(1_100);
  await rejected;
});
