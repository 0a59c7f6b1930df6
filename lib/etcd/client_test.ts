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
