import assert from "node:assert/strict";
import { createClient, type ServiceImpl } from "@connectrpc/connect";
import { originHeaders } from "$lib/access/mod.ts";
import { aborted } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { serveUnix, unixTransport } from "$lib/grpc/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { limitedRoutes } from "./limits.ts";

/** Serves limited handlers on a unix socket. */
async function serveLimited(handlers: Partial<ServiceImpl<typeof MachineService>>) {
  const dir = await tempDir();
  const path = `${dir.path}/machine.sock`;
  const routes = limitedRoutes((router) => router.service(MachineService, handlers));
  const server = await serveUnix(path, routes);
  const transport = unixTransport(path);
  return {
    client: createClient(MachineService, transport),
    async [Symbol.asyncDispose]() {
      transport.close();
      await server.close();
      await dir[Symbol.asyncDispose]();
    },
  };
}

Deno.test("limitedRoutes() queues the calls of a client above its limit, without delaying other clients", async () => {
  const started: string[] = [];
  await using served = await serveLimited({
    async *list({ root }, { signal }) {
      started.push(root);
      yield { name: root };
      await aborted(signal);
    },
  });
  const list = (fingerprint: string, root: string) => {
    const end = new AbortController();
    const headers = originHeaders({ roles: ["os:reader"], address: "10.0.0.9", fingerprint });
    const stream = served.client.list({ root }, { headers, signal: end.signal });
    const first = stream[Symbol.asyncIterator]().next();
    first.catch(() => {});
    return { first, end: () => end.abort() };
  };
  const calls = Array.from({ length: 8 }, () => list("A", "early"));
  await Promise.all(calls.map(({ first }) => first));
  const abandoned = list("A", "abandoned");
  const late = list("A", "late");
  await list("B", "other").first;
  assert.deepEqual(started, [...Array<string>(8).fill("early"), "other"]);
  abandoned.end();
  calls[0]?.end();
  assert.equal((await late.first).value?.name, "late");
  assert.ok(!started.includes("abandoned"));
});

Deno.test("limitedRoutes() drops queued ApplyConfiguration calls that the client has cancelled", async () => {
  const read: number[] = [];
  const first = Promise.withResolvers<void>();
  await using served = await serveLimited({
    async applyConfiguration({ data }) {
      read.push(data.length);
      await first.promise;
      return {};
    },
  });
  const apply = (address: string, length: number, signal?: AbortSignal) => {
    const headers = originHeaders({ roles: [], address, fingerprint: "" });
    const options = signal ? { headers, signal } : { headers };
    return served.client.applyConfiguration({ data: new Uint8Array(length) }, options);
  };
  const running = apply("10.0.0.9", 1);
  const end = new AbortController();
  const abandoned = Array.from({ length: 20 }, () => apply("10.0.0.9", 2, end.signal));
  const other = apply("10.0.0.8", 3);
  await until("read", () => read.length === 2);
  end.abort();
  await Promise.allSettled(abandoned);
  // The server receives this call after the cancellations.
  const barrier = apply("10.0.0.7", 4);
  await until("read", () => read.length === 3);
  const last = apply("10.0.0.9", 5);
  first.resolve();
  await Promise.all([running, other, barrier, last]);
  assert.deepEqual(read, [1, 3, 4, 5]);
});
