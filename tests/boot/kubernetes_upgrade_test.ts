/**
 * Tests the installation, upgrade and rollback of a control plane behind a tagged VLAN on a bond:
 * the cluster keeps its data. Each test continues with the machine of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { renamedInstaller } from "../support/altered_releases.ts";
import { type CdNode, startCdNode } from "../support/cd_node.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { Kubectl } from "../support/kubectl.ts";
import {
  AGNHOST,
  bootstrap,
  CLUSTER_MS,
  clusterConfig,
  clusterTest,
  type ClusterUsers,
  LONG_TRIAL,
  NODE_NAME,
  untilHealthy,
} from "../support/kubernetes.ts";
import { BOOT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { serveClusterImages, type ServedImages } from "../support/served_images.ts";
import { addTag, removeTag, type TaggedNetwork, taggedNetwork } from "../support/tagged_network.ts";
import { respondingPods, untilWorkloadReady, WORKLOAD } from "../support/workload.ts";

const NEXT_TAG = "v0.6.2";
const NEXT = `${REPOSITORY}:${NEXT_TAG}`;
const VLAN = 7;
/** Each attempt starts a process, which takes CPU time from the machine. */
const POLL_MS = 3_000;
const unless = await diskSkipReason();

let directory: string;
let served: ServedImages;
let network: TaggedNetwork;
let machine: CdNode;
let cluster: ClusterUsers;
/** Times at which preStop hooks called `hookServer`, as Unix time in milliseconds. */
const preStopCalls: number[] = [];
let hookServer: Deno.HttpServer<Deno.NetAddr>;
let before: unknown;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "kubernetes-upgrade-test-" });
  hookServer = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, () => {
    preStopCalls.push(Date.now());
    return new Response("farewell");
  });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await network?.[Symbol.asyncDispose]();
  await served?.[Symbol.asyncDispose]();
  await hookServer.shutdown();
  await Deno.remove(directory, { recursive: true });
});

/**
 * A namespace without Pod Security restrictions, since the baseline policy forbids a host in
 * lifecycle hooks.
 */
const PRIVILEGED_NAMESPACE = {
  apiVersion: "v1",
  kind: "Namespace",
  metadata: { name: "lenient", labels: { "pod-security.kubernetes.io/enforce": "privileged" } },
};

/** Returns a Deployment whose pod calls this port of the host in its preStop hook. */
function preStopDeployment(port: number) {
  const labels = { app: "polite" };
  const preStop = { httpGet: { host: "10.0.2.2", port, path: "/" } };
  const container = { name: "agnhost", image: AGNHOST, args: ["pause"], lifecycle: { preStop } };
  return {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name: "polite", namespace: PRIVILEGED_NAMESPACE.metadata.name },
    spec: {
      selector: { matchLabels: labels },
      template: { metadata: { labels }, spec: { containers: [container] } },
    },
  };
}

/** Returns the UIDs of objects and the etcd members, which an upgrade must not change. */
async function clusterIdentity(): Promise<unknown> {
  const { kubectl, talosctl } = cluster;
  const { items } = await kubectl.get("-A", "nodes,namespaces,deployments,services");
  return {
    // deno-lint-ignore no-explicit-any
    uids: items.map(({ kind, metadata }: any) => `${kind} ${metadata.name} ${metadata.uid}`),
    members: (await talosctl.print(["etcd", "members"])).split("\n").map((row) =>
      row.trim().split(/ {2,}/).slice(0, 3)
    ),
  };
}

/** Waits until a release is permanent and all pods are running again. */
async function untilRunsRelease(tag: string, from: number): Promise<void> {
  const { node, talosctl } = cluster;
  await node.vm.until(BOOTED, BOOT_MS, from);
  await until(
    async () => {
      const { spec } = JSON.parse(await talosctl.print(["get", "upgradestatus", "-o", "json"]));
      assert.deepEqual([spec.version, spec.state], [tag, "permanent"]);
    },
    CLUSTER_MS,
    node.vm,
    POLL_MS,
  );
  await untilHealthy(cluster);
  await untilWorkloadReady(cluster);
  await cluster.until(async () => {
    assert.equal((await respondingPods(cluster, "web.default.svc.cluster.local")).length, 2);
  });
  assert.deepEqual(await clusterIdentity(), before);
}

Deno.test("removeTag() reverts addTag(), and returns undefined for other VLANs", () => {
  const packet = Uint8Array.from([0, 0, 0, 15, ...Array(12).fill(1), 8, 0, 9]);
  const tagged = addTag(packet, VLAN);
  assert.deepEqual([...tagged.subarray(0, 4)], [0, 0, 0, 19]);
  assert.deepEqual(removeTag(tagged, VLAN), packet);
  assert.equal(removeTag(tagged, VLAN + 1), undefined);
  assert.equal(removeTag(packet, VLAN), undefined);
});

clusterTest("a machine behind a tagged VLAN on a bond installs itself and runs pods", async () => {
  network = await taggedNetwork(directory, VLAN);
  served = await serveClusterImages(join(directory, "registry"), ["agnhost"]);
  const bond = { interfaces: ["eth0", "eth1"], mode: "active-backup", miimon: 100 };
  machine = await startCdNode(directory, {
    adapters: network.adapters,
    cdArguments: ["bond=bond0:eth0,eth1:mode=active-backup,miimon=100", `vlan=bond0.${VLAN}:bond0`],
    sizeBytes: 12 * 2 ** 30,
    kernelArguments: [LONG_TRIAL],
    memoryMib: 4096,
    ports: [6443],
    config: (yaml) => clusterConfig(yaml, served),
    change: (document) =>
      document.setIn(["machine", "network", "interfaces"], [
        { interface: "bond0", bond, vlans: [{ vlanId: VLAN, dhcp: true }] },
      ]),
  });
  const { node, user } = machine;
  cluster = {
    node,
    talosctl: user,
    kubectl: new Kubectl(served.kubectl, join(user.home, "kubeconfig")),
    until: (attempt, timeoutMs = CLUSTER_MS) => until(attempt, timeoutMs, node.vm, POLL_MS),
  };
  await machine.configure();
  const { index } = await node.vm.until(/reboot requested by installation/, UPGRADE_MS);
  await node.vm.until(BOOTED, BOOT_MS, index);
  await bootstrap(cluster);
  await untilHealthy(cluster);
  await cluster.kubectl.apply(
    ...WORKLOAD,
    PRIVILEGED_NAMESPACE,
    preStopDeployment(hookServer.addr.port),
  );
  await untilWorkloadReady(cluster);
  await cluster.until(async () => {
    const { status } = await cluster.kubectl.get(
      "-n",
      PRIVILEGED_NAMESPACE.metadata.name,
      "deployment/polite",
    );
    assert.equal(status.readyReplicas, 1);
  });
  before = await clusterIdentity();
}, { startsMachine: true, unless });

clusterTest("an upgrade that would erase the only etcd member is rejected", async () => {
  machine.images[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(directory, NEXT_TAG));
  const args = ["upgrade", "--wait=false", "--image", NEXT, "--preserve=false"];
  const { code, stderr } = await cluster.talosctl.run(args);
  assert.equal(code, 1);
  assert.match(stderr, /this node is the only etcd member/);
  assert.deepEqual(await clusterIdentity(), before);
}, { unless });

clusterTest(
  "an upgrade cordons the node, runs preStop hooks, keeps the cluster's objects and uncordons the node",
  async () => {
    const { talosctl, kubectl } = cluster;
    const from = (await machine.node.vm.console()).length;
    await talosctl.print(["upgrade", "--wait=false", "--image", NEXT, "--preserve"]);
    // The API server stops seconds after the node is cordoned.
    await cluster.node.vm.until(RegExp(`node "${NODE_NAME}" is the only node`), BOOT_MS, from);
    await cluster.node.vm.until(
      new RegExp(`installer: ${NEXT_TAG} is installed on /dev/vda`),
      CLUSTER_MS,
      from,
    );
    assert.equal(preStopCalls.length, 1);
    await untilRunsRelease(NEXT_TAG, from);
    await cluster.node.vm.until(RegExp(`node "${NODE_NAME}" is uncordoned`), BOOT_MS, from);
    assert.equal((await kubectl.get("node", NODE_NAME)).spec.unschedulable, undefined);
  },
  { unless },
);

clusterTest("a rollback boots the previous release and keeps the cluster", async () => {
  const from = (await machine.node.vm.console()).length;
  const { spec } = JSON.parse(
    await cluster.talosctl.print(["get", "upgradestatus", "-o", "json"]),
  );
  await cluster.talosctl.print(["rollback", "--wait=false"]);
  await untilRunsRelease(spec.other, from);
}, { unless });

clusterTest("an upgrade right after a reboot unmounts /var while pods are starting", async () => {
  const { node, talosctl } = cluster;
  const from = (await machine.node.vm.console()).length;
  await talosctl.print(["reboot", "--wait=false"]);
  await node.vm.until(BOOTED, BOOT_MS, from);
  // The root filesystem of a container that outlives containerd keeps /var busy.
  await cluster.until(async () => {
    assert.match(await talosctl.print(["read", "/proc/mounts"]), /\/k8s\.io\/\w+\/rootfs /);
  }, BOOT_MS);
  // etcd and the API server may not respond yet.
  await talosctl.print(["upgrade", "--wait=false", "--image", NEXT, "--force"]);
  const end = /reboot requested by upgrade|upgrade failed: .*\s/;
  const [result] = await node.vm.until(end, CLUSTER_MS, from);
  assert.equal(result, "reboot requested by upgrade");
}, { unless });
