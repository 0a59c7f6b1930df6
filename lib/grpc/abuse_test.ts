// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import * as net from "node:net";
import { concatBytes } from "$lib/codec/bytes.ts";
import { tempDir } from "$lib/files/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { frameOf } from "./frames.ts";
import { serveUnix } from "./serve_unix.ts";
import { RawClient, until } from "./testing.ts";

const PREFACE = new TextEncoder().encode("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
const DATA = 0;
const HEADERS = 1;
const PRIORITY = 2;
const RST_STREAM = 3;
const SETTINGS = 4;
const PING = 6;
const GOAWAY = 7;
const WINDOW_UPDATE = 8;
const CONTINUATION = 9;
const END_STREAM = 1;
const END_HEADERS = 4;

function frame(type: number, flags: number, stream: number, payload: Uint8Array): Uint8Array {
  const header = new Uint8Array(9);
  const view = new DataView(header.buffer);
  view.setUint32(0, payload.length << 8 | type);
  header[4] = flags;
  view.setUint32(5, stream);
  return concatBytes([header, payload]);
}

function literal(name: string, value: string): Uint8Array {
  const text = new TextEncoder();
  const n = text.encode(name);
  const v = text.encode(value);
  return concatBytes([Uint8Array.of(0, n.length), n, Uint8Array.of(v.length), v]);
}

/** HPACK: POST and http from the static table, and all other fields as literals. */
const REQUEST = concatBytes([
  Uint8Array.of(0x83, 0x86),
  literal(":authority", "localhost"),
  literal(":path", "/machine.MachineService/Version"),
  literal("content-type", "application/grpc"),
]);

const EMPTY = new Uint8Array(0);
const ZERO = new Uint8Array(4);
const HEADER_LIST = frame(HEADERS, END_HEADERS, 1, REQUEST);
const ENDED_CALL = frame(HEADERS, END_HEADERS | END_STREAM, 1, REQUEST);

/** The data that a client sends in each step, and whether its connection must end. */
const CASES: [string, boolean, (step: number) => Uint8Array][] = [
  ["headers that never end", true, (step) => {
    if (step === 0) return frame(HEADERS, 0, 1, REQUEST);
    return frame(CONTINUATION, 0, 1, literal(`x${step}`, "y".repeat(100)));
  }],
  ["streams opened and reset at once", true, (step) => {
    const reset = frame(RST_STREAM, 0, step * 2 + 1, Uint8Array.of(0, 0, 0, 8));
    return concatBytes([frame(HEADERS, END_HEADERS, step * 2 + 1, REQUEST), reset]);
  }],
  ["random bytes", true, () => crypto.getRandomValues(new Uint8Array(500))],
  ["one byte of headers at a time", true, (step) => HEADER_LIST.subarray(step % 20, step % 20 + 1)],
  // Control case: a client that sends valid requests keeps its connection.
  ["valid empty requests", false, (step) => {
    return frame(HEADERS, END_HEADERS | END_STREAM, step * 2 + 1, REQUEST);
  }],
  ["streams that the server must reset", true, (step) => {
    const id = step * 2 + 1;
    return concatBytes([
      frame(HEADERS, END_HEADERS, id, REQUEST),
      frame(WINDOW_UPDATE, 0, id, ZERO),
    ]);
  }],
  ["PRIORITY frames", true, many(frame(PRIORITY, 0, 1, new Uint8Array(5)))],
  ["RST_STREAM frames of a stream that has ended", true, (step) => {
    return step === 0 ? ENDED_CALL : many(frame(RST_STREAM, 0, 1, ZERO))();
  }],
  ["SETTINGS frames", true, many(frame(SETTINGS, 0, 0, Uint8Array.of(0, 4, 0, 0, 255, 255)))],
  ["acknowledged SETTINGS frames", true, many(frame(SETTINGS, 1, 0, EMPTY))],
  ["PING frames", true, many(frame(PING, 0, 0, new Uint8Array(8)))],
  ["GOAWAY frames during a call", true, (step) => {
    return step === 0 ? HEADER_LIST : many(frame(GOAWAY, 0, 0, new Uint8Array(8)))();
  }],
  ["WINDOW_UPDATE frames", true, many(frame(WINDOW_UPDATE, 0, 0, Uint8Array.of(0, 0, 0, 1)))],
  ["WINDOW_UPDATE frames of an open call", true, (step) => {
    return step === 0 ? HEADER_LIST : many(frame(WINDOW_UPDATE, 0, 1, Uint8Array.of(0, 0, 0, 1)))();
  }],
  ["SETTINGS frames that change the window of an open call", true, (step) => {
    return step === 0 ? HEADER_LIST : many(concatBytes([
      frame(SETTINGS, 0, 0, Uint8Array.of(0, 4, 0, 0, 255, 255)),
      frame(SETTINGS, 0, 0, Uint8Array.of(0, 4, 0, 0, 255, 254)),
    ]))();
  }],
  ["frames of an unknown type", true, many(frame(99, 0, 0, new Uint8Array(100)))],
  ["DATA frames without data", true, (step) => {
    return step === 0 ? HEADER_LIST : many(frame(DATA, 0, 1, EMPTY))();
  }],
];

function many(one: Uint8Array): () => Uint8Array {
  const frames = concatBytes(Array<Uint8Array>(200).fill(one));
  return () => frames;
}

for (const [what, mustEnd, next] of CASES) {
  Deno.test(`serveUnix() serves other clients while one sends ${what}`, async () => {
    await using folder = await tempDir();
    const path = `${folder.path}/machine.sock`;
    const slow = what.startsWith("one byte");
    const server = await serveUnix(
      path,
      (router) => router.service(MachineService, { version: () => ({}) }),
      // serveUnix() does not limit resets by default, so use the limit for external clients.
      { limits: { maxResets: 1_000, ...(slow ? { firstCallMs: 3_000 } : {}) } },
    );
    const socket = net.connect(path);
    socket.on("error", () => {});
    socket.resume();
    socket.write(concatBytes([PREFACE, frame(SETTINGS, 0, 0, EMPTY)]));
    const began = performance.now();
    for (
      let step = 0;
      !socket.destroyed && performance.now() - began < (mustEnd ? 60_000 : 1_500);
      step++
    ) {
      if (slow && step >= 20) break;
      socket.write(next(step));
      if (slow || step % 100 === 0) {
        await new Promise((resolve) => setTimeout(resolve, slow ? 30 : 0));
      }
    }
    const raw = await RawClient.connect(path);
    const { status } = await raw.call("/machine.MachineService/Version", frameOf(EMPTY));
    assert.equal(status?.code, 0);
    if (!mustEnd) assert.equal(socket.destroyed, false);
    else await until("cut off", () => socket.destroyed);
    socket.destroy();
    await raw[Symbol.asyncDispose]();
    await server.close();
  });
}
