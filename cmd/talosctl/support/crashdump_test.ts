import assert from "node:assert/strict";
import { clientOf, TestNode, testPki } from "../testing/cluster.ts";
import { testRoutes } from "../testing/machine.ts";
import { crashDump } from "./crashdump.ts";

Deno.test("crashDump() shows in each section only the error of that section", async () => {
  const pki = await testPki();
  const node = "10.0.0.2";
  const failed = (error: string) => () => ({ messages: [{ metadata: { hostname: node, error } }] });
  await using server = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      version: failed("the first error"),
      serviceList: failed("the second error"),
    });
  });
  using client = clientOf(pki, [server.endpoint], { nodes: [node] });
  const dump = (await Array.fromAsync(crashDump(client, node))).join("");
  assert.match(dump, /> version\n-+\n\n\(unavailable: the first error\)\n/);
  assert.match(dump, /> services\n-+\n\n\(unavailable: the second error\)\n/);
});

Deno.test("crashDump() ends at an interrupt instead of showing it in each section", async () => {
  const pki = await testPki();
  const stop = new AbortController();
  await using server = await TestNode.start(pki, (router) => {
    testRoutes(router, { version: () => new Promise(() => stop.abort(new Error("interrupted"))) });
  });
  using client = clientOf(pki, [server.endpoint], { signal: stop.signal });
  await assert.rejects(Array.fromAsync(crashDump(client, "a")), /^Error: interrupted$/);
});

Deno.test("crashDump() yields a log only after it has read all of it", async () => {
  const pki = await testPki();
  await using server = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      async *dmesg() {
        yield { bytes: new TextEncoder().encode("first\n") };
        await new Promise((resolve) => setTimeout(resolve, 50));
        yield { bytes: new TextEncoder().encode("second\n") };
      },
    });
  });
  using client = clientOf(pki, [server.endpoint]);
  const parts = await Array.fromAsync(crashDump(client, "a"));
  assert.ok(parts.includes("first\nsecond\n"));
});
