/** Tests what `plan`, `sync` and `patch` say about a closed port, a controller and a field name. */
// @size ci
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { workerFirewall } from "../cluster/_published.ts";
import { SimulatedCluster, type SimulatedNode } from "./preflight_cluster.ts";

shortenSleeps(100);

/** Makes a change with each command, each time on reset nodes. The folder keeps the change. */
async function runCommands(
  cluster: SimulatedCluster,
  node: SimulatedNode,
  change: object,
  ...flags: string[]
) {
  const patch = JSON.stringify(change);
  const before = await cluster.render("change.yaml", "", []);
  await cluster.render("change.yaml", patch, [node]);
  const commands = [["plan"], ["sync", "--yes"], ["patch", "mc", "-p", patch, "-n", node.address]];
  const results = [];
  for (const args of commands) {
    for (const [one, text] of before) one.reset(text);
    const { code, stdout, stderr } = await cluster.run([...args, ...flags]);
    results.push({ code, text: stdout + stderr, isChanged: node.text !== before.get(node) });
  }
  return results;
}

Deno.test("all commands refuse to close a working port without --skip-workload-check", async () => {
  await using cluster = await SimulatedCluster.start();
  cluster.arePortsOpen = true;
  for (
    const { code, text, isChanged } of await runCommands(cluster, cluster.w1, workerFirewall())
  ) {
    assert.match(text, /shop\/web would no longer be reachable[^]*add --skip-workload-check/);
    assert.deepEqual([code, isChanged], [1, false]);
  }
  const skipping = await runCommands(
    cluster,
    cluster.w1,
    workerFirewall(),
    "--skip-workload-check",
  );
  assert.deepEqual(skipping.map(({ code }) => code), [2, 0, 0]);
  for (const { text } of skipping) assert.match(text, /warning: all hosts will lose access/);
});

Deno.test("all commands warn about a controller that a change turns off", async () => {
  await using cluster = await SimulatedCluster.start();
  const extraArgs = { controllers: "*,-persistentvolume-binder" };
  const change = { cluster: { controllerManager: { extraArgs } } };
  const results = await runCommands(cluster, cluster.cp, change);
  assert.deepEqual(results.map(({ code }) => code), [2, 0, 0]);
  for (const { text } of results) assert.match(text, /turns off .*persistentvolume-binder;/);
});

Deno.test("plan calls allowSchedulingOnControlPlanes by that name", async () => {
  await using cluster = await SimulatedCluster.start();
  const change = { cluster: { allowSchedulingOnControlPlanes: true } };
  const [plan] = await runCommands(cluster, cluster.cp, change);
  assert.match(plan?.text ?? "", /applied now: cluster\.allowSchedulingOnControlPlanes$/m);
  assert.doesNotMatch(plan?.text ?? "", /OnMasters/);
});
