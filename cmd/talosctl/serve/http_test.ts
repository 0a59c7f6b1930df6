import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { freePort } from "$lib/ports/mod.ts";
import { serveHttp } from "./http.ts";
import { serveIdentity } from "./identity.ts";

const hostname = "127.0.0.1";

Deno.test("serveHttp() drops silent clients for a new one, and survives malformed requests", async () => {
  const port = freePort();
  using all = new DisposableStack();
  all.use(await serveHttp(hostname, port, async () => new Response("here")));
  let dropped = 0;
  for (let count = 0; count < 300; count++) {
    const silent = all.use(await Deno.connect({ hostname, port }));
    silent.read(new Uint8Array(1)).then(() => dropped++, () => {});
  }
  await eventually(() => dropped === 300 - 256, { limitMs: 20_000 });
  for (const line of ["\0\xff", "TRACE /", "OPTIONS *", "CONNECT a:1", "GET http://[/"]) {
    using client = await Deno.connect({ hostname, port });
    await client.write(new TextEncoder().encode(`${line} HTTP/1.1\r\nHost: a\r\n\r\n`.repeat(3)));
    await client.read(new Uint8Array(1)).catch(() => {});
  }
  assert.equal(await (await fetch(`http://${hostname}:${port}/`)).text(), "here");
});

Deno.test("serveHttp() closes the connection when a body ends early", async () => {
  const port = freePort();
  const headers = { "content-length": "9" };
  using _ = await serveHttp(hostname, port, async () => new Response("part", { headers }));
  await assert.rejects(async () => await (await fetch(`http://${hostname}:${port}/`)).text());
});

Deno.test("serveHttp() drops clients that never begin their TLS handshake", async () => {
  await using home = await tempDir();
  const { ca, tls } = await serveIdentity({ home: home.path }, undefined, hostname);
  const port = freePort();
  using all = new DisposableStack();
  all.use(await serveHttp(hostname, port, async () => new Response("here"), tls));
  let dropped = 0;
  for (let count = 0; count < 300; count++) {
    const silent = all.use(await Deno.connect({ hostname, port }));
    silent.read(new Uint8Array(99)).then(() => dropped++, () => {});
  }
  await eventually(() => dropped === 300 - 256, { limitMs: 20_000 });
  const client = all.use(Deno.createHttpClient({ caCerts: [ca] }));
  assert.equal(await (await fetch(`https://${hostname}:${port}/`, { client })).text(), "here");
});
