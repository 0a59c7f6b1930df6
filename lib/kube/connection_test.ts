import assert from "node:assert/strict";
import * as https from "node:https";
import type { AddressInfo } from "node:net";
import { hoursMs, sans, selfSignedServer, tlsKey } from "$lib/pki/mod.ts";
import { KubeClient, KubeConnection, TYPES } from "./mod.ts";

Deno.test("KubeConnection keeps its connection until the target changes", async () => {
  const { crt, key } = await selfSignedServer({
    subject: { commonName: "kube-apiserver" },
    sans: sans(["127.0.0.1"]),
    now: new Date(),
    lifetimeMs: hoursMs(1),
  });
  let connections = 0;
  let status = 200;
  const server = https.createServer({ cert: crt, key: tlsKey(key) }, (_request, response) => {
    const checks = `${"[+]ping ok\n".repeat(200)}[-]etcd failed: reason withheld\n[-]log failed\n`;
    response.writeHead(status).end(checks);
  });
  server.on("connection", () => connections++);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const target = { url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`, ca: crt };
  {
    using connection = new KubeConnection((target) => new KubeClient(target));
    const ready = (changes = {}) => connection.to({ ...target, ...changes }).ready();
    await ready();
    status = 500;
    await assert.rejects(ready(), /^KubeError: .*HTTP 500 \(failed checks: etcd, log\)$/);
    status = 200;
    await ready();
    assert.equal(connections, 1);
    await ready({ url: `${target.url}/` });
    assert.equal(connections, 2);
  }
  server.closeAllConnections();
  await new Promise((resolve) => server.close(resolve));
});

Deno.test("KubeClient.table() returns the columns by their names, without the objects", async () => {
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    ({ url, headers }) => {
      const { pathname, search } = new URL(url);
      return Response.json({
        columnDefinitions: [{ name: "Name" }, { name: "Path" }, { name: "Accept" }],
        rows: [{ cells: ["a", pathname + search, headers.get("accept")], object: null }],
        metadata: { resourceVersion: "5", continue: "more" },
      });
    },
  );
  using kube = new KubeClient({ url: `http://127.0.0.1:${server.addr.port}` });
  assert.deepEqual(await kube.table(TYPES.nodes, { limit: "1" }), {
    items: [{
      Name: "a",
      Path: "/api/v1/nodes?includeObject=None&limit=1",
      Accept: "application/json;as=Table;v=v1;g=meta.k8s.io",
    }],
    metadata: { resourceVersion: "5", continue: "more" },
  });
});

Deno.test("KubeClient.watch() ends the request when the caller stops", async () => {
  const ended = Promise.withResolvers<void>();
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    () =>
      new Response(
        new ReadableStream({
          start: (stream) => stream.enqueue(new TextEncoder().encode('{"type":"ADDED"}\n')),
          cancel: () => ended.resolve(),
        }),
      ),
  );
  using kube = new KubeClient({ url: `http://127.0.0.1:${server.addr.port}` });
  const { signal } = new AbortController();
  for await (const { type } of kube.watch(TYPES.nodes, { signal })) {
    assert.equal(type, "ADDED");
    break;
  }
  await ended.promise;
});
