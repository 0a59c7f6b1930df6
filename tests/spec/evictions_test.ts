/** Tests how a rollout ends when its change did something that an undo cannot reverse. */
// @size ci
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { SimulatedCluster } from "./preflight_cluster.ts";

shortenSleeps(100);

async function startCluster(): Promise<SimulatedCluster> {
  const cluster = await SimulatedCluster.start();
  for (const [node, text] of await cluster.render("change.yaml", "", [])) node.reset(text);
  return cluster;
}

function labelPatch(value: string): string {
  return JSON.stringify({ machine: { nodeLabels: { test: value } } });
}

Deno.test("sync undoes a change that evicts pods, and ends as Stopped with their names", async () => {
  await using cluster = await startCluster();
  const { w1, w2 } = cluster;
  const before = [w1.text, w2.text];
  await cluster.render("change.yaml", labelPatch("harmful"), [w1, w2]);
  cluster.beforeAnswer = async () => {
    if (w1.text !== before[0]) await w1.changes.recordEviction("shop/db-0");
  };
  const { code, stderr } = await cluster.run(["sync", "--yes"]);
  assert.equal(code, 1, stderr);
  assert.match(stderr, /^w1: the kubelet evicted “shop\/db-0”$/m);
  assert.match(stderr, /^Stopped: the nodes are back on .* but pods were evicted/m);
  assert.deepEqual([w1.text, w2.text], before);
});

Deno.test("sync ignores earlier evictions, and those on nodes that it doesn't change", async () => {
  await using cluster = await startCluster();
  const { w1, w2 } = cluster;
  await cluster.render("change.yaml", labelPatch("first"), [w1, w2]);
  assert.equal((await cluster.run(["sync", "--yes"])).code, 0);
  await w1.changes.recordEviction("shop/earlier");
  await Deno.writeTextFile("node/w1/change.yaml", labelPatch("second"));
  cluster.beforeAnswer = () => w2.changes.recordEviction("shop/elsewhere");
  const { code, stderr } = await cluster.run(["sync", "--yes"]);
  assert.equal(code, 0, stderr);
  assert.match(w1.text, /second/);
});

Deno.test("sync ends as Stopped when it undoes a taint that evicted pods", async () => {
  await using cluster = await startCluster();
  const { w1, w2 } = cluster;
  const before = w1.text;
  await cluster.render("change.yaml", "machine: {nodeTaints: {a: 'b:NoExecute'}}", [w1, w2]);
  w2.changes.apply = () => Promise.reject(new Error("the disk failed"));
  const { stderr } = await cluster.run(["sync", "--yes", "--skip-workload-check"]);
  assert.match(stderr, /^w1: the new taints evicted the pods of “Deployment shop\/web”$/m);
  assert.match(stderr, /^Stopped: the nodes are back on /m);
  assert.equal(w1.text, before);
});

Deno.test("sync names the irreversible field that a node keeps after a failed trial", async () => {
  await using cluster = await startCluster();
  const { w1 } = cluster;
  const disks = [{ device: "/dev/sdb", partitions: [{ mountpoint: "/var/mnt/data" }] }];
  const kept = await cluster.render("disks.yaml", JSON.stringify({ machine: { disks } }), [w1]);
  await cluster.render("change.yaml", labelPatch("harmful"), [w1]);
  // A simulated node has no disks, and would refuse the change.
  w1.changes.check = () =>
    Promise.resolve({ mode: "immediate", diff: "", effects: [], warnings: [], valueWarnings: [] });
  w1.changes.apply = () => {
    w1.reset(kept.get(w1)!);
    return Promise.reject(new Error("the change was rolled back"));
  };
  const { stderr } = await cluster.run(["sync", "--yes"]);
  assert.match(stderr, /^Stopped: .* the change to machine\.disks.* is irreversible/m);
});
