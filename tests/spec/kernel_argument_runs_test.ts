/** Tests how `plan` and `sync` add and remove kernel arguments. */
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { FakeReleases } from "./fake_releases.ts";

shortenSleeps(100);

const SYNC = ["sync", "--yes"];
const MARKER = "talos.args.configured";

/** Returns nodes with `ip=` from their boot media, whose folder names these arguments. */
async function clusterWith(...extraKernelArgs: string[]): Promise<FakeReleases> {
  const cluster = await FakeReleases.start();
  for (const node of cluster.nodes) {
    node.versions.A = "v0.6.0";
    node.kernelArguments = ["ip=dhcp"];
  }
  await patchInstall({ extraKernelArgs });
  return cluster;
}

async function patchInstall(install: object): Promise<void> {
  await Deno.writeTextFile("all/kernel.yaml", JSON.stringify({ machine: { install } }));
}

Deno.test("talosctl sync reinstalls nodes to add a kernel argument, and to remove it", async () => {
  await using cluster = await clusterWith("a=1");
  const { a, home } = cluster;
  const { stdout } = await home.run(["plan"]);
  assert.match(stdout, /^4\. a: add the kernel argument a\n.*\n.*\n +the node will reboot$/m);
  assert.equal((await home.run(SYNC)).code, 0);
  assert.deepEqual(a.kernelArguments, ["ip=dhcp", MARKER, "a=1"]);
  assert.equal((await home.run(["plan"])).code, 0);
  await Deno.remove("all/kernel.yaml");
  assert.equal((await home.run(SYNC)).code, 0);
  assert.deepEqual(a.kernelArguments, ["ip=dhcp", MARKER]);
  assert.equal((await home.run(["plan"])).code, 0);
});

Deno.test("talosctl sync restores the configurations if a kernel argument fails its trial", async () => {
  await using cluster = await clusterWith("harmful");
  const { a, b, home, nodes } = cluster;
  const before = nodes.map(({ config }) => config);
  a.canSwitch = false;
  assert.match((await home.run(SYNC)).stderr, /does not come up[^]*Undone/);
  assert.deepEqual(nodes.map(({ config }) => config), before);
  assert.deepEqual(b.installers, []);
});

Deno.test("talosctl plan exits with 2 and says why if a node cannot get a kernel argument", async () => {
  await using cluster = await clusterWith("a=secret", "ip=dhcp");
  const { a, b, c, home, events } = cluster;
  a.fixedBy = "container";
  b.fixedBy = "bootMedia";
  c.hasOrigins = false;
  const sync = await home.run(SYNC);
  assert.doesNotMatch(sync.stdout + sync.stderr, /nodes match/);
  assert.deepEqual(events, []);
  const { code, stdout } = await home.run(["plan"]);
  assert.equal(code, 2);
  assert.match(stdout, /^a lacks the kernel argument a: a container/);
  assert.match(stdout, /^b lacks the kernel argument a: it did not boot from an installed disk/m);
  assert.match(stdout, /^c lacks the kernel argument a: .* upgrade the node/m);
});

Deno.test("talosctl plan says what a change to machine.install leaves as it is", async () => {
  await using cluster = await clusterWith("ip=dhcp");
  const { home, events } = cluster;
  await home.run(SYNC);
  await patchInstall({ disk: "/dev/sdb" });
  const { stdout } = await home.run(["plan"]);
  assert.match(stdout, /^a will keep the kernel argument ip: /m);
  assert.match(stdout, /^a will stay on its current disk: /m);
  assert.doesNotMatch(stdout, /reboot/);
  assert.deepEqual(events, []);
});

Deno.test("talosctl sync applies extensions and kernel arguments in one reinstallation", async () => {
  await using cluster = await clusterWith();
  await patchInstall({ extraKernelArgs: ["a=1"], extensions: [{ image: "i915" }] });
  const { stdout } = await cluster.home.run(SYNC);
  assert.match(stdout, /a: add the extension i915, and add the kernel argument a$/m);
  assert.equal(cluster.a.installers.length, 1);
});

Deno.test("talosctl sync asks the nodes whose kernel arguments it could only predict", async () => {
  await using cluster = await clusterWith("a=1");
  const { a, b, home } = cluster;
  await home.run(SYNC);
  await patchInstall({ extraKernelArgs: ["a=1"], image: "registry.test/installer:v0.7.0" });
  for (const node of cluster.nodes) node.versions.A = "v0.7.0";
  // Contrary to the plan, both nodes lack the argument after their upgrade.
  for (const node of [a, b]) {
    const upgrade = node.upgrade.bind(node);
    node.upgrade = (image) => {
      upgrade(image);
      if (node.installers.length === 2) node.kernelArguments = [];
      b.hasOrigins = false;
    };
  }
  const { stdout, stderr } = await home.run(SYNC);
  assert.deepEqual(a.kernelArguments, [MARKER, "a=1"]);
  assert.match(stdout + stderr, /no steps remain, but b lacks the kernel argument a/);
});
