import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { clientOf, TestNode, testPki } from "../testing/cluster.ts";
import { DrainWait } from "./drain_wait.ts";

Deno.test("DrainWait.clock does not count the time in which a budget refuses", async () => {
  const pki = await testPki();
  await using node = await TestNode.start(pki, (router) => {
    router.service(MachineService, {
      async holdDrain() {
        await systemClock.sleep(300);
        return { messages: [{ refusal: "pod a/b may not stop" }] };
      },
    });
  });
  using client = clientOf(pki, [node.endpoint]);
  const reported = Promise.withResolvers<void>();
  const wait = { timeoutMs: 60_000, signal: client.signal, say: () => reported.resolve() };
  const drainWait = new DrainWait();
  await drainWait.during(() => client, wait, () => reported.promise);
  assert.ok(systemClock.monotonic() - drainWait.clock.monotonic() > 250);
});
