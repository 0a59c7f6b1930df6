// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import * as http2 from "node:http2";
import type { AddressInfo } from "node:net";
import * as net from "node:net";
import { bodyOf, drained, type Http2Stream, StreamReset } from "./stream.ts";
import { Http2Session } from "./session.ts";
import type { SessionLimits } from "./limits.ts";
import { ERROR_CODE, FRAME, PREFACE } from "./wire.ts";

const REQUEST = { ":method": "POST", ":scheme": "http", ":path": "/a.B/C", ":authority": "x" };
const LARGE = crypto.getRandomValues(new Uint8Array(65_536));
const LARGE_TIMES = 64;

type OnStream = (stream: Http2Stream) => void;

/** Starts an Http2Session server on loopback. Returns its port and its open sessions. */
async function ourServer(onStream: OnStream, limits: Partial<SessionLimits> = {}) {
  const sessions = new Set<Http2Session>();
  const server = net.createServer((socket) => {
    const session = new Http2Session("server", socket, limits);
    sessions.add(session);
    session.on("stream", onStream);
    session.on("close", () => sessions.delete(session));
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return {
    port: (server.address() as AddressInfo).port,
    sessions,
    async [Symbol.asyncDispose]() {
      for (const session of sessions) session.destroy();
      await new Promise<void>((resolve) => server.close(() => resolve()));
    },
  };
}

/** Starts a node:http2 server on loopback. */
async function nodeServer(onStream: (stream: http2.ServerHttp2Stream) => void) {
  const server = http2.createServer();
  server.on("stream", (stream) => {
    stream.on("error", () => {});
    onStream(stream);
  });
  server.on("sessionError", () => {});
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return {
    port: (server.address() as AddressInfo).port,
    [Symbol.asyncDispose]: () => new Promise<void>((resolve) => server.close(() => resolve())),
  };
}

function ourClient(port: number): Http2Session {
  return new Http2Session("client", net.connect(port, "127.0.0.1"));
}

async function sizeOf(stream: Http2Stream): Promise<number> {
  let size = 0;
  for await (const chunk of bodyOf(stream)) size += chunk.length;
  return size;
}

async function sendLarge(stream: Http2Stream): Promise<void> {
  for (let i = 0; i < LARGE_TIMES; i++) if (!stream.write(LARGE)) await drained(stream);
}

function closed(stream: Http2Stream): Promise<void> {
  return new Promise((resolve) => stream.once("close", () => resolve()));
}

Deno.test("Http2Session serves a node:http2 client with large bodies in both directions and trailers", async () => {
  await using server = await ourServer(async (stream) => {
    stream.respond({ ":status": "200" });
    const size = await sizeOf(stream);
    await sendLarge(stream);
    stream.end({ "x-size": String(size) });
  });
  const client = http2.connect(`http://127.0.0.1:${server.port}`);
  const stream = client.request(REQUEST);
  for (let i = 0; i < LARGE_TIMES; i++) stream.write(LARGE);
  stream.end();
  let trailers: http2.IncomingHttpHeaders = {};
  stream.on("trailers", (got) => trailers = got);
  let size = 0;
  for await (const chunk of stream) size += chunk.length;
  assert.equal(size, LARGE.length * LARGE_TIMES);
  assert.equal(trailers["x-size"], String(LARGE.length * LARGE_TIMES));
  await new Promise<void>((resolve) => client.close(resolve));
});

Deno.test("Http2Session calls a node:http2 server with large bodies in both directions and trailers", async () => {
  await using server = await nodeServer(async (stream) => {
    stream.respond({ ":status": 200 }, { waitForTrailers: true });
    let size = 0;
    for await (const chunk of stream) size += chunk.length;
    stream.on("wantTrailers", () => stream.sendTrailers({ "x-size": String(size) }));
    for (let i = 0; i < LARGE_TIMES; i++) stream.write(LARGE);
    stream.end();
  });
  const client = ourClient(server.port);
  const stream = client.request(REQUEST);
  const trailers = new Promise((resolve) => stream.once("trailers", resolve));
  void sendLarge(stream).then(() => stream.end());
  assert.equal(await sizeOf(stream), LARGE.length * LARGE_TIMES);
  assert.deepEqual({ ...await trailers as object }, {
    "x-size": String(LARGE.length * LARGE_TIMES),
  });
  client.close();
});

Deno.test("Http2Session decodes every printable character that a node:http2 client encodes", async () => {
  const seen: string[] = [];
  await using server = await ourServer((stream) => {
    stream.respond({ ":status": "200" }, { ended: true });
  });
  const client = http2.connect(`http://127.0.0.1:${server.port}`);
  await new Promise<void>((resolve) => client.once("connect", () => resolve()));
  for (const session of server.sessions) {
    session.on("stream", (_stream, fields) => void seen.push(fields["x-text"] ?? ""));
  }
  // The client uses Huffman coding only if it shortens the text, so add characters with short
  // codes.
  const texts = Array.from({ length: 94 }, (_, i) => "a".repeat(40) + String.fromCharCode(33 + i));
  for (const text of texts) {
    const stream = client.request({ ...REQUEST, "x-text": text });
    stream.resume();
    stream.end();
    await new Promise((resolve) => stream.once("close", resolve));
  }
  assert.deepEqual(seen, texts);
  await new Promise<void>((resolve) => client.close(resolve));
});

Deno.test("Http2Session handles a thousand concurrent calls with a shared dynamic table", async () => {
  await using server = await ourServer(async (stream) => {
    const size = await sizeOf(stream);
    stream.respond({ ":status": "200", "x-size": String(size) }, { ended: true });
  }, { maxStreams: 50 });
  const client = ourClient(server.port);
  const sizes = await Promise.all(Array.from({ length: 1_000 }, async (_, i) => {
    const stream = client.request({ ...REQUEST, "x-number": String(i % 90) });
    const answer = new Promise<string | undefined>((resolve) => {
      stream.once("response", (fields) => resolve(fields["x-size"]));
    });
    stream.write(LARGE.subarray(0, i));
    stream.end();
    stream.resume();
    return await answer;
  }));
  assert.deepEqual(sizes, sizes.map((_, i) => String(i)));
  assert.equal(client.size, 0);
  client.close();
});

Deno.test("Http2Session limits the unread data of one stream while serving others", async () => {
  const held: Http2Stream[] = [];
  await using server = await ourServer((stream) => {
    stream.respond({ ":status": "200" });
    if (held.length === 0) return void held.push(stream);
    stream.resume();
    stream.end({ "x-done": "yes" });
  });
  const client = ourClient(server.port);
  const stuck = client.request(REQUEST);
  assert.equal(stuck.write(new Uint8Array(1 << 20)), false);
  await new Promise((resolve) => stuck.once("response", resolve));
  for (let i = 0; i < 20; i++) {
    const other = client.request(REQUEST);
    other.resume();
    other.end();
    await closed(other);
    assert.equal(other.errorCode, undefined);
  }
  const reading = sizeOf(held[0] as Http2Stream);
  stuck.end();
  assert.equal(await reading, 1 << 20);
  client.destroy();
});

Deno.test("Http2Session sends a reset with its error code", async () => {
  await using server = await ourServer((stream) => stream.reset(ERROR_CODE.REFUSED_STREAM));
  const client = ourClient(server.port);
  const stream = client.request(REQUEST);
  await assert.rejects(
    sizeOf(stream),
    (error) => error instanceof StreamReset && error.code === ERROR_CODE.REFUSED_STREAM,
  );
  client.close();
});

Deno.test("Http2Session finishes open streams after close() and rejects new ones", async () => {
  const open: Http2Stream[] = [];
  await using server = await ourServer((stream) => void open.push(stream));
  const client = ourClient(server.port);
  const stream = client.request(REQUEST);
  stream.end();
  while (open.length === 0) await new Promise((resolve) => setTimeout(resolve, 5));
  for (const session of server.sessions) session.close();
  await new Promise<void>((resolve) => client.once("goaway", () => resolve()));
  assert.throws(() => client.request(REQUEST), /not accepting new calls/);
  open[0]?.respond({ ":status": "200" }, { ended: true });
  await closed(stream);
  assert.equal(stream.errorCode, undefined);
  while (server.sessions.size > 0) await new Promise((resolve) => setTimeout(resolve, 5));
});

Deno.test("Http2Session ends its streams and pings when the connection is lost", async () => {
  await using server = await ourServer(() => {});
  const client = ourClient(server.port);
  const stream = client.request(REQUEST);
  const over = closed(stream);
  await new Promise<void>((resolve) => client.ping(() => resolve()));
  for (const session of server.sessions) session.destroy();
  const ping = new Promise<Error | undefined>((resolve) => client.ping(resolve));
  await over;
  assert.notEqual(stream.errorCode, undefined);
  assert.match(String(await ping), /closed/);
});

Deno.test("Http2Session still serves a call after 200 connections that sent mutated frames", async () => {
  let calls = 0;
  await using server = await ourServer((stream) => {
    calls++;
    stream.resume();
    stream.respond({ ":status": "200" });
    stream.end({ "x-done": "yes" });
  });
  const recorded = await recordedClient();
  const random = seeded(7);
  for (let round = 0; round < 200; round++) {
    const socket = net.connect(server.port, "127.0.0.1");
    socket.on("error", () => {});
    socket.resume();
    // Keep the preface unchanged, because an invalid one ends the connection at once.
    socket.write(PREFACE);
    for (let piece = 0; piece < 50 && !socket.destroyed; piece++) {
      socket.write(mutated(recorded, random));
    }
    socket.end();
    await new Promise<void>((resolve) => socket.once("close", () => resolve()));
  }
  const client = ourClient(server.port);
  const before = calls;
  const stream = client.request(REQUEST);
  stream.resume();
  stream.end();
  await closed(stream);
  assert.equal(calls, before + 1);
  client.destroy();
});

/** A received frame. */
interface Frame {
  readonly type: number;
  readonly flags: number;
  readonly id: number;
  readonly payload: Uint8Array;
}

function frame(type: number, id: number, payload: readonly number[] | Uint8Array, flags = 0) {
  const { length } = payload;
  const size = [length >>> 16, length >>> 8 & 0xff, length & 0xff];
  return Uint8Array.of(...size, type, flags, ...uint32(id), ...payload);
}

function uint32(value: number): number[] {
  return [value >>> 24, value >>> 16 & 0xff, value >>> 8 & 0xff, value & 0xff];
}

/** HPACK: POST / over http, from the static table. */
const HEADERS = [0x83, 0x86, 0x84];

/** A client that sends raw frames and records those of the server. */
async function rawClient(port: number) {
  const socket = net.connect(port, "127.0.0.1");
  const frames: Frame[] = [];
  let rest = new Uint8Array(0);
  socket.on("error", () => {});
  socket.on("data", (chunk: Uint8Array) => {
    rest = Uint8Array.of(...rest, ...chunk);
    for (;;) {
      const length = (rest[0]! << 16) + (rest[1]! << 8) + rest[2]!;
      if (rest.length < 9 || rest.length < 9 + length) return;
      const id = new DataView(rest.buffer).getUint32(5);
      frames.push({ type: rest[3]!, flags: rest[4]!, id, payload: rest.slice(9, 9 + length) });
      rest = rest.slice(9 + length);
    }
  });
  socket.write(PREFACE);
  socket.write(frame(FRAME.SETTINGS, 0, []));
  const next = async (what: string, test: (frame: Frame) => boolean): Promise<Frame> => {
    for (const end = performance.now() + 60_000; performance.now() < end;) {
      const found = frames.find(test);
      if (found) return found;
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
    throw new Error(`no ${what} within a minute`);
  };
  /** Waits for a ping response, which the server sends after all earlier frames. */
  const settle = async (): Promise<void> => {
    const tag = crypto.getRandomValues(new Uint8Array(8));
    socket.write(frame(FRAME.PING, 0, tag));
    const same = ({ payload }: Frame) => payload.every((byte, i) => byte === tag[i]);
    await next("answer to a ping", (one) => one.type === FRAME.PING && same(one));
  };
  const dataBytes = (): number =>
    frames.reduce((sum, { type, payload }) => sum + (type === FRAME.DATA ? payload.length : 0), 0);
  await next("SETTINGS", ({ type }) => type === FRAME.SETTINGS);
  return {
    send: (...parts: Uint8Array[]) => parts.forEach((part) => socket.write(part)),
    next,
    settle,
    dataBytes,
    [Symbol.dispose]: () => void socket.destroy(),
  };
}

Deno.test("Http2Session does not retain the whole receive buffer for one unread byte", async () => {
  const streams: Http2Stream[] = [];
  await using server = await ourServer((stream) => void streams.push(stream));
  using client = await rawClient(server.port);
  const ignored = frame(99, 0, new Uint8Array(16_000));
  client.send(
    Uint8Array.of(...frame(FRAME.HEADERS, 1, HEADERS, 4), ...frame(FRAME.DATA, 1, [7]), ...ignored),
  );
  await client.settle();
  const chunk = await new Promise<Uint8Array>((resolve) => streams[0]!.on("data", resolve));
  assert.deepEqual([...chunk], [7]);
  assert.ok(chunk.buffer.byteLength < 2_000, `${chunk.buffer.byteLength} bytes`);
});

Deno.test("Http2Session counts the memory of unread data that arrives in tiny frames", async () => {
  let waiting = 0;
  const streams: Http2Stream[] = [];
  await using server = await ourServer((stream) => void streams.push(stream), {
    onWaiting: (bytes) => void (waiting += bytes),
  });
  using client = await rawClient(server.port);
  client.send(frame(FRAME.HEADERS, 1, HEADERS, 4));
  for (let sent = 0; sent < 100; sent++) client.send(frame(FRAME.DATA, 1, [7]));
  await client.settle();
  assert.ok(waiting > 10_000, `${waiting} bytes`);
  streams[0]!.on("data", () => {});
  await client.settle();
  assert.equal(waiting, 0);
});

Deno.test("Http2Session resets a stream whose client sends more than its window", async () => {
  await using server = await ourServer(() => {}, { windowBytes: 100 });
  using client = await rawClient(server.port);
  client.send(frame(FRAME.HEADERS, 1, HEADERS, 4), frame(FRAME.DATA, 1, new Uint8Array(100)));
  await client.settle();
  client.send(frame(FRAME.DATA, 1, [1]));
  const { id, payload } = await client.next("RST_STREAM", ({ type }) => type === FRAME.RST_STREAM);
  assert.deepEqual([id, payload[3]], [1, ERROR_CODE.FLOW_CONTROL_ERROR]);
});

Deno.test("Http2Session rejects a WINDOW_UPDATE of 0 and one above the maximum", async () => {
  const cases = [
    [0, FRAME.RST_STREAM, ERROR_CODE.PROTOCOL_ERROR, ERROR_CODE.PROTOCOL_ERROR],
    [0x7fffffff, FRAME.RST_STREAM, ERROR_CODE.FLOW_CONTROL_ERROR, ERROR_CODE.FLOW_CONTROL_ERROR],
  ] as const;
  await using server = await ourServer(() => {});
  for (const [more, reset, ofStream, ofConnection] of cases) {
    using client = await rawClient(server.port);
    client.send(
      frame(FRAME.HEADERS, 1, HEADERS, 4),
      frame(FRAME.WINDOW_UPDATE, 1, uint32(more)),
    );
    assert.equal((await client.next("RST_STREAM", (f) => f.type === reset)).payload[3], ofStream);
    client.send(frame(FRAME.WINDOW_UPDATE, 0, uint32(more)));
    const goaway = await client.next("GOAWAY", ({ type }) => type === FRAME.GOAWAY);
    assert.equal(goaway.payload[7], ofConnection);
  }
});

Deno.test("Http2Session applies only the last value of each setting in a frame", async () => {
  await using server = await ourServer(() => {});
  using client = await rawClient(server.port);
  const windows = [0x7fffffff, 65_535].flatMap((bytes) => [0, 4, ...uint32(bytes)]);
  client.send(
    frame(FRAME.HEADERS, 1, HEADERS, 4),
    frame(FRAME.WINDOW_UPDATE, 1, uint32(1)),
    // With the first value, the window of the stream would be too large.
    frame(FRAME.SETTINGS, 0, windows),
  );
  await client.settle();
});

Deno.test("Http2Session sends no more than the window of the stream allows, also after a change", async () => {
  await using server = await ourServer((stream) => {
    stream.respond({ ":status": "200" });
    stream.write(new Uint8Array(100));
    stream.end();
  });
  using client = await rawClient(server.port);
  const initialWindow = (bytes: number) => frame(FRAME.SETTINGS, 0, [0, 4, ...uint32(bytes)]);
  const sent = async (): Promise<number> => {
    await client.settle();
    return client.dataBytes();
  };
  client.send(initialWindow(10), frame(FRAME.HEADERS, 1, HEADERS, 5));
  assert.equal(await sent(), 10);
  client.send(frame(FRAME.WINDOW_UPDATE, 1, uint32(5)));
  assert.equal(await sent(), 15);
  client.send(initialWindow(30));
  assert.equal(await sent(), 35);
  // The window is negative now. It must become positive before more is sent.
  client.send(initialWindow(0), frame(FRAME.WINDOW_UPDATE, 1, uint32(25)));
  assert.equal(await sent(), 35);
  client.send(frame(FRAME.WINDOW_UPDATE, 1, uint32(1_000)));
  await client.next("the end", ({ type, flags }) => type === FRAME.DATA && flags === 1);
  assert.equal(client.dataBytes(), 100);
});

Deno.test("Http2Session sends no more than the window of the connection allows", async () => {
  await using server = await ourServer((stream) => {
    stream.respond({ ":status": "200" });
    stream.write(new Uint8Array(50_000));
  });
  using client = await rawClient(server.port);
  client.send(frame(FRAME.HEADERS, 1, HEADERS, 5), frame(FRAME.HEADERS, 3, HEADERS, 5));
  await client.settle();
  assert.equal(client.dataBytes(), 65_535);
  client.send(frame(FRAME.WINDOW_UPDATE, 0, uint32(100_000)));
  await client.settle();
  assert.equal(client.dataBytes(), 100_000);
});

Deno.test("Http2Session rejects a request that arrives after close()", async () => {
  const open: Http2Stream[] = [];
  await using server = await ourServer((stream) => void open.push(stream));
  using client = await rawClient(server.port);
  client.send(frame(FRAME.HEADERS, 1, HEADERS, 5));
  await client.settle();
  for (const session of server.sessions) session.close();
  client.send(frame(FRAME.HEADERS, 3, HEADERS, 5));
  const { id, payload } = await client.next("RST_STREAM", ({ type }) => type === FRAME.RST_STREAM);
  assert.deepEqual([id, payload[3], open.length], [3, ERROR_CODE.REFUSED_STREAM, 1]);
  open[0]?.respond({ ":status": "200" }, { ended: true });
  await client.next("the response", ({ type, id }) => type === FRAME.HEADERS && id === 1);
});

/** Records two calls of a client, without the preface. */
async function recordedClient(): Promise<Uint8Array> {
  const parts: Uint8Array[] = [];
  const server = net.createServer((socket) => socket.on("data", (chunk) => parts.push(chunk)));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const client = ourClient((server.address() as AddressInfo).port);
  for (let i = 0; i < 2; i++) {
    const stream = client.request({ ...REQUEST, "x-number": String(i) });
    stream.write(LARGE.subarray(0, 100));
    stream.end();
  }
  client.ping(() => {});
  await new Promise((resolve) => setTimeout(resolve, 100));
  client.destroy();
  await new Promise<void>((resolve) => server.close(() => resolve()));
  const whole = new Uint8Array(await new Blob(parts as Uint8Array<ArrayBuffer>[]).arrayBuffer());
  return whole.subarray(PREFACE.length);
}

/** Returns pseudo-random numbers in [0, 1) for a seed. */
function seeded(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state * 1_103_515_245 + 12_345) % 2 ** 31;
    return state / 2 ** 31;
  };
}

function mutated(bytes: Uint8Array, random: () => number): Uint8Array {
  const copy = bytes.slice();
  const changes = 1 + Math.floor(random() * 4);
  for (let i = 0; i < changes; i++) {
    copy[Math.floor(random() * copy.length)] = Math.floor(random() * 256);
  }
  return random() < 0.2 ? copy.subarray(0, Math.floor(random() * copy.length)) : copy;
}
