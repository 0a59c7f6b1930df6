// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import * as http2 from "node:http2";
import * as net from "node:net";
import { pauseProcess } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { Channel, dialUnix } from "./channel.ts";
import { http2Backend, until } from "./testing.ts";

const REQUEST = { ":method": "POST", ":scheme": "http", ":path": "/" };

const backend = (path: string) =>
  http2Backend(path, (stream) => stream.respond({ ":status": 200 }, { endStream: true }));

async function call(upstream: Channel): Promise<void> {
  const stream = upstream.request(await upstream.connect(), REQUEST);
  stream.resume();
  stream.end();
  await new Promise<void>((resolve) => stream.once("close", resolve));
}

Deno.test("Channel uses one session for all calls and connects once", async () => {
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  const server = await backend(path);
  const upstream = new Channel("b", dialUnix(path));
  await Promise.all(Array.from({ length: 20 }, () => call(upstream)));
  await call(upstream);
  assert.equal(server.accepted(), 1);
  assert.equal(upstream.calls, 0);
  upstream.close();
  await server.close();
});

Deno.test("Channel reconnects after a failure", async () => {
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  const upstream = new Channel("b", dialUnix(path));
  await assert.rejects(upstream.connect(), /ENOENT/);
  const first = await backend(path);
  await call(upstream);
  await first.close();
  await until("forgotten", () => upstream.session === undefined);
  await assert.rejects(upstream.connect());
  const second = await backend(path);
  await call(upstream);
  assert.equal(second.accepted(), 1);
  upstream.close();
  await second.close();
});

Deno.test("Channel closes an idle session and opens a new one for the next call", async () => {
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  const server = await backend(path);
  const upstream = new Channel("b", dialUnix(path), { idleMs: 50 });
  await call(upstream);
  await until("idle", () => upstream.session === undefined && server.sessions.size === 0);
  await call(upstream);
  assert.equal(server.accepted(), 2);
  upstream.close();
  await server.close();
});

Deno.test("Channel keeps a session with an open call for longer than idleMs", async () => {
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  const server = await http2Backend(path, () => {});
  const upstream = new Channel("b", dialUnix(path), { idleMs: 20 });
  const session = await upstream.connect();
  upstream.request(session, REQUEST);
  await until("accepted", () => server.accepted() === 1);
  await new Promise((resolve) => setTimeout(resolve, 200));
  assert.equal(upstream.session, session);
  upstream.close();
  await server.close();
});

Deno.test("Channel detects an unresponsive peer with a ping and ends its calls", async () => {
  // Accepts connections but never responds.
  const sockets = new Set<net.Socket>();
  const server = net.createServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => {});
    socket.resume();
  });
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  await new Promise<void>((resolve) => server.listen(path, resolve));
  const upstream = new Channel("b", dialUnix(path), { pingAfterMs: 50, pongMs: 100 });
  const began = performance.now();
  await call(upstream);
  assert.ok(performance.now() - began < 20_000);
  assert.equal(upstream.session, undefined);
  upstream.close();
  for (const socket of sockets) socket.destroy();
  await new Promise((resolve) => server.close(resolve));
});

Deno.test("Channel keeps a connection that receives other data before the answer to a ping", async () => {
  const settings = new Uint8Array([0, 0, 0, 4, 0, 0, 0, 0, 0]);
  const sockets = new Set<net.Socket>();
  const server = net.createServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => {});
    socket.resume();
    const sending = setInterval(() => socket.write(settings), 10);
    socket.on("close", () => clearInterval(sending));
  });
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  await new Promise<void>((resolve) => server.listen(path, resolve));
  const upstream = new Channel("b", dialUnix(path), { pingAfterMs: 50, pongMs: 500 });
  const session = await upstream.connect();
  upstream.request(session, REQUEST);
  await new Promise((resolve) => setTimeout(resolve, 1_200));
  assert.equal(session.destroyed, false);
  upstream.close();
  for (const socket of sockets) socket.destroy();
  await new Promise((resolve) => server.close(resolve));
});

Deno.test("Channel keeps a connection when this process pauses during a ping", async () => {
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  const server = await http2Backend(path, () => {});
  const upstream = new Channel("b", dialUnix(path), { pingAfterMs: 50, pongMs: 500 });
  const session = await upstream.connect();
  pauseProcess(60);
  // A ping is due, so this request sends one.
  upstream.request(session, REQUEST);
  pauseProcess(600);
  await new Promise((resolve) => setTimeout(resolve, 600));
  const { destroyed } = session;
  upstream.close();
  await server.close();
  assert.equal(destroyed, false);
});

Deno.test("Channel.retire() lets open calls finish on the old session", async () => {
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  const server = http2.createServer();
  const held: http2.ServerHttp2Stream[] = [];
  server.on("stream", (stream) => {
    stream.on("error", () => {});
    stream.respond({ ":status": 200 });
    held.push(stream);
  });
  await new Promise<void>((resolve) => server.listen(path, resolve));
  const upstream = new Channel("b", dialUnix(path));
  const stream = upstream.request(await upstream.connect(), REQUEST);
  await new Promise((resolve) => stream.once("response", resolve));
  upstream.retire();
  assert.equal(upstream.session, undefined);
  let got = "";
  stream.on("data", (chunk: Uint8Array) => got += new TextDecoder().decode(chunk));
  held[0]?.end("still here");
  await new Promise<void>((resolve) => stream.once("close", resolve));
  assert.equal(got, "still here");
  upstream.close();
  await new Promise((resolve) => server.close(resolve));
});

Deno.test("dialUnix() fails if the socket does not exist", async () => {
  await assert.rejects(dialUnix("/no/such/socket")(1_000), /ENOENT/);
});

Deno.test("dialUnix() connects when this process pauses for longer than the timeout", async () => {
  await using folder = await tempDir();
  const path = `${folder.path}/b.sock`;
  using _listener = Deno.listen({ transport: "unix", path });
  const connecting = dialUnix(path)(500);
  pauseProcess(600);
  (await connecting).destroy();
});
