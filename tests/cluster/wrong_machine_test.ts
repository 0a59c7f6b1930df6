/**
 * Commands never erase or configure the wrong machine, and notice an erase that fails. Each test
 * continues with the previous one's cluster.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { TYPES } from "$lib/kube/mod.ts";
import { Operator } from "./_sync.ts";
import { unlist } from "./_three_control_planes.ts";
import { ContainerCluster, containerTest, eventually, VIP } from "./containers.ts";

const MASTER = "test-master-1";
const FIRST = "test-worker-1";
const SECOND = "test-worker-2";
const SPARE_IP = "10.0.2.30";

let cluster: ContainerCluster;
let operator: Operator;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

const ipOf = (name: string) => cluster.node(name).ip;

function savedConfig(name: string): Promise<string> {
  return Deno.readTextFile(join(cluster.path(name, "state"), "config.yaml"));
}

/** Asserts that `work` neither stops these machines nor changes their configurations. */
async function assertUntouched(names: string[], work: () => Promise<void>): Promise<void> {
  const read = () =>
    Promise.all(names.map(async (name) => ({
      isOn: await cluster.isOn(name),
      boots: await cluster.boots(name),
      config: await savedConfig(name),
      wasReset: (await cluster.console(name)).includes("reset requested"),
    })));
  const before = await read();
  await work();
  assert.deepEqual(await read(), before);
}

async function nodeNames(): Promise<string[]> {
  const { items } = await cluster.kubectl.get("nodes");
  return items.map((node: { metadata: { name: string } }) => node.metadata.name);
}

function interfacesWith(address: string): object[] {
  const routes = [{ network: "0.0.0.0/0", gateway: "10.0.2.2" }];
  return [{ interface: "eth0", cidr: `${address}/24`, routes }];
}

/** Moves the machine at `from` to another address, without telling the folder. */
async function move(from: string, to: string): Promise<void> {
  const value = interfacesWith(to);
  const patch = JSON.stringify([{ op: "add", path: "/machine/network/interfaces", value }]);
  const flags = ["--skip-trial", "--force", "--wait=false"];
  // The response may not arrive, because the address changes.
  await operator.run(["-n", from, "patch", "mc", ...flags, "-p", patch]);
  await eventually(() => operator.expect(0, "-n", to, "version"));
}

containerTest("a control plane with a virtual IP and two workers form a cluster", async () => {
  cluster = await ContainerCluster.create({ blank: true, workers: 2, vip: true });
  operator = new Operator(cluster);
  // Locally, each address is reached through its own loopback address, which TLS would reject.
  const certSANs = cluster.nodes.map(({ address }) => address.split(":")[0]);
  operator.write("worker/loopback.yaml", { machine: { certSANs } });
  await operator.sync(["--new", cluster.names.join()]);
  await cluster.fetchKubeconfig();
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
}, { startsMachine: true });

containerTest("talosctl reads through a virtual IP, but refuses to change a node", async () => {
  await eventually(() => operator.expect(0, "-n", VIP, "version"));
  await assertUntouched([MASTER], async () => {
    for (const words of [["reboot"], ["reset", "--graceful=false"]]) {
      const text = await operator.expect(1, "-n", VIP, ...words);
      assert.match(text, /virtual IP 10\.0\.2\.50.* on test-master-1, .* --nodes 10\.0\.2\.15/);
    }
  });
});

containerTest("sync --remove only deletes a Node that claims another node's address", async () => {
  const claims = {
    "old-1": `${ipOf(FIRST)}:50000`,
    "old-2": `${ipOf(MASTER)}:50000`,
    "old-3": ipOf(FIRST),
    "old-4": ipOf(MASTER),
  };
  using kube = await cluster.kubeClient();
  for (const [name, address] of Object.entries(claims)) {
    const status = { addresses: [{ type: "InternalIP", address }] };
    await kube.create(TYPES.nodes, {}, {
      apiVersion: "v1",
      kind: "Node",
      metadata: { name },
      status,
    });
  }
  await assertUntouched(cluster.names, async () => {
    const text = await operator.sync(["--remove", Object.keys(claims).join()]);
    assert.equal(text.match(/^\d\. old-\d: .* will not be erased/gm)?.length, 4);
  });
  assert.deepEqual(await nodeNames(), cluster.names);
  assert.deepEqual(await cluster.memberNames(), [MASTER]);
});

containerTest("after two workers swap addresses, neither gets the other's changes", async () => {
  await move(ipOf(FIRST), SPARE_IP);
  await move(ipOf(SECOND), ipOf(FIRST));
  await move(SPARE_IP, ipOf(SECOND));
  await assertUntouched([FIRST, SECOND], async () => {
    const text = await operator.expect(1, "sync", "--yes");
    assert.match(text, /test-worker-1: the machine at 10\.0\.2\.16 is test-worker-2, not /);
    assert.match(text, /test-worker-2: the machine at 10\.0\.2\.17 is test-worker-1, not /);
    const label = "{machine: {nodeLabels: {a: b}}}";
    for (const words of [["reset"], ["patch", "mc", "-p", label]]) {
      const refusal = await operator.expect(1, "--folder", ".", "-n", FIRST, ...words);
      assert.match(refusal, /meant for node test-worker-1, but this machine is test-worker-2/);
    }
  });
});

containerTest("sync --remove of a dead worker spares the one that has its address", async () => {
  await cluster.kill(FIRST);
  await assertUntouched([SECOND], async () => {
    // The entry of the other worker is still out of date, so leave it out.
    const text = await operator.sync(["--nodes-filter", FIRST, "--remove", FIRST]);
    assert.match(text, /test-worker-1: remove the failed node .* is test-worker-2, not /);
  });
  assert.deepEqual(await nodeNames(), [MASTER, SECOND]);
});

containerTest("plan shows a rename if the machine's name belongs to no other entry", async () => {
  // The entry of the first worker has the address that the second one has now.
  unlist(operator, SECOND);
  const text = await operator.expect(2, "plan");
  assert.match(text, /rename the machine at 10\.0\.2\.16 from test-worker-2 to test-worker-1/);
});

containerTest("sync --remove stops if the erase fails, and is done once it works", async () => {
  const network = { hostname: SECOND, interfaces: interfacesWith(ipOf(FIRST)) };
  operator.write(`node/${FIRST}/network.yaml`, { machine: { network } });
  await operator.sync();
  // The node's root is not this host's root, so it can't empty this directory.
  const locked = join(cluster.path(SECOND, "var"), "locked");
  await Deno.mkdir(locked);
  await Deno.writeTextFile(join(locked, "file"), "");
  const boots = await cluster.boots(SECOND);
  const failure = await operator.expect(1, "sync", "--yes", "--remove", FIRST);
  assert.match(failure, /the reset failed, .*\/var\/locked[^]*\nStopped: /);
  assert.doesNotMatch(failure, /left the cluster|^Done: the/m);

  await Deno.remove(locked, { recursive: true });
  await eventually(async () => assert.ok(await cluster.boots(SECOND) > boots));
  await eventually(async () => assert.deepEqual(await cluster.readyNodes(), [MASTER, SECOND]));
  const text = await operator.sync(["--remove", FIRST]);
  assert.match(text, /erase STATE and EPHEMERAL on test-worker-2 at 10\.0\.2\.16/);
  await eventually(async () => assert.ok(!await cluster.isOn(SECOND)));
  for (const volume of ["var", "state"] as const) {
    assert.deepEqual(await Array.fromAsync(Deno.readDir(cluster.path(SECOND, volume))), []);
  }
});
