import assert from "node:assert/strict";
import { PacketReader, SwitchTable } from "./switch.ts";

const BROADCAST = [255, 255, 255, 255, 255, 255];
const mac = (last: number): number[] => [2, 0, 0, 0, 0, last];
const packet = (to: number[], from: number[]): Uint8Array =>
  Uint8Array.from([...to, ...from, 8, 0]);

function table(): SwitchTable<string> {
  const ports = new SwitchTable<string>();
  for (const name of ["up", "a", "b", "c"]) ports.plug(name, name === "up");
  return ports;
}

Deno.test("SwitchTable.route() sends broadcasts to all ports, and unicast packets to a known port", () => {
  const ports = table();
  assert.deepEqual(ports.route("a", packet(BROADCAST, mac(1))), ["up", "b", "c"]);
  assert.deepEqual(ports.route("b", packet(mac(1), mac(2))), ["a"]);
  assert.deepEqual(ports.route("up", packet(mac(2), mac(9))), ["b"]);
  assert.deepEqual(ports.route("a", packet(mac(9), mac(1))), ["up"]);
});

Deno.test("SwitchTable.route() never sends packets for unknown machines to the uplink", () => {
  const ports = table();
  assert.deepEqual(ports.route("a", packet(mac(2), mac(1))), ["b", "c"]);
  assert.deepEqual(ports.route("up", packet(mac(2), mac(9))), ["a", "b", "c"]);
});

Deno.test("SwitchTable.route() follows an address that moves, and removes those of an unplugged port", () => {
  const ports = table();
  ports.route("a", packet(BROADCAST, mac(7)));
  ports.route("b", packet(BROADCAST, mac(7)));
  assert.deepEqual(ports.route("c", packet(mac(7), mac(3))), ["b"]);
  ports.unplug("b");
  assert.deepEqual(ports.route("c", packet(mac(7), mac(3))), ["a"]);
  assert.deepEqual(ports.route("a", packet(mac(1), mac(1))), []);
});

Deno.test("PacketReader.take() returns packets with their length, however the stream is split", () => {
  const stream = Uint8Array.from([0, 0, 0, 2, 10, 11, 0, 0, 0, 0, 0, 0, 0, 3, 1, 2, 3]);
  const whole = new PacketReader().take(stream).map((bytes) => [...bytes]);
  assert.deepEqual(whole, [[0, 0, 0, 2, 10, 11], [0, 0, 0, 0], [0, 0, 0, 3, 1, 2, 3]]);
  for (let cut = 0; cut <= stream.length; cut++) {
    const reader = new PacketReader();
    const parts = [stream.subarray(0, cut), stream.subarray(cut)].flatMap((part) =>
      reader.take(part).map((bytes) => [...bytes])
    );
    assert.deepEqual(parts, whole);
  }
});

Deno.test("PacketReader.take() rejects an invalid packet length", () => {
  assert.throws(() => new PacketReader().take(Uint8Array.from([9, 0, 0, 0])), RangeError);
});
