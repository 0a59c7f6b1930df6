import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { adminOf, badCredentials, credentialOptions } from "./credentials.ts";
import { startNode, type TestNode } from "./node.ts";
import { allPass, type PythonClient, pythonClient, pythonMissing } from "./python.ts";

const missing = pythonMissing();
const ignore = missing !== undefined;
const why = missing ? ` (skipped: ${missing})` : "";
const DEAD = "127.0.0.2";

/**
 * Starts a node and runs `test` with the Python client and the options for an admin certificate.
 */
async function withNode(
  test: (fixture: {
    client: PythonClient;
    node: TestNode;
    dir: string;
    admin: string[];
    endpoint: string[];
  }) => Promise<void>,
): Promise<void> {
  await using dir = await tempDir();
  await using node = await startNode();
  const client = await pythonClient();
  const admin = await credentialOptions(dir.path, node.ca.crt, await adminOf(node.ca));
  await test({ client, node, dir: dir.path, admin, endpoint: ["--endpoint", node.endpoint] });
}

Deno.test({
  name: `grpcio calls every method of the API, including streams${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, admin, endpoint }) => {
      const results = await client.run("calls", [...endpoint, ...admin, "--destructive"]);
      allPass(results, 44);
    }),
});

Deno.test({
  name: `grpcio calls every method through a named node and gets its name in each response${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, admin, endpoint }) => {
      const node = ["--node", "127.0.0.1", "--destructive"];
      allPass(await client.run("calls", [...endpoint, ...admin, ...node]), 44);
    }),
});

Deno.test({
  name: `grpcio calls a live and a dead node and gets a response and an error${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, admin, endpoint }) => {
      const nodes = ["--node", "127.0.0.1", "--dead", DEAD];
      allPass(await client.run("nodes", [...endpoint, ...admin, ...nodes]), 10);
    }),
});

Deno.test({
  name: `grpcio gets an error status for unknown methods and services${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, admin, endpoint }) => {
      allPass(await client.run("unknown", [...endpoint, ...admin]), 5);
    }),
});

Deno.test({
  name: `grpcio gets no data from paths that are not regular files${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, admin, endpoint }) => {
      const paths = ["etc/os-release", "/proc/kmsg", "/proc/1/mem"].flatMap((p) => ["--path", p]);
      allPass(await client.run("files", [...endpoint, ...admin, ...paths]), 3);
    }),
});

Deno.test({
  name:
    `every method rejects grpcio with an invalid certificate, and the log has its address${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, node, dir, endpoint }) => {
      for (const { label, pair } of await badCredentials(node.ca)) {
        const before = node.log.length;
        const options = await credentialOptions(dir, node.ca.crt, pair);
        const args = [...endpoint, ...options, "--label", label, "--destructive"];
        allPass(await client.run("refused", args), 44);
        const lines = node.log.slice(before).filter((line) =>
          line.startsWith("refused 127.0.0.1:")
        );
        assert.ok(lines.length >= 44, `${label}: the log has ${lines.length} refusals`);
      }
    }),
});

Deno.test({
  name: `every method rejects grpcio without TLS${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, endpoint }) => {
      const args = [...endpoint, "--plaintext", "--label", "plaintext", "--destructive"];
      allPass(await client.run("refused", args), 43);
    }),
});

Deno.test({
  name: `with valid credentials, client.py refused fails for a method but passes for TLS 1.2${why}`,
  ignore,
  fn: () =>
    withNode(async ({ client, admin, endpoint }) => {
      const results = await client.run("refused", [...endpoint, ...admin]);
      const version = results.find((one) => one.case.endsWith("/Version"));
      assert.deepEqual([version?.pass, version?.detail], [false, "a message came"]);
      allPass(results.filter((one) => one.case.endsWith(": TLS 1.2")), 1);
    }),
});
