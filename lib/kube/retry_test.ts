import assert from "node:assert/strict";
import { KubeClient, pages, TYPES } from "./mod.ts";

/** Serves these responses in turn, and records the query of each request. */
function apiServer(...responses: Response[]) {
  const queries: string[] = [];
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, ({ url }) => {
    queries.push(new URL(url).search);
    return responses.shift()!;
  });
  const kube = new KubeClient({ url: `http://127.0.0.1:${server.addr.port}` });
  const dispose = () => {
    kube[Symbol.dispose]();
    return server.shutdown();
  };
  return { kube, queries, [Symbol.asyncDispose]: dispose };
}

function tooManyRequests(headers: HeadersInit = {}): Response {
  return Response.json({ reason: "TooManyRequests", message: "busy" }, { status: 429, headers });
}

Deno.test("KubeClient repeats a request when the API server sends Retry-After", async () => {
  await using api = apiServer(
    tooManyRequests({ "retry-after": "0" }),
    Response.json({ gitVersion: "v1.37.3" }),
  );
  assert.equal(await api.kube.version(), "v1.37.3");
});

Deno.test("KubeClient returns a 429 at once if it can't or mustn't wait", async () => {
  await using api = apiServer(
    tooManyRequests(),
    tooManyRequests({ "retry-after": "10" }),
    tooManyRequests({ "retry-after": "0" }),
  );
  for (const call of [{}, { timeoutMs: 5_000 }, { attempts: 1 }]) {
    await assert.rejects(api.kube.version(call), { status: 429, detail: "busy" });
  }
  assert.equal(api.queries.length, 3);
});

Deno.test("pages() continues a list whose token has expired, and keeps its version", async () => {
  await using api = apiServer(
    Response.json({ items: [{ n: 1 }], metadata: { resourceVersion: "5", continue: "old" } }),
    Response.json({ reason: "Expired", metadata: { continue: "fresh" } }, { status: 410 }),
    Response.json({ items: [{ n: 2 }], metadata: { resourceVersion: "9" } }),
  );
  const read = await Array.fromAsync(pages((page) => api.kube.list(TYPES.nodes, page)));
  assert.deepEqual(read.flatMap(({ items }) => items), [{ n: 1 }, { n: 2 }]);
  assert.equal(read.at(-1)?.metadata.resourceVersion, "5");
  assert.match(api.queries.at(-1) ?? "", /continue=fresh/);
});
