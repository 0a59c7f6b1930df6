/** Tests runs that change the releases of several nodes, and how they wait for a budget. */
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { eventually, shortenSleeps } from "$lib/clock/testing.ts";
import { BUDGET, FakeReleases } from "./fake_releases.ts";
import type { Run } from "./spec.ts";

shortenSleeps(100);

const UPGRADE = "upgrade --image registry.test/installer:v0.6.0";

function inTurn(...names: string[]): string[] {
  return names.flatMap((name) => [`${name} reboots`, `${name} is back`]);
}

Deno.test("talosctl rollback takes three control planes one at a time, and waits for each", async () => {
  await using cluster = await FakeReleases.start();
  const { code, stdout, stderr } = await cluster.run("rollback -o json");
  assert.equal(code, 0, stderr);
  assert.deepEqual(cluster.events, inTurn("a", "b", "c"));
  assert.equal(JSON.parse(stdout).end, "done");
});

Deno.test("talosctl rollback waits for the reboot of each node when etcd is down", async () => {
  await using cluster = await FakeReleases.start();
  cluster.hasEtcd = false;
  const { code, stderr } = await cluster.run("rollback");
  assert.equal(code, 0, stderr);
  assert.deepEqual(
    stderr.match(/\S+: (the rollback has started|the node is running v0\.6\.0 in slot B)/g),
    cluster.nodes.flatMap(({ address }) => [
      `${address}: the rollback has started`,
      `${address}: the node is running v0.6.0 in slot B`,
    ]),
  );
});

Deno.test("talosctl rollback stops at a node that starts the same release again", async () => {
  await using cluster = await FakeReleases.start();
  cluster.b.canSwitch = false;
  const { code, stderr } = await cluster.run("rollback");
  assert.equal(code, 1);
  assert.match(
    stderr,
    /running v0\.5\.0 in slot A after the reboot: the other release does not come up/,
  );
  assert.match(stderr, /Stopped: .* a second rollback undoes the first/);
  assert.deepEqual(cluster.c.requests, []);
});

Deno.test("talosctl rollback of one node returns at once, unless it is told to wait", async () => {
  await using cluster = await FakeReleases.start();
  const { b, c } = cluster;
  const { stderr } = await cluster.run(`rollback --wait=false -n ${b.address}`);
  assert.equal(stderr, `${b.address}: the rollback has started\n`);
  assert.deepEqual(b.requests, ["rollback"]);
  assert.match(
    (await cluster.run(`rollback -n ${c.address}`)).stderr,
    /is running \S+ in slot B/,
  );
});

Deno.test("talosctl rollback asks again while a budget refuses, and holds the drain", async () => {
  await using cluster = await FakeReleases.start();
  cluster.b.refusals = 2;
  const { code, stderr } = await cluster.run("rollback");
  assert.equal(code, 0, stderr);
  assert.deepEqual(cluster.b.requests, Array(3).fill("rollback, held"));
  assert.ok(!cluster.b.isHeld);
});

Deno.test("a stopped upgrade prints one command, which rolls its nodes back in turn", async () => {
  await using cluster = await FakeReleases.start();
  const { a, b, c, events, home } = cluster;
  c.canSwitch = false;
  const { stderr } = await cluster.run(UPGRADE);
  const commands = stderr.match(/talosctl .* rollback$/gm) ?? [];
  assert.deepEqual(commands, [
    `talosctl --talosconfig ${await Deno.realPath("config")} -n ${b.address},${a.address} rollback`,
  ]);
  await eventually(() => c.hasJoined());
  events.length = 0;
  assert.equal((await home.run(commands[0]!.split(" ").slice(1))).code, 0);
  assert.deepEqual(events, inTurn("b", "a"));
});

type Upgrade = (cluster: FakeReleases, flags: string[]) => Promise<Run>;

const UPGRADES: Readonly<Record<string, Upgrade>> = {
  upgrade: (cluster, flags) => cluster.run([UPGRADE, ...flags].join(" ")),
  sync: (cluster, flags) => cluster.home.run(["sync", "--yes", ...flags]),
};

for (const [name, upgrade] of Object.entries(UPGRADES)) {
  Deno.test(`talosctl ${name} holds the drain while a budget refuses, and names the budget`, async () => {
    await using cluster = await FakeReleases.start();
    cluster.b.refusals = 5;
    const { code, stdout, stderr } = await upgrade(cluster, []);
    assert.equal(code, 0, stderr);
    assert.deepEqual(cluster.b.requests, ["upgrade, held"]);
    assert.ok((stdout + stderr).includes(`waiting: ${BUDGET}`), stdout + stderr);
  });

  Deno.test(`talosctl ${name} ends the hold at the timeout, and fails with the budget`, async () => {
    await using cluster = await FakeReleases.start();
    cluster.b.refusals = Infinity;
    const { code, stderr } = await upgrade(cluster, ["--timeout", "3s"]);
    assert.equal(code, 1);
    assert.match(stderr, /canceled at \S+ cannot evict pod apps\/database-0[^]*Stopped/);
    assert.deepEqual(cluster.b.requests, ["upgrade, held"]);
    assert.ok(!cluster.b.isHeld);
    assert.deepEqual(cluster.c.requests, []);
  });

  Deno.test(`talosctl ${name} upgrades a node that does not serve HoldDrain`, async () => {
    await using cluster = await FakeReleases.start();
    cluster.b.servesHold = false;
    const { code, stderr } = await upgrade(cluster, []);
    assert.equal(code, 0, stderr);
    assert.deepEqual(cluster.b.requests, ["upgrade"]);
  });
}

for (const [when, done] of [["at its start", []], ["midway", ["a"]]] as const) {
  Deno.test(`a rollout starts no step if the lock is unavailable ${when}`, async () => {
    await using cluster = await FakeReleases.start();
    cluster.servesLock = () => cluster.events.length < done.length;
    const { code, stderr } = await cluster.run(`${UPGRADE} --timeout 2s`);
    assert.equal(code, 1, stderr);
    assert.match(stderr, /Cannot take the cluster lock, although etcd has quorum: no space left/);
    assert.deepEqual(cluster.events, inTurn(...done));
  });
}

Deno.test("a rollout waits for a lock that is briefly unavailable", async () => {
  await using cluster = await FakeReleases.start();
  let calls = 0;
  cluster.servesLock = () => ++calls > 2 * cluster.nodes.length;
  const { code, stderr } = await cluster.run(UPGRADE);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /waiting for the cluster lock/);
});
