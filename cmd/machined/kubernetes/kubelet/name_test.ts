import assert from "node:assert/strict";
import { testConfig } from "../../testing.ts";
import { changesAssignments, waitForHostName } from "./service.ts";
import { kubeletPlan } from "./plan.ts";

Deno.test("waitForHostName() waits until the machine has a name", async () => {
  let name = "(none)";
  const deps = { hostname: () => name };
  const { signal } = new AbortController();
  const reported: string[] = [];
  const report = { preparing: (message: string) => void reported.push(message) };
  const named = waitForHostName(deps, signal, report).then(() => name);
  assert.match(reported.join(), /^Waiting for a hostname .* see "talosctl logs networkd"$/);
  setTimeout(() => name = "node-a.example.test", 10);
  assert.equal(await named, "node-a.example.test");
});

Deno.test("changesAssignments() is true only for flags of the CPU and memory managers", async () => {
  const { config } = await testConfig("join");
  const plan = (extraArgs: Record<string, string>) =>
    kubeletPlan({ ...config, machine: { ...config.machine, kubelet: { extraArgs } } }, "a");
  assert.ok(changesAssignments(plan({}), plan({ "cpu-manager-policy": "static" })));
  assert.ok(changesAssignments(plan({ "reserved-cpus": "0" }), plan({ "reserved-cpus": "1" })));
  assert.ok(!changesAssignments(plan({}), plan({ "max-pods": "9" })));
});
