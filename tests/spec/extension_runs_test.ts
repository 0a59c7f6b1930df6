/** Tests how `plan` and `sync` add and remove extensions. */
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { FakeReleases } from "./fake_releases.ts";

shortenSleeps(100);

/** Returns nodes that run the release of their folder, which now names these extensions. */
async function clusterWith(...names: string[]): Promise<FakeReleases> {
  const cluster = await FakeReleases.start();
  for (const node of cluster.nodes) node.versions.A = "v0.6.0";
  await selectExtensions(...names);
  return cluster;
}

async function selectExtensions(...names: string[]): Promise<void> {
  const install = { extensions: names.map((image) => ({ image })) };
  await Deno.writeTextFile("all/extensions.yaml", JSON.stringify({ machine: { install } }));
}

Deno.test("talosctl sync configures nodes, upgrades each for its extensions, and then has no step", async () => {
  await using cluster = await clusterWith("i915");
  const { a, home, events } = cluster;
  const plan = await home.run(["plan"]);
  assert.match(
    plan.stdout,
    /^3\. c: change the configuration$[^]*^4\. a: add the extension i915$/m,
  );
  const { code, stderr } = await home.run(["sync", "--yes"]);
  assert.equal(code, 0, stderr);
  assert.deepEqual(
    events,
    ["a", "b", "c"].flatMap((name) => [`${name} reboots`, `${name} is back`]),
  );
  assert.deepEqual(a.installers, ["registry.test/installer:v0.6.0"]);
  assert.deepEqual(a.extensions, ["i915"]);
  assert.equal((await home.run(["plan"])).code, 0);
  await selectExtensions();
  assert.match((await home.run(["plan"])).stdout, /a: remove the extension i915$/m);
});

Deno.test("talosctl sync puts the configurations back if the first node refuses its extensions", async () => {
  await using cluster = await clusterWith("i915");
  const { a, b, home } = cluster;
  const before = b.config;
  a.canSwitch = false;
  const { stderr } = await home.run(["sync", "--yes"]);
  assert.match(stderr, /does not come up[^]*Undone/);
  assert.equal(b.config, before);
  assert.deepEqual(b.installers, []);
});

Deno.test("a sync that stops after releases and extensions names each node once for a rollback", async () => {
  await using cluster = await FakeReleases.start();
  const { a, b, c, home } = cluster;
  await selectExtensions("nfsd");
  const upgrade = b.upgrade.bind(b);
  b.upgrade = (image) => {
    b.canSwitch = b.installers.length === 0;
    upgrade(image);
  };
  const { stderr } = await home.run(["sync", "--yes"]);
  assert.deepEqual(a.extensions, ["nfsd"]);
  assert.ok(stderr.includes(` -n ${a.address},${c.address},${b.address} rollback`), stderr);
});

Deno.test("talosctl plan exits with 2 if a node cannot install an extension", async () => {
  await using cluster = await clusterWith("gvisor");
  assert.doesNotMatch((await cluster.home.run(["sync", "--yes"])).stdout, /nodes match/);
  const { code, stdout } = await cluster.home.run(["plan"]);
  assert.match(stdout, /^a cannot install the extension gvisor/);
  assert.equal(code, 2);
});
