import assert from "node:assert/strict";
import { freePort } from "$lib/ports/mod.ts";
import { connectToEach } from "./connect.ts";

const { signal } = new AbortController();

Deno.test("connectToEach() says which ports answer, and sends them no data", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const targets = [listener.addr.port, freePort()].map((port) => ({ address: "127.0.0.1", port }));
  assert.deepEqual(await connectToEach(targets, signal), [
    { connected: true, source: "127.0.0.1" },
    { connected: false, source: "" },
  ]);
  using connection = await listener.accept();
  assert.equal(await connection.read(new Uint8Array(1)), null);
});

Deno.test("connectToEach() refuses names, and more than 20 targets", async () => {
  await assert.rejects(connectToEach([{ address: "localhost", port: 1 }], signal), /IP address/);
  const many = Array.from({ length: 21 }, () => ({ address: "127.0.0.1", port: 1 }));
  await assert.rejects(connectToEach(many, signal), /the maximum is 20/);
});
