// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import { DhcpClient, listen } from "./dhcp_client.ts";
import type { DhcpResponse } from "./dhcp_state.ts";
import { ETH0 } from "./testing.ts";

Deno.test("listen() ignores packets that are larger than any DHCP message", async () => {
  const packets = [new Uint8Array(65_000), new Uint8Array(1_500)];
  const received: DhcpResponse[] = [];
  const { promise, resolve } = Promise.withResolvers<void>();
  const channel = {
    send() {},
    async receive(signal: AbortSignal): Promise<Uint8Array> {
      const next = packets.shift();
      if (next) return next;
      resolve();
      await aborted(signal);
      throw signal.reason;
    },
    [Symbol.dispose]() {},
  };
  const stop = listen(
    channel,
    { nowMs: () => 0, log() {}, onResponse: (response) => received.push(response) },
    ({ length }) => ({ type: "refusal", xid: length }),
  );
  await promise;
  stop();
  assert.deepEqual(received, [{ type: "refusal", xid: 1_500 }]);
});

Deno.test("DhcpClient logs once what to check if no server responds", async () => {
  const { setTimeout: original } = globalThis;
  globalThis.setTimeout =
    ((run: () => void, ms = 0) => original(run, ms / 1_000)) as typeof original;
  const startMs = performance.now();
  const lines: string[] = [];
  const asked = Promise.withResolvers<void>();
  let requests = 0;
  const client = new DhcpClient(ETH0, {
    exchange: () => ({
      protocol: "DHCPv4",
      send: () => ++requests > 8 && asked.resolve(),
      check: () => assert.fail(),
      close() {},
    }),
    nowMs: () => (performance.now() - startMs) * 1_000,
    log: (line) => void lines.push(line),
    onLease() {},
    onUnanswered() {},
  });
  try {
    client.start();
    await asked.promise;
  } finally {
    client.close();
    globalThis.setTimeout = original;
  }
  assert.equal(lines.length, 1);
  assert.match(
    lines[0] ?? "",
    /^eth0: no response from a DHCPv4 server.* VLAN, .*machine\.network\.interfaces/,
  );
});
