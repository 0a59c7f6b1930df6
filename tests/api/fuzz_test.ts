import assert from "node:assert/strict";
import * as http2 from "node:http2";
import type { AddressInfo } from "node:net";
import { createCa, hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { adminOf } from "./credentials.ts";
import { faultOf, fuzz, HARMLESS_PATHS } from "./fuzz.ts";
import { badCall, CALL_KINDS } from "./fuzz_calls.ts";
import type { FuzzTarget } from "./fuzz_client.ts";
import { badConnection, CONNECTION_KINDS } from "./fuzz_connections.ts";
import { fuzzSizes } from "./fuzz_sizes.ts";
import { messageOf } from "./fuzz_bytes.ts";
import { MESSAGE_LIMIT_BYTES } from "$lib/grpc/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { Random } from "./fuzz_random.ts";
import { startNode, type TestNode } from "./node.ts";

async function targetOf({ ca, port }: Pick<TestNode, "ca" | "port">): Promise<FuzzTarget> {
  const { crt, key } = await adminOf(ca);
  return { host: "127.0.0.1", port, ca: ca.crt, crt, key: tlsKey(key) };
}

function openFiles(): number {
  return [...Deno.readDirSync("/proc/self/fd")].length;
}

Deno.test("apid handles 1,000 fuzzed calls and connections, serves valid calls and leaks no file descriptors", async () => {
  await using node = await startNode();
  const target = await targetOf(node);
  await fuzz({ target, count: 100, seed: 7, deadlineMs: 5_000 });
  const before = openFiles();
  const report = await fuzz({
    target,
    count: 1_000,
    seed: 1,
    deadlineMs: 5_000,
  });
  assert.deepEqual(report.faults, []);
  assert.equal([...report.endings.values()].reduce((sum, count) => sum + count), 1_000);
  assert.ok(report.endings.has("Connect: unknown field: grpc 3"));
  assert.ok(report.good.sent >= 40 && report.good.failed === 0);
  await until(`down to ${before} open files`, () => openFiles() <= before + 16);
});

Deno.test("apid accepts messages up to the size limit and rejects larger ones", async () => {
  await using node = await startNode();
  const endings = await fuzzSizes(await targetOf(node), MESSAGE_LIMIT_BYTES);
  assert.deepEqual(endings.map(({ name, how }) => `${name}: ${how}`), [
    "limit - 1: grpc 0",
    "limit: grpc 0",
    "limit + 1: grpc 8",
    "1 GiB declared: grpc 8",
  ]);
});

Deno.test("messageOf() returns messages of exactly the given size", () => {
  for (const size of [10, 100, 5_000, 1 << 20, 1 << 25]) assert.equal(messageOf(size).length, size);
});

Deno.test("badCall() and badConnection() generate every kind of case within 2,000 cases", () => {
  const kinds = new Set<string>();
  for (let index = 0; index < 2_000; index++) {
    const random = new Random(1, index);
    kinds.add(badCall({ random, path: "/a/b", limitBytes: 1_000 }).kind);
    kinds.add(badConnection(random).kind);
  }
  assert.equal(kinds.size, CALL_KINDS.length + CONNECTION_KINDS.length);
});

Deno.test("badCall() generates the same call for the same seed and index", () => {
  const made = (seed: number, index: number): unknown =>
    badCall({ random: new Random(seed, index), path: "/a/b", limitBytes: 1_000 });
  assert.deepEqual(made(3, 14), made(3, 14));
  assert.notDeepEqual(made(3, 14), made(4, 14));
});

Deno.test("HARMLESS_PATHS excludes the methods that reboot, reset, shut down, upgrade or configure a node", () => {
  assert.ok(HARMLESS_PATHS.includes("/machine.MachineService/Read"));
  assert.ok(!HARMLESS_PATHS.some((path) => /Reboot|Reset|Shutdown|Upgrade|Apply/.test(path)));
});

Deno.test("fuzz() reports a server that accepts everything", async () => {
  const now = new Date();
  const ca = await createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now });
  const names = sans(["127.0.0.1"]);
  const server = await issueServerLeaf({ ca, sans: names, now, lifetimeMs: hoursMs(1) });
  const permissiveServer = http2.createSecureServer({ cert: server.crt, key: tlsKey(server.key) });
  permissiveServer.on("sessionError", () => {});
  permissiveServer.on("stream", (stream) => {
    stream.on("error", () => {});
    stream.resume();
    stream.on("end", () => {
      if (stream.destroyed) return;
      stream.respond({ "content-type": "application/grpc", "grpc-status": 0 }, { endStream: true });
    });
  });
  await new Promise<void>((done) => permissiveServer.listen(0, "127.0.0.1", done));
  const { port } = permissiveServer.address() as AddressInfo;
  const target = await targetOf({ ca, port });
  const report = await fuzz({ target, count: 60, seed: 1, deadlineMs: 1_000 });
  assert.ok(report.faults.length > 10, `${report.faults.length} faults`);
  assert.match(report.faults.join("\n"), /took it and answered OK/);
  await new Promise<void>((done) => {
    // The runtime's server does not always report its end.
    const timer = setTimeout(done, 1_000);
    permissiveServer.close(() => {
      clearTimeout(timer);
      done();
    });
  });
});

const CASES: [string, Parameters<typeof faultOf>[0], boolean, RegExp | undefined][] = [
  ["an error status", { how: "grpc 3", message: "no", data: false }, true, undefined],
  [
    "OK for a call that must fail",
    { how: "grpc 0", message: "", data: false },
    true,
    /answered OK/,
  ],
  ["OK for a call that may succeed", { how: "grpc 0", message: "", data: false }, false, undefined],
  [
    "a timeout without a response",
    { how: "timeout", message: "", data: false },
    false,
    /gave no answer/,
  ],
  [
    "a failed connection",
    { how: "no connection", message: "x", data: false },
    true,
    /not be called: x/,
  ],
  ["a stream that does not end", { how: "timeout", message: "", data: true }, false, undefined],
  [
    "a stack trace in the status message",
    { how: "grpc 13", message: "Error: x\n    at f (file:///a/b.ts:1:2)", data: false },
    true,
    /answered with a stack/,
  ],
];
for (const [name, ending, mustFail, want] of CASES) {
  Deno.test(`faultOf() ${want ? "reports" : "accepts"} ${name}`, () => {
    const fault = faultOf(ending, mustFail, "/a/b");
    if (want) assert.match(fault ?? "", want);
    else assert.equal(fault, undefined);
  });
}
