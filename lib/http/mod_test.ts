import assert from "node:assert/strict";
import * as net from "node:net";
import { pauseProcess } from "$lib/clock/testing.ts";
import { hoursMs, sans, selfSignedServer, tlsKey } from "$lib/pki/mod.ts";
import { SecureHttp } from "./mod.ts";

/** Starts a server that sends one line after `ms` and nothing else. */
function lateLine(ms: number, withHeaders: boolean): Deno.HttpServer<Deno.NetAddr> {
  const sleep = () => new Promise((resolve) => setTimeout(resolve, ms));
  return Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, async () => {
    if (!withHeaders) await sleep();
    return new Response(ReadableStream.from((async function* () {
      if (withHeaders) await sleep();
      yield new TextEncoder().encode("late\n");
    })()));
  });
}

Deno.test("SecureHttp.lines() applies idleMs, not timeoutMs, to the first line after the headers", async () => {
  await using server = lateLine(4_000, true);
  using http = new SecureHttp({ url: `http://127.0.0.1:${server.addr.port}` });
  const lines = await Array.fromAsync(http.lines("GET", "/", { timeoutMs: 2_000, idleMs: 60_000 }));
  assert.deepEqual(lines, ["late"]);
});

Deno.test("SecureHttp.lines() times out waiting for headers and for lines", async () => {
  for (const withHeaders of [false, true]) {
    await using server = lateLine(600, withHeaders);
    using http = new SecureHttp({ url: `http://127.0.0.1:${server.addr.port}` });
    const lines = http.lines("GET", "/", { timeoutMs: 200, idleMs: 100 });
    await assert.rejects(lines.next(), {
      message: /Cannot reach .*: no data received for [12]00ms/,
    });
  }
});

Deno.test("SecureHttp.text() succeeds when this process pauses past the timeout", async () => {
  await using server = lateLine(0, true);
  using http = new SecureHttp({ url: `http://127.0.0.1:${server.addr.port}` });
  const text = http.text("GET", "/", { timeoutMs: 1_000 });
  pauseProcess(1_100);
  assert.equal(await text, "late\n");
});

Deno.test("SecureHttp uses the timeout of its constructor by default, and connects again after it", async () => {
  const { crt, key } = await selfSignedServer({
    subject: { commonName: "server" },
    sans: sans(["127.0.0.1"]),
    now: new Date(),
    lifetimeMs: hoursMs(1),
  });
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, cert: crt, key: tlsKey(key), onListen: () => {} },
    () => new Response("ok"),
  );
  const sockets: net.Socket[] = [];
  const proxy = net.createServer((client) => {
    const upstream = net.connect(server.addr.port, "127.0.0.1");
    for (const socket of [client, upstream]) sockets.push(socket.on("error", () => {}));
    client.pipe(upstream).pipe(client);
  });
  await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  const url = `https://127.0.0.1:${(proxy.address() as net.AddressInfo).port}`;
  {
    using http = new SecureHttp({ url, ca: crt }, 100);
    assert.equal(await http.text("GET", "/", { timeoutMs: 30_000 }), "ok");
    // As if the server had lost its power: it neither responds nor closes the connection.
    for (const socket of sockets) socket.unpipe().pause();
    await assert.rejects(http.text("GET", "/"), { message: /the server did not respond in time/ });
    assert.equal(await http.text("GET", "/", { timeoutMs: 30_000 }), "ok");
  }
  for (const socket of sockets) socket.destroy();
  await new Promise((resolve) => proxy.close(resolve));
});

Deno.test("SecureHttp sends the current token with each call", async () => {
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    (request) => new Response(request.headers.get("authorization")),
  );
  let count = 0;
  const token = () => Promise.resolve(`token-${++count}`);
  using http = new SecureHttp({ url: `http://127.0.0.1:${server.addr.port}`, token });
  assert.equal(await http.text("GET", "/"), "Bearer token-1");
  assert.equal(await http.text("GET", "/"), "Bearer token-2");
});

Deno.test("SecureHttp.json() refuses a response with more than 1,000,000 objects", async () => {
  const pods = (secrets: number) => `{"items":[{"imagePullSecrets":[${"{},".repeat(secrets)}{}]}]}`;
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    (request) =>
      new Response(pods(new URL(request.url).pathname === "/many" ? 1_000_000 : 400_000)),
  );
  using http = new SecureHttp({ url: `http://127.0.0.1:${server.addr.port}` });
  await assert.rejects(http.json("GET", "/many"), {
    name: "UnreachableError",
    message: /Cannot reach .*: the response has more than 1000000 objects/,
  });
  const { items } = await http.json<{ items: unknown[] }>("GET", "/few");
  assert.equal(items.length, 1);
});
