import assert from "node:assert/strict";
import { unlessAborted } from "$lib/clock/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { EtcdClient, withMutex } from "./client.ts";

const LOOPBACK = { hostname: "127.0.0.1", port: 0, onListen() {} };

function clientOf(port: number): EtcdClient {
  return new EtcdClient({ endpoints: [`http://127.0.0.1:${port}`] });
}

Deno.test("withMutex() reports that etcd is unreachable after it granted the lease", async () => {
  await using server = Deno.serve(LOOPBACK, ({ url }) => {
    if (url.endsWith("/lease/grant")) return Response.json({ ID: "1" });
    // Drops the connection in the middle of the response.
    return new Response(new ReadableStream({ pull: (body) => body.error(new Error("stopped")) }));
  });
  using etcd = clientOf(server.addr.port);
  await assert.rejects(withMutex(etcd, { name: "m" }, () => Promise.resolve()), UnreachableError);
});

Deno.test("EtcdClient.stream() aborts the request when its consumer stops early", async () => {
  const ended = Promise.withResolvers<string>();
  let timer: ReturnType<typeof setTimeout> | undefined;
  await using server = Deno.serve(LOOPBACK, () =>
    new Response(
      new ReadableStream({
        start(body) {
          body.enqueue(new TextEncoder().encode('{"result": 1}\n'));
          timer = setTimeout(() => {
            ended.resolve("by the server");
            body.close();
          }, 5_000);
        },
        cancel() {
          clearTimeout(timer);
          ended.resolve("by the client");
        },
      }),
    ));
  using etcd = clientOf(server.addr.port);
  const messages = etcd.stream<number>("watch", {});
  assert.equal((await messages.next()).value, 1);
  await messages.return();
  assert.equal(await ended.promise, "by the client");
});

const LOST = "etcdserver: request timed out, possibly due to previous leader failure";

for (
  const { what, errors, requests, isLocked } of [
    {
      what: "repeats a request that a change of the leader lost",
      errors: [LOST, "etcdserver: leader changed"],
      requests: 3,
      isLocked: true,
    },
    {
      what: "gives up after three lost requests",
      errors: [LOST, LOST, LOST],
      requests: 3,
      isLocked: false,
    },
    {
      what: "fails at once if etcd has no leader",
      errors: ["etcdserver: no leader"],
      requests: 1,
      isLocked: false,
    },
  ]
) {
  Deno.test(`withMutex() ${what}`, async () => {
    const leases: string[] = [];
    await using server = Deno.serve(LOOPBACK, async (request) => {
      if (!request.url.endsWith("/lock/lock")) return Response.json({ ID: "1" });
      const message = errors[leases.length];
      leases.push((await request.json()).lease);
      return message ? Response.json({ code: 14, message }, { status: 503 }) : Response.json({});
    });
    using etcd = clientOf(server.addr.port);
    const locked = withMutex(etcd, { name: "m" }, () => Promise.resolve());
    if (isLocked) await locked;
    else await assert.rejects(locked, { message: `Cannot call etcd lock/lock: ${errors.at(-1)}` });
    assert.deepEqual(leases, Array(requests).fill("1"));
  });
}

Deno.test("withMutex() keeps the lock when two renewals in a row fail", async () => {
  let renewals = 0;
  const renewed = Promise.withResolvers<void>();
  await using server = Deno.serve(LOOPBACK, ({ url }) => {
    if (!url.endsWith("/lease/keepalive")) return Response.json({ ID: "1" });
    if (++renewals <= 2) return Response.json({ code: 14 }, { status: 503 });
    renewed.resolve();
    return Response.json({ result: { TTL: "3" } });
  });
  using etcd = clientOf(server.addr.port);
  await withMutex(etcd, { name: "m", ttlSeconds: 3 }, (lost) => {
    return unlessAborted(renewed.promise, lost);
  });
});
