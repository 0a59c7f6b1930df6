/**
 * Opens the state.json of each provisioner. talosctl doesn't convert it, so it is the type of the
 * expected values that rejects most renamed keys.
 */
import assert from "node:assert/strict";
import { clusterNodeRows, clusterRows } from "../../cmd/talosctl/cluster/show.ts";
import {
  type ClusterState,
  findState,
  localEndpoint,
  namedCluster,
  type NodeState,
} from "../../cmd/talosctl/cluster/state.ts";
import { samplePath } from "./samples.ts";

function nodes(diskBytes: number): NodeState[] {
  const names = [["demo-master-1", "controlplane"], ["demo-worker-1", "join"]] as const;
  return names.map(([name, type], i): NodeState => ({
    name,
    type,
    address: `127.0.0.${2 + i}`,
    ip: `10.0.2.${15 + i}`,
    uuid: `00000000-0000-4000-8000-00000000000${1 + i}`,
    cpus: 2,
    memoryBytes: 2 ** 31,
    diskBytes,
  }));
}

const COMMON: Omit<ClusterState, "provisioner" | "nodes" | "processes"> = {
  name: "demo",
  hasKubernetes: true,
  network: { name: "demo", cidr: "10.0.2.0/24", gateway: "10.0.2.2", mtu: 1500 },
  endpoint: "https://127.0.0.1:16443",
  talosconfig: { path: "/home/user/.talos/config", context: "demo" },
  kubeconfig: { path: "/home/user/.kube/config", context: "admin@demo" },
};

Deno.test("findState() reads a saved cluster of virtual machines", async () => {
  const expected: ClusterState = {
    ...COMMON,
    provisioner: "qemu",
    nodes: nodes(6 * 2 ** 30),
    processes: [
      { role: "switch", pid: 5000001, started: "12345" },
      { role: "config-server", pid: 5000002, started: "12345" },
      { role: "qemu", pid: 5000003, started: "12345" },
    ],
    unfinished: { kubeconfig: "/home/user/.kube/config" },
    unconfigured: ["demo-worker-1"],
    suspended: ["demo-master-1"],
  };
  const state = await findState(samplePath("clusters/qemu"));
  assert.deepEqual(state, expected);
  assert.deepEqual(namedCluster(state), {
    talosconfig: "/home/user/.talos/config",
    context: "demo",
    kubectlFlags: ["--kubeconfig", "/home/user/.kube/config", "--context", "admin@demo"],
  });
  assert.deepEqual(
    clusterRows(state).map(([, value]) => value),
    ["qemu", "demo", "demo", "10.0.2.0/24", "10.0.2.2", "1500", "https://127.0.0.1:16443"],
  );
  assert.deepEqual(
    clusterNodeRows(state)[2],
    ["demo-worker-1", "join", "10.0.2.16", "2.00", "2.1 GB", "6.4 GB", "127.0.0.3"],
  );
});

Deno.test("findState() reads a saved cluster of containers that belongs to a folder", async () => {
  const expected: ClusterState = {
    ...COMMON,
    provisioner: "container",
    nodes: nodes(0),
    processes: [
      { role: "network", pid: 5000001, started: "12345" },
      { role: "container", pid: 5000002, started: "12345" },
    ],
    folder: "/home/user/demo",
    hasBlankNodes: true,
    containers: {
      network: {
        cidr: "10.0.2.0/24",
        prefix: 24,
        gateway: "10.0.2.2",
        resolver: "10.0.2.3",
        firstMachine: "10.0.2.15",
        mtu: 1500,
        nameservers: ["192.0.2.53"],
        vip: "10.0.2.50",
      },
      balancerPort: 16443,
    },
  };
  const localCluster = samplePath("clusters/container");
  const state = await findState(localCluster);
  assert.deepEqual(state, expected);
  assert.deepEqual(namedCluster(state), { folder: "/home/user/demo" });
  assert.equal(await localEndpoint({ data: { localCluster } }), "https://127.0.0.1:16443");
});
