// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import * as http2 from "node:http2";
import { createConnection } from "node:net";
import { type Client, createClient } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import {
  Health,
  HealthCheck_ServingStatus,
  ReadyCheck_ReadyStatus,
} from "$proto/health/health_pb.ts";
import { healthApi, HealthState, readSettings, serveConnect } from "./mod.ts";

async function withServer(
  state: HealthState,
  run: (socket: string) => Promise<void>,
): Promise<void> {
  const dir = await Deno.makeTempDir();
  const socket = `${dir}/health.sock`;
  const server = await serveConnect(socket, (router) => router.service(Health, healthApi(state)));
  try {
    await run(socket);
  } finally {
    await server.close();
    await Deno.remove(dir, { recursive: true });
  }
}

/** Creates a client with one session, which is closed at the end of its scope. */
function connect(socket: string): Disposable & { health: Client<typeof Health> } {
  const sessionManager = new Http2SessionManager("http://health", {}, {
    createConnection: () => createConnection(socket),
  });
  const transport = createGrpcTransport({
    baseUrl: "http://health",
    sessionManager,
    defaultTimeoutMs: 60_000,
  });
  return {
    health: createClient(Health, transport),
    [Symbol.dispose]: () => sessionManager.abort(),
  };
}

Deno.test("healthApi() returns the current state at the time of the call", async () => {
  const state = new HealthState();
  await withServer(state, async (socket) => {
    using connection = connect(socket);
    const { health } = connection;
    assert.equal((await health.ready({})).messages[0]?.status, ReadyCheck_ReadyStatus.NOT_READY);
    state.ready = true;
    assert.equal((await health.ready({})).messages[0]?.status, ReadyCheck_ReadyStatus.READY);
    state.serving = false;
    const { status } = (await health.check({})).messages[0] ?? {};
    assert.equal(status, HealthCheck_ServingStatus.NOT_SERVING);
  });
});

Deno.test("healthApi() sends the state immediately and then at every interval", async () => {
  const state = new HealthState();
  await withServer(state, async (socket) => {
    const seen: (number | undefined)[] = [];
    using connection = connect(socket);
    for await (const { messages } of connection.health.watch({ intervalSeconds: 1n })) {
      seen.push(messages[0]?.status);
      state.serving = false;
      if (seen.length === 2) break;
    }
    assert.deepEqual(seen, [
      HealthCheck_ServingStatus.SERVING,
      HealthCheck_ServingStatus.NOT_SERVING,
    ]);
  });
});

Deno.test("serveConnect() returns gRPC status 12 for an unknown method", async () => {
  await withServer(new HealthState(), async (socket) => {
    const session = http2.connect("http://health", {
      createConnection: () => createConnection(socket),
    });
    const stream = session.request({
      ":method": "POST",
      ":path": "/no.Such/Method",
      "content-type": "application/grpc",
    });
    const headers = await new Promise<http2.IncomingHttpHeaders>((resolve, reject) => {
      stream.on("response", resolve);
      stream.on("error", reject);
    });
    assert.equal(headers[":status"], 200);
    assert.equal(headers["grpc-status"], "12");
    stream.close();
    await new Promise<void>((resolve) => session.close(() => resolve()));
  });
});

Deno.test("serveConnect() ends open calls when it closes, and removes the socket", async () => {
  const dir = await Deno.makeTempDir();
  const socket = `${dir}/health.sock`;
  const routes = healthApi(new HealthState());
  const server = await serveConnect(socket, (router) => router.service(Health, routes));
  using connection = connect(socket);
  const watch = connection.health.watch({ intervalSeconds: 1n })[Symbol.asyncIterator]();
  await watch.next();
  await server.close();
  await assert.rejects(async () => {
    while (!(await watch.next()).done) { /* Read until the stream fails. */ }
  });
  await assert.rejects(Deno.stat(socket), Deno.errors.NotFound);
  await Deno.remove(dir, { recursive: true });
});

Deno.test("readSettings() skips invalid lines and does not log their content", async () => {
  const servers = ["x".repeat(100_000)];
  const text = `{"a":1}\n{"a":"secret"\n\n"secret"\n[]\n${JSON.stringify({ servers })}\n{"a":3`;
  const bytes = new TextEncoder().encode(text);
  const stdin = ReadableStream.from([bytes.subarray(0, 10), bytes.subarray(10)]);
  const log: string[] = [];
  const settings = await Array.fromAsync(readSettings(stdin, (line) => log.push(line)));
  assert.deepEqual(settings, [{ a: 1 }, { servers }]);
  assert.equal(log.length, 4);
  assert.doesNotMatch(log.join(), /secret/);
});
