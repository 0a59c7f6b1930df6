import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import {
  CallRegistry,
  DEADLINES,
  dispatch,
  MESSAGE_LIMIT_BYTES,
  ServedMethods,
  serveStreams,
} from "$lib/grpc/mod.ts";
import { TestPki } from "$lib/grpc/testing.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { LogFollower, type NodeApi, TalosNode } from "./node_api.ts";

Deno.test("TalosNode.snapshot() fails and stops reading when a node sends an oversized boot ID", async () => {
  const pki = await TestPki.create();
  const registry = new CallRegistry();
  let sent = 0;
  const methods = new ServedMethods((router) => {
    router.service(ResourceService, { get: () => ({ messages: [{}] }) });
    router.service(MachineService, {
      async *read() {
        for (; sent < 1_000; sent++) yield { bytes: new Uint8Array(100_000) };
      },
    });
  });
  const server = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity: await pki.server() },
    onStream: dispatch({
      methods,
      registry,
      deadlines: DEADLINES,
      messageBytes: MESSAGE_LIMIT_BYTES,
      onError: () => {},
    }),
  });
  const node = new TalosNode({ host: "127.0.0.1", port: server.port, ...await pki.client() });
  await assert.rejects(node.snapshot(new AbortController().signal));
  assert.ok(sent < 100, `${sent} messages were sent`);
  node.close();
  registry.close();
  await server.close();
});

Deno.test("LogFollower requests the whole log after a reboot, until it has received a line", async () => {
  const connections = [
    { boot: "old", lines: ["upgrading"] },
    { boot: "old", lines: ["rebooting"] },
    { boot: "new", lines: [] },
    { boot: "new", lines: ["booted"] },
    { boot: "new", lines: ["healthy"] },
  ];
  const fromStart: boolean[] = [];
  const done = Promise.withResolvers<void>();
  const stop = new AbortController();
  const node: Pick<NodeApi, "bootId" | "logs"> = {
    bootId: () => Promise.resolve(connections[0]!.boot),
    async *logs(all) {
      fromStart.push(all);
      yield* connections.shift()!.lines;
      if (connections.length > 0) throw new Error("the connection broke");
      stop.abort();
      done.resolve();
    },
  };
  const clock = { ...systemClock, sleep: () => Promise.resolve() };
  new LogFollower(clock, () => {}).watch(new Map([["n", node as NodeApi]]), stop.signal);
  await done.promise;
  assert.deepEqual(fromStart, [false, false, true, true, false]);
});
