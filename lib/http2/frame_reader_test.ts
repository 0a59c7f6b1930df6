import assert from "node:assert/strict";
import { once } from "node:events";
import * as net from "node:net";
import { Duplex } from "node:stream";
import { readSocket } from "./frame_reader.ts";

/** Returns both ends of a TCP connection. */
async function connection() {
  const server = net.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const sender = net.connect((server.address() as net.AddressInfo).port, "127.0.0.1");
  const [socket] = await once(server, "connection") as [net.Socket];
  return {
    sender,
    socket,
    async [Symbol.asyncDispose]() {
      sender.destroy();
      socket.destroy();
      await once(server.close(), "close");
    },
  };
}

Deno.test("readSocket() passes all data and the end of a socket that is paused after each chunk", async () => {
  await using ends = await connection();
  const { sender, socket } = ends;
  const sent = Buffer.from(Uint32Array.from({ length: 1 << 19 }, (_, i) => i).buffer);
  const received: Uint8Array[] = [];
  readSocket(socket, (chunk) => {
    received.push(chunk);
    socket.pause();
    setImmediate(() => socket.resume());
  });
  sender.end(sent);
  await once(socket, "end");
  assert.ok(Buffer.concat(received).equals(sent), "the received bytes differ");
});

Deno.test("readSocket() keeps chunks in order that arrive during a pause or directly after it", async () => {
  await using ends = await connection();
  const { socket } = ends;
  const received: number[] = [];
  readSocket(socket, (chunk) => received.push(...chunk));
  socket.pause();
  socket.push(Buffer.of(1));
  assert.deepEqual(received, []);
  socket.resume();
  socket.push(Buffer.of(2));
  await new Promise((resolve) => setImmediate(resolve));
  assert.deepEqual(received, [1, 2]);
});

Deno.test("readSocket() reads a stream that produces its data on demand", async () => {
  const chunks = [Buffer.of(1), Buffer.of(2), null];
  const stream = new Duplex({ read: () => void setImmediate(() => stream.push(chunks.shift())) });
  const received: number[] = [];
  readSocket(stream, (chunk) => received.push(...chunk));
  await once(stream, "end");
  assert.deepEqual(received, [1, 2]);
});
