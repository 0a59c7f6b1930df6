// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import * as http2 from "node:http2";
import * as net from "node:net";
import * as tls from "node:tls";
import { bodyOf, ERROR_CODE, Http2Session } from "$lib/http2/mod.ts";
import { INTERNAL_LIMITS, type OnStream, type ServerLimits } from "./connections.ts";
import { frameOf } from "./frames.ts";
import { type GrpcServer, serveStreams } from "./server.ts";
import { answerStatus } from "./status.ts";
import { answerOf, RawClient, TestPki, until } from "./testing.ts";

const PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const CALL = "/a.B/C";
const EMPTY = frameOf(new Uint8Array(0));
const pki = await TestPki.create();
const identity = await pki.server();

/** Starts a server that accepts clients without a certificate, like trustd and maintenance mode. */
function serving(onStream: OnStream, limits: Partial<ServerLimits> = {}): Promise<GrpcServer> {
  return serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity },
    onStream,
    limits,
  });
}

const ok: OnStream = (stream) => answerStatus(stream, { code: 0, message: "" });

/** HEADERS of a request that never ends: a GET, or a POST to a method that never responds. */
const request = (method: number): number[] => [0, 0, 3, 1, 4, 0, 0, 0, 1, method, 0x86, 0x84];

const ATTACKS: readonly (readonly [what: string, bytes: readonly number[] | undefined])[] = [
  ["silent connections", undefined],
  ["refused requests that do not end", request(0x82)],
  ["calls that do not end", request(0x83)],
];
for (const [what, bytes] of ATTACKS) {
  Deno.test(`serveStreams() accepts a new client while another address floods it with ${what}`, async () => {
    const server = await serving((stream, headers) => {
      if (headers[":method"] === "GET") stream.respond({ ":status": "405" }, { ended: true });
      else if (headers[":path"] === CALL) ok(stream, headers);
    }, { maxConnections: 8, maxHandshakes: 8 });
    const sockets = Array.from({ length: 20 }, () => {
      const from = { host: "127.0.0.1", port: server.port, localAddress: "127.0.0.3" };
      const tcp = net.connect(from);
      tcp.on("error", () => {});
      if (!bytes) return tcp;
      const socket = tls.connect({ socket: tcp, rejectUnauthorized: false, ALPNProtocols: ["h2"] });
      socket.on("error", () => {});
      socket.resume();
      socket.write(PREFACE);
      socket.write(Uint8Array.of(...SETTINGS, ...bytes));
      return tcp;
    });
    await until("full", () => server.connections() === 8);
    await new Promise((resolve) => setTimeout(resolve, 300));
    {
      await using client = await RawClient.connect({ ...server, host: "127.0.0.1", identity: {} });
      for (let call = 0; call < 3; call++) {
        assert.equal((await client.call(CALL, EMPTY)).status?.code, 0);
      }
    }
    for (const socket of sockets) socket.destroy();
    await server.close();
  });
}

Deno.test("serveStreams() keeps an open call while idle clients connect from many addresses", async () => {
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    onStream: (stream) => stream.respond({ ":status": "200" }),
    limits: { maxConnections: 4 },
  });
  const connect = (localAddress: string) =>
    net.connect({ host: "127.0.0.1", port: server.port, localAddress }).on("error", () => {});
  const session = new Http2Session("client", connect("127.0.0.1"));
  const call = session.request({ ":method": "POST", ":scheme": "http", ":path": CALL });
  await until("open", () => call.responded);
  const idle = Array.from({ length: 10 }, (_, i) => connect(`127.0.1.${i + 1}`).resume());
  await until("dropped", () => call.closed || idle.filter((one) => one.destroyed).length === 7);
  const wasClosed = call.closed;
  for (const one of [session, ...idle]) one.destroy();
  await server.close();
  assert.equal(wasClosed, false);
});

Deno.test("serveStreams() resets the call with the most unread data when a connection exceeds connectionBytes", async () => {
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    onStream(stream, headers) {
      stream.respond({ ":status": "200" });
      stream.write(new Uint8Array(Number(headers["size"])));
      stream.end();
    },
    limits: { ...INTERNAL_LIMITS, connectionBytes: 400_000 },
  });
  const session = new Http2Session("client", net.connect(server.port, "127.0.0.1"));
  const open = (size: string) => {
    const fields = { ":method": "POST", ":scheme": "http", ":path": CALL, size };
    const stream = session.request(fields);
    stream.end();
    return stream;
  };
  const largest = open("300000");
  const others = [open("200000"), open("200000")];
  await until("ended", () => largest.closed);
  assert.equal(largest.errorCode, ERROR_CODE.ENHANCE_YOUR_CALM);
  for (const other of others) {
    const chunks = await Array.fromAsync(bodyOf(other));
    assert.equal(chunks.reduce((sum, { length }) => sum + length, 0), 200_000);
  }
  session.destroy();
  await server.close();
});

Deno.test("serveStreams() disconnects a client that does not read when unread data exceeds waitingBytes", async () => {
  const reply = frameOf(new Uint8Array(100_000));
  const server = await serving((stream) => {
    stream.respond({ ":status": "200", "content-type": "application/grpc" });
    stream.write(reply);
    answerStatus(stream, { code: 0, message: "" });
  }, { waitingBytes: 400_000 });
  const to = { ...server, host: "127.0.0.1", identity: {} };
  await using slow = await RawClient.connect(to);
  await using other = await RawClient.connect(to);
  for (let call = 0; call < 100 && !slow.session.destroyed; call++) {
    slow.open(CALL).end(EMPTY);
    assert.equal((await other.call(CALL, EMPTY)).status?.code, 0);
  }
  assert.ok(slow.session.destroyed);
  assert.equal((await other.call(CALL, EMPTY)).status?.code, 0);
  await server.close();
});

Deno.test("serveStreams() counts an unfinished header block towards waitingBytes", async () => {
  const reasons: string[] = [];
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity },
    onStream: ok,
    onRefused: (_, reason) => reasons.push(reason),
    limits: { waitingBytes: 4_096, firstCallMs: 5_000 },
  });
  const to = { host: "127.0.0.1", port: server.port };
  const socket = tls.connect({ ...to, rejectUnauthorized: false, ALPNProtocols: ["h2"] });
  socket.on("error", () => {}).resume();
  socket.write(PREFACE);
  // HEADERS of 8 KiB without END_HEADERS.
  socket.write(Uint8Array.of(...SETTINGS, 0, 0x20, 0, 1, 0, 0, 0, 0, 1, ...new Uint8Array(0x2000)));
  await until("dropped", () => reasons.length > 0);
  socket.destroy();
  await server.close();
  assert.deepEqual(reasons, ["the client is reading too slowly or sending too much data"]);
});

Deno.test("serveStreams() reports a failed handshake, but not a test of its port", async () => {
  const reasons: string[] = [];
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity },
    onStream: ok,
    onRefused: (_, reason) => reasons.push(reason),
  });
  const refusalsAfter = async (text: string) => {
    const socket = net.connect({ host: "127.0.0.1", port: server.port }).on("error", () => {});
    await until("open", () => server.connections() === 1);
    socket.resume().end(text);
    await until("closed", () => server.connections() === 0);
    await new Promise((resolve) => setTimeout(resolve, 50));
    return reasons.splice(0);
  };
  try {
    assert.deepEqual(await refusalsAfter(""), []);
    assert.equal((await refusalsAfter("GET / HTTP/1.0\r\n\r\n")).length, 1);
  } finally {
    await server.close();
  }
});

Deno.test("drain() finishes an open call and rejects a new one on the same connection", async () => {
  let finish = (): void => {};
  const server = await serving((stream, headers) => {
    finish = () => ok(stream, headers);
  });
  await using client = await RawClient.connect({ ...server, host: "127.0.0.1", identity: {} });
  const first = answerOf(client.open(CALL).end(EMPTY));
  const open = finish;
  await until("open", () => finish !== open);
  const drained = server.drain(10_000);
  const second = client.call(CALL, EMPTY).catch(() => undefined);
  assert.notEqual((await second)?.status?.code, 0);
  finish();
  assert.equal((await first).status?.code, 0);
  await drained;
  assert.equal(server.connections(), 0);
  await server.close();
});

Deno.test("serveStreams() closes a connection without calls after firstCallMs, unless its client is authenticated", async () => {
  const known = await pki.client();
  const connect = async (needsCertificate: boolean) => {
    const server = await serveStreams({
      listen: { host: "127.0.0.1", port: 0 },
      tls: { identity, ...(needsCertificate ? { clientFault: () => undefined } : {}) },
      onStream: ok,
      limits: { firstCallMs: 100 },
    });
    const client = await RawClient.connect({ ...server, host: "127.0.0.1", identity: known });
    return { server, client };
  };
  const authenticated = await connect(true);
  const anonymous = await connect(false);
  // Both servers check their connections at the same interval.
  await until("closed", () => anonymous.client.session.destroyed);
  await new Promise((resolve) => setTimeout(resolve, 300));
  assert.equal((await authenticated.client.call(CALL, EMPTY)).status?.code, 0);
  for (const { server, client } of [authenticated, anonymous]) {
    await client[Symbol.asyncDispose]();
    await server.close();
  }
});

Deno.test("serveStreams() accepts a client that does not negotiate a protocol with ALPN", async () => {
  const server = await serving(ok);
  const socket = tls.connect({ host: "127.0.0.1", port: server.port, rejectUnauthorized: false });
  await new Promise((resolve) => socket.once("secureConnect", resolve));
  const session = http2.connect("http://localhost", { createConnection: () => socket });
  const stream = session.request({
    ":method": "POST",
    ":path": CALL,
    "content-type": "application/grpc",
  });
  assert.equal((await answerOf(stream.end(EMPTY))).status?.code, 0);
  session.destroy();
  await server.close();
});

/** Connects to a port 30 times without a certificate, and prints how each connection ends. */
const REFUSED_CLIENT = `
  import * as tls from "node:tls";
  for (let attempt = 0; attempt < 30; attempt++) {
    const to = { host: "127.0.0.1", port: Number(Deno.args[0]), rejectUnauthorized: false };
    const socket = tls.connect({ ...to, ALPNProtocols: ["h2"] });
    socket.resume();
    console.log(await new Promise((resolve) => {
      socket.once("error", ({ message }) => resolve(message));
      socket.once("close", () => resolve("closed"));
    }));
  }
`;

Deno.test("serveStreams() tells each refused client the reason in a TLS alert", async () => {
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity, clientFault: () => undefined },
    onStream: ok,
  });
  // Use another process: a client in the server's process would always get the alert, so the test
  // could not fail.
  const client = new Deno.Command(Deno.execPath(), {
    args: ["eval", REFUSED_CLIENT, String(server.port)],
  });
  const ends = new TextDecoder().decode((await client.output()).stdout).trim().split("\n");
  assert.equal(ends.length, 30);
  for (const end of ends) assert.match(end, /CertificateRequired/);
  await server.close();
});
