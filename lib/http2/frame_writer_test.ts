import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { FrameWriter } from "./frame_writer.ts";
import { FLAG, FRAME } from "./wire.ts";

const PAYLOAD = Uint8Array.of(1, 2, 3, 4, 5, 6, 7, 8);
const PING_ACK = [0, 0, 8, FRAME.PING, FLAG.ACK, 0, 0, 0, 0, ...PAYLOAD];

/** Returns a writer that passes each write of its socket to `onWrite`. */
function writerTo(onWrite: (bytes: number[]) => void): FrameWriter {
  const write = (bytes: Uint8Array): boolean => {
    onWrite([...bytes]);
    return true;
  };
  return new FrameWriter({ write, destroyed: false, writableEnded: false });
}

Deno.test("FrameWriter acknowledges a ping in the same write as the next frame", async () => {
  const writes: number[][] = [];
  const writer = writerTo((bytes) => writes.push(bytes));
  writer.acknowledgePing(PAYLOAD);
  await Promise.resolve();
  writer.reset(1, 8);
  await setImmediate();
  assert.deepEqual(writes, [[...PING_ACK, 0, 0, 4, FRAME.RST_STREAM, 0, 0, 0, 0, 1, 0, 0, 0, 8]]);
});

Deno.test("FrameWriter acknowledges each ping even if no other frame follows", async () => {
  let written = Promise.withResolvers<number[]>();
  const writer = writerTo((bytes) => written.resolve(bytes));
  for (let ping = 0; ping < 2; ping++) {
    written = Promise.withResolvers();
    writer.acknowledgePing(PAYLOAD);
    assert.deepEqual(await written.promise, PING_ACK);
  }
});

Deno.test("FrameWriter buffers at most 64 KiB of acknowledgements", () => {
  const writer = writerTo(() => {});
  for (let ping = 0; ping < 10_000; ping++) writer.acknowledgePing(PAYLOAD);
  assert.ok(writer.waiting <= 64 * 1024, `${writer.waiting} bytes`);
});
