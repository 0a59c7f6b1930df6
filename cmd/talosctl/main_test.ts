import assert from "node:assert/strict";
import { proxyExceptions, writeAll } from "./main.ts";

Deno.test("proxyExceptions() adds localhost and the loopback addresses to NO_PROXY", () => {
  const local = "localhost,127.0.0.0/8,::1";
  assert.equal(proxyExceptions({}), local);
  assert.equal(proxyExceptions({ NO_PROXY: "" }), local);
  assert.equal(proxyExceptions({ NO_PROXY: "a,b", no_proxy: "c" }), `a,b,${local}`);
  assert.equal(proxyExceptions({ no_proxy: "c" }), `c,${local}`);
  assert.equal(proxyExceptions({ NO_PROXY: "", no_proxy: "c" }), `c,${local}`);
});

Deno.test("writeAll() retries after WouldBlock and after partial writes", () => {
  const written: number[] = [];
  let calls = 0;
  const writeSync = (bytes: Uint8Array): number => {
    if (++calls % 2 === 0) throw new Deno.errors.WouldBlock();
    written.push(...bytes.subarray(0, 2));
    return Math.min(2, bytes.length);
  };
  writeAll({ writeSync }, "hello");
  assert.equal(new TextDecoder().decode(new Uint8Array(written)), "hello");
});
