/**
 * Tests talosctl with the real apid and fake backends on loopback.
 *
 * @module
 */
import assert from "node:assert/strict";
import { hoursMs, issueClientLeaf, selfSignedServer, tlsKey } from "$lib/pki/mod.ts";
import { MAINTENANCE_NAME } from "$lib/role/maintenance.ts";
import { testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { startNode } from "../api/node.ts";
import { Home } from "./spec.ts";

Deno.test("talosctl works with apid: unary calls, streams, several nodes, a dead node and rejected calls", async (test) => {
  await using node = await startNode();
  const now = new Date();
  const client = await issueClientLeaf({ ca: node.ca, now, lifetimeMs: hoursMs(1) });
  await using home = await Home.make();
  const write = (name: string, pair: typeof client): Promise<void> =>
    Deno.writeTextFile(
      home.at(name),
      testTalosconfig({ ca: node.ca, client: pair }, { endpoints: [node.endpoint] }),
    );
  await write("good", client);
  await write("stranger", (await testPki()).client);
  const run = (...args: string[]): ReturnType<Home["run"]> =>
    home.run(["--talosconfig", "good", ...args]);

  await test.step("without nodes, the row has the name of the endpoint", async () => {
    const { code, stdout, stderr } = await run("version", "--short");
    assert.deepEqual([code, stderr], [0, ""]);
    assert.match(stdout, /Server:\n\tNODE: {8}127\.0\.0\.1\n\tTag: {9}v0\.1\.0\n$/);
  });
  await test.step("live nodes have rows, the dead node is on stderr, and the exit code is 1", async () => {
    // No process listens on this address, which apid detects and reports.
    const { code, stdout, stderr } = await run("-n", "127.0.0.1,127.0.0.77", "memory");
    assert.equal(code, 1);
    assert.match(stdout, /^NODE .*\n127\.0\.0\.1 {3}[^\n]*\n$/);
    assert.match(stderr, /^127\.0\.0\.77: .+\n$/);
  });
  await test.step("streams have the names of the selected nodes", async () => {
    const { code, stdout } = await run("-n", "127.0.0.1", "dmesg");
    assert.equal(code, 0);
    assert.equal(stdout.split("\n").length, 101);
    assert.ok(stdout.startsWith("127.0.0.1: kern: info: [0]: line\n"));
  });
  await test.step("the lists of two nodes are combined in one table", async () => {
    const { code, stdout } = await run("-n", "127.0.0.1", "-n", "localhost", "list", "/etc");
    assert.equal(code, 0);
    const rows = stdout.trim().split("\n").slice(1).sort();
    assert.deepEqual(rows, [
      "127.0.0.1   .",
      "127.0.0.1   os-release",
      "localhost   .",
      "localhost   os-release",
    ]);
  });
  await test.step("a snapshot is uploaded in chunks to the endpoint and to a selected node", async () => {
    await Deno.writeFile(home.at("db"), new Uint8Array(4_000_000));
    for (const nodes of [[], ["-n", "127.0.0.1"]]) {
      const { code, stderr } = await run(...nodes, "bootstrap", "--recover-from", "db");
      const unchecked =
        "warning: the node does not report its state, so Kubernetes was not checked";
      assert.deepEqual([code, stderr], [0, `${unchecked}\n`]);
    }
    await Deno.writeFile(home.at("db"), new Uint8Array(0));
    const { code, stderr } = await run("bootstrap", "--recover-from", "db");
    assert.equal(code, 1);
    assert.match(stderr, /^the snapshot is empty/);
  });
  await test.step("a status message from the node is printed", async () => {
    const { code, stderr } = await run("service", "nosuch", "restart");
    assert.equal(code, 1);
    assert.match(stderr, /^service "nosuch" is not registered/);
  });
  await test.step("why tells a failed call from a node of another cluster", async () => {
    const { crt, key } = await selfSignedServer({ subject: {}, now, lifetimeMs: hoursMs(1) });
    const { port } = node;
    await using _stranger = Deno.serve(
      { hostname: "127.0.0.78", port, cert: crt, key: tlsKey(key), onListen() {} },
      () => new Response(),
    );
    const why = async (target: string) => {
      const { code, stdout } = await run("-n", target, "why", "-o", "json");
      return [code, JSON.parse(stdout).causes[0].code];
    };
    // The fake machined lacks the method.
    assert.deepEqual(await why("127.0.0.1"), [2, "node.unreachable"]);
    assert.deepEqual(await why("127.0.0.78"), [2, "node.untrusted"]);
  });
  await test.step("a forwarded call suggests maintenance mode only for its certificate", async () => {
    const failureWith = async (commonName: string) => {
      const request = { subject: { commonName }, now, lifetimeMs: hoursMs(1) };
      const { crt, key } = await selfSignedServer(request);
      await using _machine = Deno.serve(
        { hostname: "127.0.0.79", port: node.port, cert: crt, key: tlsKey(key), onListen() {} },
        () => new Response(),
      );
      return (await run("-n", "127.0.0.79", "memory")).stderr;
    };
    assert.match(await failureWith(MAINTENANCE_NAME), /may be in maintenance mode.* --insecure /);
    assert.match(await failureWith("printer"), /^127\.0\.0\.79: (?!.*maintenance).*certificate/);
  });
  await test.step("a client of another cluster is rejected with a reason", async () => {
    const { code, stderr } = await home.run(["--talosconfig", "stranger", "version"]);
    assert.equal(code, 1);
    assert.match(stderr, /client certificate/);
  });
});
