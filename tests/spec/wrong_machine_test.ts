/** Tests that changes reach only the machine that they are meant for. */
import assert from "node:assert/strict";
import { snapshot } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";
import { LyingCluster, type Machine } from "./lying_cluster.ts";

/** Starts a cluster whose folder sets the hostname of each node. */
async function namedCluster(): Promise<LyingCluster> {
  const cluster = await LyingCluster.start();
  await Deno.mkdir("all");
  await Deno.writeTextFile("all/name.yaml.tpl", 'machine: {network: {hostname: "{{.Node.Host}}"}}');
  return cluster;
}

/** Writes a folder with these hosts, each at the address of a machine. */
async function writeHosts(hosts: Readonly<Record<string, Machine>>): Promise<void> {
  const file = JSON.parse(await Deno.readTextFile("topf.yaml"));
  const nodes = Object.entries(hosts).map(([host, { address, role }]) => (
    { host, ip: address, role }
  ));
  await Deno.writeTextFile("topf.yaml", JSON.stringify({ ...file, nodes }));
}

function addNode(cluster: LyingCluster, name: string, address: string, controlPlane = false) {
  cluster.nodes.unshift({ name, address, controlPlane, ready: false });
}

Deno.test("talosctl plan shows the name and address of a machine that it will erase", async () => {
  await using cluster = await namedCluster();
  const { stdout } = await cluster.home.run(["plan", "--remove", "w"]);
  assert.ok(
    stdout.includes(`erase STATE and EPHEMERAL on w at ${cluster.worker.address},`),
    stdout,
  );
});

Deno.test("talosctl plan says when the folder sets no hostname for a node that it changes", async () => {
  await using cluster = await LyingCluster.start();
  await Deno.mkdir("worker");
  await Deno.writeTextFile("worker/label.yaml", "machine: {nodeLabels: {a: b}}");
  const { stdout } = await cluster.home.run(["plan"]);
  assert.ok(stdout.includes(`sets no hostname for w (${cluster.worker.address}), so`), stdout);
});

Deno.test("talosctl plan --remove erases nothing for a Node at another node's address", async () => {
  await using cluster = await namedCluster();
  const { first, worker, home } = cluster;
  addNode(cluster, "old-worker", worker.address);
  addNode(cluster, "old-cp", first.address, true);
  // This name looks like the worker's address.
  addNode(cluster, worker.address, "");
  for (const name of ["old-worker", "old-cp", worker.address]) {
    const { stdout } = await home.run(["plan", "--remove", name, "-o", "json"]);
    const removals = JSON.parse(stdout).steps
      .filter(({ action }: { action: string }) => action !== "configure");
    assert.deepEqual(removals.map(({ host }: { host: string }) => host), [name]);
    assert.match(removals[0].summary, /its disk will not be erased/);
  }
});

Deno.test("talosctl plan refuses to remove an address that two nodes share", async () => {
  await using cluster = await namedCluster();
  const { worker, home } = cluster;
  addNode(cluster, "old-worker", worker.address);
  const { code, stdout, stderr } = await home.run(["plan", "--remove", worker.address]);
  assert.equal(code, 1);
  assert.match(stderr, /several nodes have this address \(w, old-worker\)/);
  assert.doesNotMatch(stdout, /erase STATE/);
});

Deno.test("talosctl plan refuses a --remove that could also mean a renamed machine's old Node", async () => {
  await using cluster = await LyingCluster.start();
  const { worker, home } = cluster;
  await Deno.mkdir("worker");
  await Deno.writeTextFile("worker/name.yaml", "machine: {network: {hostname: new}}");
  worker.says = { state: { nodeName: "new" } };
  worker.nodeName = "new";
  addNode(cluster, "new", worker.address);
  const { code, stderr } = await home.run(["plan", "--remove", "w"]);
  assert.equal(code, 1);
  assert.match(stderr, /could be Node new or Node w; .*kubectl delete node w/);
  assert.match((await home.run(["plan", "--remove", "new"])).stdout, /EPHEMERAL on new at/);
});

Deno.test("talosctl sync sends a machine's old name with the change that renames it", async () => {
  await using cluster = await LyingCluster.start();
  const { worker, home } = cluster;
  await Deno.mkdir("worker");
  await Deno.writeTextFile("worker/name.yaml", "machine: {network: {hostname: new}}");
  const stdinLine = async () => {
    worker.nodeName = "other";
    return "yes";
  };
  const { stdout, stderr } = await home.run(["sync"], {}, { interactive: true, stdinLine });
  assert.match(stdout, /rename the machine at \S+ from w to new/);
  assert.match(stderr, /meant for node w, but this machine is other/);
  assert.ok(!worker.takeMethods().includes("ApplyConfiguration"));
});

Deno.test("talosctl sync sends no configuration, even as a dry run, to a swapped node", async () => {
  await using cluster = await namedCluster();
  const { first, second, worker, home } = cluster;
  await writeHosts({ cp1: second, cp2: first, w: worker });
  const { code, stderr } = await home.run(["sync", "--yes"]);
  assert.equal(code, 1);
  assert.match(stderr, /cp1: the machine at \S+ is cp2, not cp1; correct its ip/);
  for (const machine of [first, second]) {
    const sent = machine.takeMethods().filter((one) => /^(Check|ApplyConfiguration)$/.test(one));
    assert.deepEqual(sent, []);
  }
});

Deno.test("talosctl sync changes nothing if another machine takes an address after the plan", async () => {
  for (const host of ["w", "cp2"]) {
    await using cluster = await LyingCluster.start();
    const { first, second, worker, home } = cluster;
    // Without quorum, a control plane's member is removed before the machine is reset.
    if (host === "cp2") second.says = { state: { etcd: EtcdState.NO_QUORUM } };
    const stdinLine = async () => {
      second.nodeName = worker.nodeName = "other";
      return "yes";
    };
    const words = ["sync", "--remove", host, "--allow-data-loss"];
    const { code, stderr } = await home.run(words, {}, { interactive: true, stdinLine });
    assert.equal(code, 1);
    assert.ok(stderr.includes(`meant for node ${host}, but this machine is other`), stderr);
    const methods = [first, second, worker].flatMap((machine) => machine.takeMethods());
    assert.deepEqual(methods.filter((one) => /^(Reset|EtcdRemoveMemberByID)$/.test(one)), []);
  }
});

Deno.test("talosctl refuses to change another machine at the address of a folder's host", async () => {
  await using cluster = await namedCluster();
  const { second, worker, home } = cluster;
  await Deno.writeTextFile("w.yaml", worker.config);
  worker.nodeName = "other";
  const commands = {
    Reset: "reset --graceful=false --wait=false",
    Upgrade: "upgrade --image installer:v1 --wait=false",
    ApplyConfiguration: "apply-config -f w.yaml",
    ServiceRestart: "service kubelet restart",
  };
  for (const [method, command] of Object.entries(commands)) {
    const run = (nodes: string) => home.run(["--folder", ".", "-n", nodes, ...command.split(" ")]);
    const { code, stderr } = await run("w");
    assert.equal(code, 1, command);
    assert.match(stderr, /meant for node w, but this machine is other/, command);
    assert.ok(!worker.takeMethods().includes(method), command);
    await run(worker.address);
    assert.ok(worker.takeMethods().includes(method), command);
  }
  // Each of several nodes is asked for its own name.
  await home.run(["--folder", ".", "-n", "cp2,w", "service", "kubelet", "restart"]);
  assert.ok(second.takeMethods().includes("ServiceRestart"));
  assert.ok(!worker.takeMethods().includes("ServiceRestart"));
});

Deno.test("talosctl etcd rejoin refuses another machine at the address of a folder's endpoint", async () => {
  await using cluster = await namedCluster();
  cluster.second.nodeName = "other";
  const { stderr } = await cluster.home.run("--folder . -e cp2 etcd rejoin --yes".split(" "));
  assert.match(stderr, /meant for node cp2, but this machine is other/);
});

testsWith("etcd")(
  "talosctl backup restore erases no member if one is another machine",
  async () => {
    await using cluster = await LyingCluster.start();
    await using etcd = await TestEtcd.make();
    const member = await etcd.start({ name: "a" });
    await etcd.healthy(member);
    using client = etcd.client(member);
    await Deno.writeFile("db", ReadableStream.from(snapshot(client)));
    const { first, second } = cluster;
    second.nodeName = "other";
    const command = "backup restore db --force --yes --allow-other-cas --timeout 1s";
    const { code, stderr } = await cluster.run([first], command);
    assert.equal(code, 1);
    assert.match(stderr, /meant for node cp2, but this machine is other/);
    // Without a body, the method only asks whether the node has data.
    const erasures = first.received.filter(({ method, body }) => method === "EtcdErase" && body);
    assert.deepEqual(erasures, []);
  },
);

Deno.test("talosctl changes no node through a virtual IP, as a node or as the endpoint", async () => {
  await using cluster = await LyingCluster.start();
  const { first, second } = cluster;
  second.virtualIps = [second.address];
  for (const command of ["reboot --wait=false", "shutdown --wait=false", "etcd leave"]) {
    const runs = [
      await cluster.run([first], `${command} -n ${second.address}`),
      await cluster.run([second], command),
    ];
    for (const { code, stderr } of runs) {
      assert.equal(code, 1, command);
      assert.match(stderr, /through the virtual IP .* it is now on cp2/, command);
    }
  }
  assert.deepEqual(second.takeMethods(), []);
  // The virtual IP may still forward a change, and serve calls that only read.
  assert.equal((await cluster.run([second], `reboot --wait=false -n ${first.address}`)).code, 0);
  assert.equal((await cluster.run([second], "etcd members")).code, 0);
});

Deno.test("talosctl sync --remove stops if a node goes silent without confirming the erase", async () => {
  await using cluster = await LyingCluster.start();
  const { worker, home } = cluster;
  // There is no Kubernetes to delete a Node from.
  cluster.nodes.pop();
  worker.stopsAfter = "Reset";
  const { code, stderr } = await home.run(["sync", "--yes", "--remove", "w", "--allow-data-loss"]);
  assert.equal(code, 1);
  assert.match(stderr, /the erase was started, but the node has not confirmed[^]*\nStopped: /);
});
