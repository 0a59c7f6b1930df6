// @size ci
// @isolated The Talos double uses node:http2.
/** `check-move` saves a Talos node's live configuration, checks it, and changes nothing. */
import assert from "node:assert/strict";
import { createSecrets, encodeConfig, generateConfig, NEWER_ETCD_IMAGE } from "$lib/config/mod.ts";
import { boundVolume, MixedCluster, pinnedTo } from "./mixed_cluster.ts";

const INPUT = {
  clusterName: "demo",
  endpoint: "https://127.0.0.1:6443",
  secrets: await createSecrets({ now: new Date() }),
  installDisk: "/dev/sda",
  etcdImage: "",
  registryMirrors: { "talos.invalid": { endpoints: ["https://10.0.0.2"] } },
};

function fileOf(type: "controlplane" | "join", changes = {}): string {
  return encodeConfig(generateConfig(type, { ...INPUT, ...changes }), { comments: false });
}

async function startCluster(): Promise<MixedCluster> {
  const cluster = await MixedCluster.start();
  cluster.liveConfigs.set(cluster.talosControlPlane, fileOf("controlplane"));
  cluster.liveConfigs.set(cluster.talosWorker, fileOf("join"));
  return cluster;
}

Deno.test("check-move saves the live configuration privately, and never overwrites it", async () => {
  await using cluster = await startCluster();
  const { ours, talosControlPlane, talosWorker } = cluster;
  const check = () => ours.run([talosControlPlane], `check-move w.yaml -n ${talosWorker.address}`);
  const first = await check();
  assert.equal(first.code, 0, first.stdout + first.stderr);
  assert.match(first.stdout, /Saved its live configuration as w\.yaml[^]*can be replaced now/);
  assert.equal(await Deno.readTextFile("w.yaml"), cluster.liveConfigs.get(talosWorker));
  assert.equal((await Deno.stat("w.yaml")).mode! & 0o777, 0o600);

  const old = fileOf("join", { kubernetesVersion: "1.35.4" });
  await Deno.writeTextFile("w.yaml", old);
  const second = await check();
  assert.equal(second.code, 1);
  assert.match(second.stdout, /selects Kubernetes 1\.35[^]*Do not reset talos-w /);
  assert.equal(await Deno.readTextFile("w.yaml"), old);
  const methods = [...cluster.apids.values()].flatMap(({ calls }) =>
    calls.map((one) => one.method)
  );
  assert.deepEqual(methods.filter((name) => /Apply|Reset|Reboot|Leave|Remove/.test(name)), []);
});

Deno.test("check-move writes the running etcd's image, and reports in JSON", async () => {
  await using cluster = await startCluster();
  const { ours, talosControlPlane: node } = cluster;
  const args = `check-move cp.yaml -n ${node.address} -o json`;
  const alone = await ours.run([node], args);
  const { verdict, obstacles, saved } = JSON.parse(alone.stdout);
  assert.deepEqual([alone.code, verdict, saved, obstacles.length], [1, "blocked", true, 1]);
  assert.match(obstacles[0], /none of the talosconfig's endpoints/);
  assert.ok((await Deno.readTextFile("cp.yaml")).includes(`image: ${NEWER_ETCD_IMAGE}`));
  const withPeer = await ours.run([node, ours.first], args);
  assert.deepEqual([withPeer.code, JSON.parse(withPeer.stdout).verdict], [0, "ready"]);
});

Deno.test("check-move refuses one of our nodes, and anything but one node", async () => {
  await using cluster = await startCluster();
  const { first, second } = cluster.ours;
  const run = (flags: string) => cluster.ours.run([first], `check-move x.yaml ${flags}`.trim());
  assert.match((await run(`-n ${second.address}`)).stderr, /does not run Talos/);
  assert.match((await run("")).stderr, /exactly one node/);
  await assert.rejects(Deno.stat("x.yaml"), Deno.errors.NotFound);
});

Deno.test("check-move fails if the reset would erase a bound volume", async () => {
  await using cluster = await startCluster();
  const { ours, talosControlPlane, talosWorker } = cluster;
  const specs = {
    unpinned: { hostPath: { path: "/var/db" } },
    pinned: { csi: { driver: "local.example" }, nodeAffinity: pinnedTo(talosWorker.name) },
    elsewhere: { local: { path: "/var/db" }, nodeAffinity: pinnedTo(ours.worker.name) },
    remote: { csi: { driver: "nfs.example" } },
  };
  for (const [name, spec] of Object.entries(specs)) {
    cluster.persistentVolumes.push(boundVolume(name, spec));
  }
  const args = `check-move w.yaml -n ${talosWorker.address}`;
  const { code, stdout } = await ours.run([talosControlPlane], args);
  const claims =
    /their data: shop\/unpinned \(\/var\/db\), shop\/pinned \([^()]*local\.example\)[;\n]/;
  assert.match(stdout, claims);
  assert.equal(code, 1);
  const allowed = await ours.run([talosControlPlane], `${args} --allow-data-loss`);
  assert.match(allowed.stdout, claims);
  assert.equal(allowed.code, 0);
});

Deno.test("check-move finds an etcd member whose node has been renamed", async () => {
  await using cluster = await startCluster();
  const { ours, talosControlPlane: node } = cluster;
  const renamed = Object.assign(Object.create(ours.first), { name: "talos-abc-def" });
  ours.members = [node, renamed, ours.second];
  const args = `check-move cp.yaml -n ${node.address} -o json`;
  const { stdout } = await ours.run([node, ours.first], args);
  assert.deepEqual(JSON.parse(stdout).obstacles, []);
});
