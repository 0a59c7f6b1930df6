/** Tests that no command erases a bound volume or the last etcd member unless it's asked to. */
import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { applyPatch } from "$lib/config/mod.ts";
import type { LyingCluster } from "./lying_cluster.ts";
import { boundVolume, MixedCluster, pinnedTo } from "./mixed_cluster.ts";

const RESET = "reset --wait=false";
const ERASES = /^(Reset|Upgrade|BlockDeviceWipe|EtcdRemoveMemberByID)$/;

/** Starts a cluster of our own nodes, in which the claim shop/db has a directory on the worker. */
async function startCluster(path = "/var/db"): Promise<MixedCluster> {
  const cluster = await MixedCluster.start();
  const { first, second, worker } = cluster.ours;
  await cluster.setNodes([first, second, worker]);
  cluster.ours.kubeconfig = cluster.kubeconfig;
  const spec = { hostPath: { path }, nodeAffinity: pinnedTo(worker.name) };
  cluster.persistentVolumes.push(boundVolume("db", spec));
  return cluster;
}

/** Returns the names of the machines that were asked to erase something since the last call. */
function takeErased({ first, second, worker }: LyingCluster): string[] {
  return [first, second, worker]
    .filter((machine) => machine.takeMethods().some((method) => ERASES.test(method)))
    .map(({ name }) => name);
}

Deno.test("talosctl erases a bound volume only with --allow-data-loss", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, worker } } = cluster;
  const commands = [
    RESET,
    `${RESET} --graceful=false`,
    `${RESET} --system-labels-to-wipe EPHEMERAL`,
    "upgrade --wait=false --preserve=false --force",
  ];
  for (const command of commands) {
    const refused = await ours.run([first], `${command} -n ${worker.address}`);
    assert.equal(refused.code, 1, command);
    assert.match(refused.stderr, /- shop\/db \(\/var\/db\) on .*\nReplicated .* is not checked/);
    assert.deepEqual(takeErased(ours), [], command);
    const allowed = await ours.run([first], `${command} -n ${worker.address} --allow-data-loss`);
    assert.match(allowed.stderr, /warning: .* will lose the data of these claims.*shop\/db/);
    assert.deepEqual([allowed.code, takeErased(ours)], [0, ["w"]], command);
  }
  for (const command of [`${RESET} --system-labels-to-wipe STATE`, "upgrade --wait=false"]) {
    const { code } = await ours.run([first], `${command} -n ${worker.address}`);
    assert.deepEqual([code, takeErased(ours)], [0, ["w"]], command);
  }
});

Deno.test("talosctl erases none of several nodes if one has a volume or is down", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, second, worker } } = cluster;
  const nodes = `-n ${second.address},${worker.address}`;
  for (const command of [RESET, "upgrade --preserve=false"]) {
    assert.match((await ours.run([first], `${command} ${nodes}`)).stderr, /shop\/db/);
    assert.deepEqual(takeErased(ours), []);
  }
  worker.failsWith = Code.Unavailable;
  assert.equal((await ours.run([first], `${RESET} --allow-data-loss ${nodes}`)).code, 1);
  assert.deepEqual(takeErased(ours), []);
  await ours.run([first], `${RESET} -n ${second.address}`);
  assert.deepEqual(takeErased(ours), ["cp2"]);
});

Deno.test("talosctl plan and sync refuse to remove a node that has a bound volume", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { home } } = cluster;
  for (const command of [["plan"], ["sync", "--yes"]]) {
    const { code, stderr } = await home.run([...command, "--remove", "w"]);
    assert.equal(code, 1);
    assert.match(stderr, /- shop\/db \(\/var\/db\) on w\n/);
  }
  assert.deepEqual(takeErased(ours), []);
  const { code, stdout } = await home.run(["plan", "--remove", "w", "--allow-data-loss"]);
  assert.equal(code, 2);
  assert.match(stdout, /warning: w will lose the data of these claims.*shop\/db/);
});

Deno.test("talosctl reset and wipe disk check which disk holds a user volume", async () => {
  await using cluster = await startCluster("/var/mnt/data/db");
  const { ours, ours: { first, worker } } = cluster;
  const value = { machine: { volumes: { user: { data: { provisioning: { maxSize: "1GB" } } } } } };
  worker.config = applyPatch(worker.config, [{ op: "merge", path: "", value }]);
  const erases = async (command: string, disk: string) => {
    worker.resources = {
      SystemDisks: [{ devPath: "/dev/sda" }],
      DiscoveredVolumes: [
        { dev_path: `${disk}5`, parent_dev_path: disk, partition_label: "u-data" },
      ],
    };
    const { stderr } = await ours.run([first], `${command} -n ${worker.address}`);
    const isErased = takeErased(ours).length > 0;
    assert.equal(stderr.includes("shop/db"), !isErased, stderr);
    return isErased;
  };
  assert.equal(await erases(RESET, "/dev/sda"), false);
  assert.equal(await erases(RESET, "/dev/sdb"), true);
  assert.equal(await erases(`${RESET} --system-labels-to-wipe EPHEMERAL`, "/dev/sda"), true);
  assert.equal(await erases("wipe disk sdb", "/dev/sdb"), false);
  assert.equal(await erases("wipe disk sdc", "/dev/sdb"), true);
});

Deno.test("talosctl reset looks for a hostPath volume without node affinity on the node", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, second, worker } } = cluster;
  cluster.persistentVolumes[0] = boundVolume("db", { hostPath: { path: "/var/db" } });
  second.missingPaths = ["/var/db"];
  for (const { address } of [second, worker]) await ours.run([first], `${RESET} -n ${address}`);
  assert.deepEqual(takeErased(ours), ["cp2"]);
});

Deno.test("talosctl reset ignores network storage, and volumes that aren't bound", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, worker } } = cluster;
  const matchExpressions = [{ key: "kubernetes.io/hostname", operator: "Exists" }];
  const csi = { driver: "disk.example" };
  const nodeAffinity = pinnedTo(worker.name);
  cluster.persistentVolumes.splice(
    0,
    1,
    boundVolume("remote", { csi }),
    boundVolume("zonal", {
      csi,
      nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions }] } },
    }),
    {
      ...boundVolume("old", { local: { path: "/var/a" }, nodeAffinity }),
      status: { phase: "Released" },
    },
  );
  const reset = () => ours.run([first], `${RESET} -n ${worker.address}`);
  assert.equal((await reset()).code, 0);
  cluster.persistentVolumes.push(boundVolume("pinned", { csi, nodeAffinity }));
  assert.match((await reset()).stderr, /shop\/pinned \(on an unknown disk, managed by disk/);
});

Deno.test("talosctl reset needs a flag if Kubernetes can't be asked", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { worker } } = cluster;
  const reset = (flags = "") => ours.run([worker], `${RESET} -n ${worker.address}${flags}`);
  const { code, stderr } = await reset();
  assert.match(
    stderr,
    /needs a working control plane node\n.*--allow-data-loss or --graceful=false/,
  );
  assert.deepEqual([code, takeErased(ours)], [1, []]);
  for (const flag of [" --graceful=false", " --allow-data-loss"]) {
    assert.match((await reset(flag)).stderr, /warning: the volumes on .* were not checked/);
    assert.deepEqual(takeErased(ours), ["w"]);
  }
});

Deno.test("talosctl reset asks a known control plane node if the endpoint is a worker", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, worker } } = cluster;
  for (const controlPlane of [first, cluster.talosControlPlane]) {
    const flags = `-e ${worker.address} -n ${worker.address}`;
    assert.match((await ours.run([controlPlane], `${RESET} ${flags}`)).stderr, /shop\/db/);
  }
});

Deno.test("talosctl reset refuses a graceful reset of all etcd members", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, second } } = cluster;
  const all = `${RESET} --allow-data-loss -n ${first.address},${second.address}`;
  assert.match((await ours.run([first], all)).stderr, /no members left.*--graceful=false/);
  assert.deepEqual(takeErased(ours), []);
  await ours.run([first], `${all} --graceful=false`);
  assert.deepEqual(takeErased(ours), ["cp1", "cp2"]);
});

Deno.test("talosctl reset never chooses the endpoint by itself, even in a terminal", async () => {
  await using cluster = await startCluster();
  const stdinLine = () => Promise.resolve("yes");
  for (const interactive of [false, true]) {
    const words = `${RESET} --folder .`.split(" ");
    const { stderr } = await cluster.ours.home.run(words, {}, { interactive, stdinLine });
    assert.match(stderr, /reset needs --nodes/);
  }
  assert.deepEqual(takeErased(cluster.ours), []);
});

Deno.test("talosctl reset fails if a node goes silent without confirming the erase", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, second } } = cluster;
  second.stopsAfter = "Reset";
  const command = `reset --system-labels-to-wipe STATE -n ${second.address}`;
  const { code, stderr } = await ours.run([first], command);
  assert.match(stderr, /has not confirmed that it finished/);
  assert.equal(code, 1);
});

Deno.test("talosctl reboot and shutdown report their result without a terminal", async () => {
  await using cluster = await startCluster();
  const { ours, ours: { first, worker } } = cluster;
  for (const command of ["reboot", "shutdown"]) {
    const { code, stderr } = await ours.run([first], `${command} -n ${worker.address}`);
    assert.deepEqual([code, stderr.includes(`the node canceled the ${command}`)], [1, true]);
  }
});
