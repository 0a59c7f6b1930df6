/**
 * Tests three control planes with a virtual IP address, and a worker: nodes are lost, disconnected,
 * reset and replaced, and etcd is restored. Each test continues with the previous one's cluster.
 */
// @size ci, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { isSerious } from "$lib/diagnosis/mod.ts";
import { CONTROL_PLANE, PROXY } from "../../cmd/talosctl/kubernetes/images.ts";
import { ContainerCluster, containerTest, eventually, VIP } from "./containers.ts";
import { dropPackets, why } from "./_why.ts";
import type { NodeStatus } from "../../cmd/talosctl/output/status.ts";

const MASTERS = ["10.0.2.15", "10.0.2.16", "10.0.2.17"] as const;
const [FIRST] = MASTERS;
const WORKER = "10.0.2.18";
const ERASE_VAR = ["--graceful=false", "--reboot", "--system-labels-to-wipe", "EPHEMERAL"];
/** The long tests start with the same images under the tag of another patch release. */
const START_VERSION = Deno.env.get("TEST_SIZE") === "long"
  ? KUBERNETES_VERSION.replace(/\d+$/, "0")
  : KUBERNETES_VERSION;

let cluster: ContainerCluster;
/** The UID of the marker. It stays the same unless the cluster loses its data. */
let uid: string;
/** The last text that was written to the marker. */
let written: string;
/** The control plane that is lost, and the ID of its etcd member. */
let lost: { readonly address: string; readonly member: string | undefined };

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

function othersThan(address: string): string[] {
  return MASTERS.filter((other) => other !== address);
}

async function write(text: string): Promise<void> {
  await eventually(() => cluster.writeMarker(text));
  written = text;
}

/** Returns the addresses of the nodes that answer `memory`. */
async function answering(nodes: readonly string[]): Promise<string[]> {
  const table = await cluster.user.print(["-n", nodes.join(), "memory"]);
  return table.trimEnd().split("\n").slice(1).map((line) => line.split(/\s+/)[0] ?? "").toSorted();
}

/** Returns the one of these nodes that has the virtual IP address. */
async function vipHolder(nodes: readonly string[]): Promise<string> {
  const table = await cluster.user.print(["-n", nodes.join(), "interfaces"]);
  const rows = table.split("\n").filter((line) => line.includes(` ${VIP}/`));
  assert.equal(rows.length, 1, table);
  return rows[0]!.split(" ")[0]!;
}

/** Waits until the cluster has all its nodes and its data. */
async function assertComplete(): Promise<void> {
  await eventually(async () => {
    assert.deepEqual(await cluster.readyNodes(), cluster.names);
    assert.deepEqual(await cluster.memberNames(), MASTERS.map((ip) => cluster.node(ip).name));
    assert.deepEqual(await cluster.readMarker(), { uid, written });
  });
}

/** Waits until a control plane is a voting member of etcd with another ID than `before`. */
function untilNewMember(address: string, before: string | undefined): Promise<void> {
  return eventually(async () => assert.notEqual((await cluster.members()).get(address), before));
}

containerTest("three control planes, one of type init, and a worker become Ready", async () => {
  const flags = ["--with-init-node", "--kubernetes-version", START_VERSION];
  const alias = (name: string) => name.replace(`:v${KUBERNETES_VERSION}`, `:v${START_VERSION}`);
  cluster = await ContainerCluster.create({ masters: 3, workers: 1, vip: true, flags, alias });
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
  assert.deepEqual(await answering([...MASTERS, WORKER]), [...MASTERS, WORKER]);
  await write("first");
  ({ uid } = await cluster.readMarker());
  await assertComplete();
}, { size: "every", startsMachine: true });

containerTest("the virtual IP address moves when its control plane is lost", async () => {
  const address = await vipHolder(MASTERS);
  lost = { address, member: (await cluster.members()).get(address) };
  await cluster.kill(address);
  const { program, kubeconfig } = cluster.kubectl;
  written = "after the loss";
  await eventually(async () => {
    const { code, stderr } = await cluster.inNetwork([
      ...[program, "--kubeconfig", kubeconfig, "--server", `https://${VIP}:6443`],
      ...["--request-timeout", "5s", "patch", "configmap", "note"],
      ...["--patch", JSON.stringify({ data: { written } })],
    ]);
    assert.equal(code, 0, stderr);
  });
  await eventually(() => vipHolder(othersThan(address)));
});

containerTest("a graceful reset of a control plane is refused while another is down", async () => {
  const others = othersThan(lost.address);
  await assert.rejects(
    cluster.talosctl(others[0]!, "reset", "--wait=false", "--graceful"),
    /etcd member \w+ is unhealthy, and .* requires every member/,
  );
  assert.deepEqual(await answering(others), others);
});

containerTest("a blank node replaces the lost control plane", async () => {
  await cluster.erase(lost.address);
  await cluster.start(lost.address);
  await eventually(async () => {
    const { causes } = await why(cluster, "-e", cluster.node(othersThan(lost.address)[0]!).address);
    const own = causes.find(({ nodes }) => nodes.includes(lost.address));
    assert.equal(own?.code, "node.untrusted", JSON.stringify(causes));
  });
  await cluster.configure(lost.address);
  await untilNewMember(lost.address, lost.member);
  await assertComplete();
});

containerTest("a disconnected etcd leader is replaced, and follows when it is back", async () => {
  const members = await cluster.members();
  const leader = await cluster.leader();
  const cut = MASTERS.find((address) => members.get(address) === leader)!;
  await cluster.setLink(cut, false);
  try {
    await eventually(async () => assert.notEqual(await cluster.leader(othersThan(cut)), leader));
    await write("without the leader");
  } finally {
    await cluster.setLink(cut, true);
  }
  await eventually(async () => {
    assert.notEqual(await cluster.leader(), leader);
    assert.deepEqual(await cluster.members(), members);
  });
  await assertComplete();
});

containerTest("why advises no restore for one etcd member that is cut off", async () => {
  const cut = MASTERS[2];
  const status = async (): Promise<NodeStatus[]> =>
    (await cluster.user.run(["status", "-o", "json"])).stdout.split(/^(?=\{)/m).map((one) =>
      JSON.parse(one)
    );
  await eventually(async () =>
    assert.deepEqual(
      (await status()).map(({ node, etcd, ready }) => [node, etcd, ready]),
      [...MASTERS.map((node) => [node, "healthy", true]), [WORKER, "", true]],
    )
  );
  {
    await using _peers = await dropPackets(cluster, cut, "tcp dport 2380", "tcp sport 2380");
    await using _api = await dropPackets(cluster, WORKER, "tcp dport 50000");
    await eventually(async () => {
      // The endpoint is the member that is cut off, so others have to list the nodes.
      const { causes } = await why(cluster, "-e", cluster.node(cut).address);
      const found = causes.map(({ code, nodes }) => `${code} ${nodes}`);
      assert.ok(found.includes(`etcd.peersUnreachable ${cut}`), JSON.stringify(causes));
      assert.ok(found.includes(`node.apiUnreachable ${WORKER}`), JSON.stringify(causes));
      assert.match(
        JSON.stringify(causes),
        /responds to full-size pings; checked from \S+ port 50000/,
      );
      assert.doesNotMatch(causes.map(({ remedy }) => remedy).join(), /snapshot|bootstrap|reset/);
    });
  }
  await assertComplete();
});

containerTest("why names a worker that is cordoned or deleted", async () => {
  const { name } = cluster.node(WORKER);
  const expect = (code: string) =>
    eventually(async () => {
      const { causes } = await why(cluster, "-e", cluster.node(FIRST).address);
      const found = causes.filter(isSerious).map(({ code, nodes }) => `${code} ${nodes}`);
      assert.ok(found.includes(`${code} ${WORKER}`), JSON.stringify(causes));
    });
  await cluster.kubectl.print(["cordon", name]);
  await expect("node.allCordoned");
  await cluster.kubectl.print(["delete", "node", name]);
  await expect("node.notRegistered");
  await cluster.talosctl(WORKER, "service", "kubelet", "restart");
  await assertComplete();
});

containerTest("a control plane and a worker leave with a reset, and join again", async () => {
  const leaving = [MASTERS[1], WORKER];
  const member = (await cluster.members()).get(MASTERS[1]);
  await Promise.all(leaving.map(async (node) => {
    await eventually(() => cluster.talosctl(node, "reset", "--wait=false", "--graceful"));
    await eventually(async () => assert.ok(!await cluster.isOn(node), `${node} still runs`));
  }));
  const staying = othersThan(MASTERS[1]).map((address) => cluster.node(address).name);
  await eventually(async () => {
    assert.deepEqual(await cluster.memberNames(), staying);
    const nodes = await cluster.kubectl.print(["get", "nodes", "-o", "name"]);
    assert.deepEqual(nodes.trimEnd().split("\n"), staying.map((name) => `node/${name}`));
  });
  for (const node of leaving) await cluster.start(node);
  for (const node of leaving) await cluster.configure(node);
  await untilNewMember(MASTERS[1], member);
  await assertComplete();
});

containerTest("upgrade-k8s replaces each component on three control planes in turn", async () => {
  const output = await cluster.talosctl(FIRST, "upgrade-k8s", "--wait-timeout", "5m");
  const inTurn = CONTROL_PLANE.flatMap(({ name }) => MASTERS.map(() => name));
  assert.deepEqual(output.match(/[\w-]+(?= pod to be updated$)/gm), inTurn, output);
  const tags = (images: string) => images.match(/(?<=:v)[\d.]+/g);
  for (const component of [...CONTROL_PLANE, PROXY]) {
    const images = await cluster.kubectl.print([
      ...["get", "pods", "-n", "kube-system", "-l", `k8s-app=${component.name}`],
      ...["-o", "jsonpath={.items[*].spec.containers[0].image}"],
    ]);
    const { length } = component === PROXY ? cluster.nodes : MASTERS;
    assert.deepEqual(tags(images), Array(length).fill(KUBERNETES_VERSION), images);
  }
  for (const node of cluster.names) {
    const image = await cluster.talosctl(node, "read", "/var/lib/kubelet/last-image");
    assert.deepEqual(tags(image), [KUBERNETES_VERSION], node);
  }
  await assertComplete();
}, { size: "long" });

containerTest("the init node rejoins the cluster after losing /var", async () => {
  const before = await cluster.members();
  await cluster.talosctl(FIRST, "reset", "--wait=false", ...ERASE_VAR);
  await untilNewMember(FIRST, before.get(FIRST));
  await assertComplete();
  const after = await cluster.members();
  for (const address of othersThan(FIRST)) assert.equal(after.get(address), before.get(address));
}, { size: "long" });

containerTest("a snapshot restores the cluster after all control planes lost /var", async () => {
  const snapshot = join(cluster.user.home, "etcd.db");
  await cluster.talosctl(FIRST, "etcd", "snapshot", snapshot);
  assert.match(await cluster.user.print(["etcd", "check-snapshot", snapshot]), /is intact/);
  const damaged = join(cluster.user.home, "damaged.db");
  await Deno.writeFile(damaged, (await Deno.readFile(snapshot)).fill(0, 2 * 4096).subarray(0, -32));
  await eventually(() => cluster.writeMarker("not in the snapshot"));
  await Promise.all(MASTERS.map(async (node) => {
    const boots = await cluster.boots(node);
    await cluster.talosctl(node, "reset", "--wait=false", ...ERASE_VAR);
    await eventually(async () => assert.ok(await cluster.boots(node) > boots));
  }));
  const restore = (...args: string[]) =>
    cluster.talosctl(MASTERS[2], "bootstrap", "--recover-from", ...args);
  await eventually(() => assert.rejects(restore(damaged), /add --recover-skip-hash-check/));
  await assert.rejects(restore(damaged, "--recover-skip-hash-check"), /the snapshot is damaged/);
  await eventually(async () =>
    assert.match(await cluster.talosctl(MASTERS[2], "get", "problems"), /etcd\.restoreFailed/)
  );
  assert.match(await restore(snapshot), /etcd was restored/);
  await assertComplete();
  // The snapshot says that all nodes are Ready. A new lease shows that a kubelet has returned.
  const restoredAt = Date.now();
  await eventually(async () => {
    const { items } = await cluster.kubectl.get("leases", "-n", "kube-node-lease");
    assert.equal(items.length, cluster.nodes.length);
    for (const { spec } of items) assert.ok(Date.parse(spec.renewTime) > restoredAt);
  });
});
