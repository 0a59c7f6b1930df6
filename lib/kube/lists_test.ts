import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { eachObject, KubeClient, type KubeObject, readList, TYPES } from "./mod.ts";

Deno.test("readList() finds the objects wherever the chunks end", async () => {
  const items = [{ text: '}]"\\', list: [{ a: "{" }] }, {}, { text: "\\\\ü" }];
  const metadata = { resourceVersion: "7", continue: "[{", more: { in: [{}] } };
  const bytes = Buffer.from(JSON.stringify({ kind: "List", metadata, items }));
  assert.deepEqual(await readList([bytes]), { items, metadata });
  for (let size = 1; size <= bytes.length; size++) {
    const starts = Array.from({ length: Math.ceil(bytes.length / size) }, (_, at) => at * size);
    const chunks = starts.map((start) => bytes.subarray(start, start + size));
    assert.deepEqual(await readList(chunks), { items, metadata });
  }
});

Deno.test("readList() refuses a list that ends early", async () => {
  await assert.rejects(readList([Buffer.from('{"items":[{"a":1},{"a"')]), SyntaxError);
});

/** Serves objects in pages. As in Kubernetes, the token of a page contains a name. */
function serve(items: readonly { readonly metadata: { readonly name: string } }[]) {
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, (request) => {
    const { searchParams } = new URL(request.url);
    const start = parseInt(searchParams.get("continue") ?? "0");
    const end = start + Number(searchParams.get("limit") ?? items.length);
    const next = end < items.length ? `${end} ${items[end - 1]?.metadata.name}` : "";
    return Response.json({ metadata: { continue: next }, items: items.slice(start, end) });
  });
  const kube = new KubeClient({ url: `http://127.0.0.1:${server.addr.port}` });
  return {
    kube,
    async [Symbol.asyncDispose]() {
      kube[Symbol.dispose]();
      await server.shutdown();
    },
  };
}

const SMALL = { metadata: { name: "small" } };

for (
  const [what, hostile] of [
    ["a value of 1,000,001 brackets", [{ ...SMALL, value: "[".repeat(1_000_001) }]],
    ["a page of 40 MB", Array(5).fill({ ...SMALL, value: "a".repeat(8e6) })],
    ["300 names of 140 kB", Array(300).fill({ metadata: { name: "a".repeat(140_000) } })],
  ] as const
) {
  Deno.test(`eachObject() yields the objects after ${what}`, async () => {
    await using server = serve([...hostile, { metadata: { name: "last" } }]);
    const objects = await Array.fromAsync(eachObject<KubeObject>(server.kube, TYPES.events));
    assert.equal(objects.length, hostile.length + 1);
    assert.equal(objects.at(-1)?.metadata.name, "last");
  });
}

Deno.test("KubeClient.list() cuts a value unless it is asked for whole objects", async () => {
  const long = { ...SMALL, value: "a".repeat(10_000) };
  await using server = serve([long]);
  const lengthOf = async (isWhole: boolean) =>
    (await server.kube.list<{ value: string }>(TYPES.pods, {}, { isWhole })).items[0]?.value.length;
  assert.deepEqual([await lengthOf(false), await lengthOf(true)], [4_096, 10_000]);
});

Deno.test("KubeClient.text() reads only the start of an endless answer or error", async () => {
  const chunk = Buffer.alloc(65_536, "a");
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, ({ url }) => {
    const body = new ReadableStream({ pull: (stream) => stream.enqueue(chunk) });
    return new Response(body, { status: url.endsWith("error") ? 500 : 200 });
  });
  using kube = new KubeClient({ url: `http://127.0.0.1:${server.addr.port}` });
  assert.equal((await kube.text(TYPES.nodes, { name: "text" })).length, 512 * 1024);
  await assert.rejects(
    kube.text(TYPES.nodes, { name: "error" }),
    /^KubeError: .* HTTP 500 \(a+\)$/,
  );
});
