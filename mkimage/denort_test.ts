import assert from "node:assert/strict";
import { cutDenort } from "./executables.ts";

Deno.test("cutDenort() removes the appended data, whose length is in the last 8 bytes", () => {
  const file = new Uint8Array(10 + 20);
  file.fill(7, 0, 10);
  new DataView(file.buffer).setBigUint64(22, 20n, true);
  assert.deepEqual(cutDenort(file), new Uint8Array(10).fill(7));
});

Deno.test("cutDenort() throws for an invalid length", () => {
  for (const length of [0n, 30n, 1n << 60n]) {
    const file = new Uint8Array(30);
    new DataView(file.buffer).setBigUint64(22, length, true);
    assert.throws(() => cutDenort(file), /invalid length of/);
  }
  assert.throws(() => cutDenort(new Uint8Array(3)), RangeError);
});
