// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import { once } from "node:events";
import * as net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import * as tls from "node:tls";
import { serveStreams } from "./server.ts";
import { TestPki, until } from "./testing.ts";
import { limitTlsInput } from "./tls_input.ts";

const identity = await (await TestPki.create()).server();

Deno.test("limitTlsInput() reads nothing while the socket is paused, and everything after that", async () => {
  const server = tls.createServer(identity);
  server.on("connection", (tcp: net.Socket) => {
    limitTlsInput(tcp, { stage: () => "authenticated", onInput() {}, drop: assert.fail });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as net.AddressInfo;
  const client = tls.connect({ host: "127.0.0.1", port, rejectUnauthorized: false });
  const [socket] = await once(server, "secureConnection") as [tls.TLSSocket];
  try {
    let received = 0;
    socket.on("data", ({ length }) => received += length).once("data", () => socket.pause());
    client.write(new Uint8Array(8 << 20));
    await until("paused", () => socket.isPaused());
    await sleep(500);
    assert.ok(socket.bytesRead < 1 << 20, `${socket.bytesRead} bytes`);
    socket.resume();
    await until("complete", () => received === 8 << 20);
  } finally {
    client.destroy();
    socket.destroy();
    await once(server.close(), "close");
  }
});

Deno.test("serveStreams() ends a TLS handshake that is too large or too slow", async () => {
  const reasons: string[] = [];
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity },
    onStream() {},
    onRefused: (_, reason) => reasons.push(reason),
    limits: { handshakeMs: 1_000 },
  });
  // A full record with the start of a ClientHello of 64 KiB.
  const record = new Uint8Array(5 + 0x4000);
  record.set([22, 3, 1, 0x40, 0, 1, 0, 0xff, 0]);
  const sockets = [record, record.subarray(0, 1_000)].map((bytes) => {
    const socket = net.connect(server.port, "127.0.0.1").on("error", () => {}).resume();
    socket.write(bytes);
    return socket;
  });
  await until("closed", () => sockets.every(({ destroyed }) => destroyed));
  await server.close();
  assert.deepEqual(reasons, ["the TLS handshake is too large", "TLS handshake timeout"]);
});
