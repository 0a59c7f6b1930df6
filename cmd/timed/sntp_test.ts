import assert from "node:assert/strict";
import { problemIn } from "$lib/problems/mod.ts";
import { addressesOf, type Measurement, querySntp, RefusedError, Sources } from "./sntp.ts";
import { Responder } from "./testing.ts";

const nowNs = (): bigint =>
  BigInt(Math.round((performance.timeOrigin + performance.now()) * 1e3)) * 1_000n;

function ask(port: number, server = "127.0.0.1", deadlineMs = 60_000) {
  return querySntp(server, { deadlineMs, nowNs, port });
}

for (const aheadMs of [0, 3_600_000, -3_600_000, 250]) {
  Deno.test(`querySntp() measures a server that is ${aheadMs} ms ahead`, async () => {
    await using responder = await Responder.start({ aheadMs });
    const { offsetNs, roundTripNs, stratum, address } = await ask(responder.port);
    // A delay of one of the two packets changes the result by half of the round trip.
    const maximumMs = 100 + Number(roundTripNs) / 2e6;
    assert.ok(Math.abs(Number(offsetNs) / 1e6 - aheadMs) < maximumMs, `${offsetNs} ns`);
    assert.ok(roundTripNs >= 0n && roundTripNs < 60_000_000_000n);
    assert.deepEqual([stratum, address], [2, "127.0.0.1"]);
  });
}

Deno.test("querySntp() resolves a name", async () => {
  await using responder = await Responder.start();
  assert.equal((await ask(responder.port, "localhost")).server, "localhost");
});

Deno.test("querySntp() fails at its deadline when nothing responds", async () => {
  await using responder = await Responder.start({ alter: () => undefined });
  const begun = performance.now();
  await assert.rejects(ask(responder.port, "127.0.0.1", 300), {
    message: 'Cannot query NTP server "127.0.0.1": the request timed out',
  });
  assert.ok(performance.now() - begun < 30_000);
});

Deno.test("querySntp() fails with the reason of an aborted signal", async () => {
  await using responder = await Responder.start({ alter: () => undefined });
  const signal = AbortSignal.abort(new Error("stopped"));
  const options = { deadlineMs: 300, nowNs, port: responder.port, signal };
  await assert.rejects(querySntp("127.0.0.1", options), {
    message: 'Cannot query NTP server "127.0.0.1": stopped',
  });
});

Deno.test("querySntp() fails for a name without an address", async () => {
  // A label of 64 characters is invalid, so no DNS query is sent.
  await assert.rejects(ask(123, `${"x".repeat(64)}.invalid`), /Cannot query NTP server "xxx/);
});

Deno.test("querySntp() reports a refusal as RefusedError", async () => {
  const spoil = (answer: Uint8Array) => {
    answer[1] = 0;
    answer.set(new TextEncoder().encode("RATE"), 12);
    return answer;
  };
  await using responder = await Responder.start({ alter: spoil });
  await assert.rejects(
    ask(responder.port),
    (error) => error instanceof RefusedError && error.code === "RATE",
  );
});

Deno.test("querySntp() ignores a response to another request", async () => {
  const spoil = (answer: Uint8Array) => {
    answer[24] = (answer[24] ?? 0) ^ 1;
    return answer;
  };
  await using responder = await Responder.start({ alter: spoil });
  await assert.rejects(ask(responder.port, "127.0.0.1", 300), /the request timed out/);
});

Deno.test("querySntp() rejects a server that is not synchronized", async () => {
  const spoil = (answer: Uint8Array) => {
    answer[0] = 0xe4;
    return answer;
  };
  await using responder = await Responder.start({ alter: spoil });
  await assert.rejects(ask(responder.port), /server is not synchronized/);
});

Deno.test("Sources finds servers of the default pool that a machine without IPv4 can reach", async () => {
  const resolved: string[] = [];
  const sources = new Sources(["pool.ntp.org"], {
    monotonicNs: () => 0n,
    resolve(name) {
      resolved.push(name);
      return Promise.resolve([name.startsWith("2.") ? "2001:db8::1" : "192.0.2.1"]);
    },
    query: (server, address) =>
      address.includes(":")
        ? Promise.resolve({ server, address } as Measurement)
        : Promise.reject(new Error("ENETUNREACH")),
  });
  const { signal } = new AbortController();
  assert.equal((await sources.query(signal)).measurements.length, 0);
  for (const _ of [1, 2]) {
    const { measurements } = await sources.query(signal);
    assert.deepEqual(measurements.map(({ server }) => server), ["pool.ntp.org"]);
  }
  assert.deepEqual(resolved, ["pool.ntp.org", "2.pool.ntp.org"]);
});

Deno.test("addressesOf() blames the name if it is unknown, or if no name server answers in time", async () => {
  const late = AbortSignal.abort(new DOMException("", "TimeoutError"));
  // Neither name causes a query on the network.
  for (
    const [name, options, reason] of [
      ["ntp..invalid", {}, /getaddrinfo/],
      ["localhost", { signal: late }, /no DNS server is responding$/],
    ] as const
  ) {
    const error = await addressesOf(name, { deadlineMs: 60_000, ...options }).catch((e) => e);
    assert.equal(problemIn(error)?.code, "time.unknownServer", name);
    assert.match(error.message, reason);
  }
});
