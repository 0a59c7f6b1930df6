/**
 * Tests that node names, the endpoint and the cluster survive when machines lose their data.
 * Each test continues with the previous one's cluster.
 */
// @size all, long
import assert from "node:assert/strict";
import { run } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { ContainerCluster, containerTest, eventually, VIP } from "./containers.ts";

const MASTERS = ["10.0.2.15", "10.0.2.16", "10.0.2.17"] as const;
const WORKER = "10.0.2.18";

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

const nameOf = (address: string) => cluster.node(address).name;
const nodeOf = (address: string) => cluster.kubectl.get("node", nameOf(address));

/** Erases /var of a node, and waits until it boots again. */
async function eraseVar(node: string): Promise<void> {
  const boots = await cluster.boots(node);
  const flags = ["--graceful=false", "--reboot", "--system-labels-to-wipe", "EPHEMERAL"];
  await cluster.talosctl(node, "reset", "--wait=false", ...flags);
  await eventually(async () => assert.ok(await cluster.boots(node) > boots));
}

/** Waits until the kubelet of a node reaches the API server. */
async function untilJoined(node: string): Promise<void> {
  const sinceMs = Date.now();
  await eventually(async () => {
    const { spec } = await cluster.kubectl.get("lease", nameOf(node), "-n", "kube-node-lease");
    assert.ok(Date.parse(spec.renewTime) > sinceMs);
  });
}

async function vipHolder(): Promise<string> {
  const table = await cluster.user.print(["-n", MASTERS.join(), "interfaces"]);
  const rows = table.split("\n").filter((line) => line.includes(` ${VIP}/`));
  assert.equal(rows.length, 1, table);
  return rows[0]!.split(" ")[0]!;
}

containerTest("three control planes and a worker become Ready", async () => {
  cluster = await ContainerCluster.create({ masters: 3, workers: 1, vip: true });
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
}, { size: "every", startsMachine: true });

containerTest("a worker keeps its Node when /var is erased", async () => {
  const { metadata: { uid } } = await nodeOf(WORKER);
  await eraseVar(WORKER);
  await untilJoined(WORKER);
  assert.equal((await nodeOf(WORKER)).metadata.uid, uid);
});

containerTest(
  "a control plane whose Node was deleted gets its labels and taint again",
  async () => {
    const [node] = MASTERS;
    await cluster.kubectl.print(["delete", "node", nameOf(node)]);
    await cluster.talosctl(node, "service", "kubelet", "restart");
    await eventually(async () => {
      const { metadata, spec } = await nodeOf(node);
      assert.ok("node-role.kubernetes.io/control-plane" in metadata.labels);
      assert.match(JSON.stringify(spec.taints), /node-role.kubernetes.io\/control-plane/);
    });
  },
);

containerTest("the virtual IP address leaves a control plane whose API server fails", async () => {
  const holder = await vipHolder();
  const setFlags = (value: Record<string, string>) => {
    const patch = JSON.stringify([{ op: "add", path: "/cluster/apiServer/extraArgs", value }]);
    return cluster.talosctl(holder, "patch", "machineconfig", "--skip-trial", "--patch", patch);
  };
  await setFlags({ "authentication-token-webhook-config-file": "/missing" });
  await eventually(async () => assert.notEqual(await vipHolder(), holder));
  // The node hands over the address before the restart, and then declines to compete for it.
  await eventually(async () =>
    assert.match(await cluster.console(holder), /released because this node's API server/)
  );
  assert.notEqual(await vipHolder(), holder);
  await setFlags({});
});

containerTest("a blank machine says why it does not get the name of a Node", async () => {
  await cluster.kill(WORKER);
  await cluster.erase(WORKER);
  await cluster.start(WORKER);
  await cluster.configure(WORKER);
  const remedy = new RegExp(`kubectl delete node ${nameOf(WORKER)}`);
  await eventually(async () => {
    assert.match(
      await cluster.talosctl(MASTERS[1], "logs", "machined"),
      /Node (named )?"\S+" already exists/,
    );
    assert.match(await cluster.talosctl(WORKER, "service", "kubelet"), remedy);
  });
  await cluster.kubectl.print(["delete", "node", nameOf(WORKER)]);
  await untilJoined(WORKER);
}, { size: "long" });

containerTest(
  "a control plane without data refuses a bootstrap while the others are off",
  async () => {
    const [first, ...others] = MASTERS;
    await eventually(() => cluster.writeMarker("kept"));
    for (const node of MASTERS) await cluster.kill(node);
    await run("find", cluster.path(first, "var"), "-mindepth", "1", "-delete");
    await cluster.start(first);
    await eventually(() => assert.rejects(cluster.talosctl(first, "bootstrap"), /lost its data/));
    for (const node of others) await cluster.start(node);
    await eventually(async () => {
      assert.equal((await cluster.members()).size, MASTERS.length);
      assert.equal((await cluster.readMarker()).written, "kept");
    });
  },
);
