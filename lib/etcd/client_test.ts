import assert from "node:assert/strict";
import { UnreachableError } from "$lib/secure_http/mod.ts";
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
