import assert from "node:assert/strict";
import { execute } from "$lib/cli/mod.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";
import {
  bytes,
  DEAD_NODE,
  responsesPerNode,
  TestNode,
  testPki,
  testTalosconfig,
} from "../testing/cluster.ts";
import { testRoutes } from "../testing/machine.ts";
import { LineSplitter, NodeLines } from "./logs.ts";

Deno.test("LineSplitter returns complete lines, even if a character is split between chunks", () => {
  const splitter = new LineSplitter();
  const text = bytes("für\nzwei\ndrei");
  assert.deepEqual(splitter.push(text.subarray(0, 2)), []);
  assert.deepEqual(splitter.push(text.subarray(2)), ["für", "zwei"]);
  assert.deepEqual(splitter.end(), ["drei"]);
  assert.deepEqual(splitter.end(), []);
});

Deno.test("NodeLines keeps the lines of each node apart", () => {
  const lines = new NodeLines();
  assert.deepEqual(lines.push("a", bytes("one ")), []);
  assert.deepEqual(lines.push("b", bytes("two\nth")), ["b: two"]);
  assert.deepEqual(lines.push("a", bytes("more\n")), ["a: one more"]);
  assert.deepEqual(lines.end(), ["b: th"]);
});

Deno.test("logs --follow names a failed node at once, shows the other nodes and fails at the end", async () => {
  const pki = await testPki();
  const reported = Promise.withResolvers<void>();
  const limit = setTimeout(reported.resolve, 60_000);
  await using node = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      async *logs(_request, { requestHeader }) {
        yield* responsesPerNode(requestHeader, { bytes: bytes("one\n") });
        // With --follow, the streams of the other nodes never end, so the error must appear before
        // that.
        await reported.promise;
        yield { bytes: bytes("two\n"), metadata: { hostname: "a" } };
      },
    });
  });
  const home = await Deno.makeTempDir();
  const path = `${home}/talosconfig`;
  await Deno.writeTextFile(path, testTalosconfig(pki, { endpoints: [node.endpoint] }));
  let text = "";
  const write = (part: string | Uint8Array): void => {
    text += part;
    if (text.includes(DEAD_NODE)) reported.resolve();
  };
  const output = { out: write, err: write };
  const program = talosctl(output, denoHost({ HOME: home }, output));
  const args = ["--talosconfig", path, "-n", `a,${DEAD_NODE}`, "logs", "-f", "machined"];
  const code = await execute(program, args, output);
  clearTimeout(limit);
  await Deno.remove(home, { recursive: true });
  const reason = `${DEAD_NODE}: no route to host`;
  assert.equal(text, `a: one\n${reason}\na: two\n${reason}\n`);
  assert.equal(code, 1);
});
