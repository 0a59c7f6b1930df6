/** Nodes with three networks. Each test continues with the cluster of the previous one. */
// @size long
import assert from "node:assert/strict";
import type { PatchOperation } from "$lib/config/mod.ts";
import { BRIDGE } from "../../cmd/talosctl/cluster/containers/network_process.ts";
import { explain, HOST, inside, set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const FIRST = "10.0.2.15";
const SECOND = "10.0.2.16";
const WORKER = "10.0.2.17";
const LIMIT_MS = 90_000;
const LONG = { size: "long" } as const;

let cluster: ContainerCluster;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

function test(name: string, node: string, fn: () => Promise<void>): void {
  containerTest(name, () => fn().catch((error) => explain(cluster, node, error)), LONG);
}

const soon = (attempt: () => Promise<unknown>) => eventually(attempt, LIMIT_MS);
const nodeOf = (ip: string) => cluster.kubectl.get("node", cluster.node(ip).name);
const remove = (path: string): PatchOperation => ({ op: "remove", path });
const listening = (node: string) => cluster.talosctl(node, "netstat", "--listening");

function patch(node: string, change: PatchOperation[]): Promise<string> {
  return cluster.talosctl(node, "patch", "mc", "--mode", "no-reboot", "-p", JSON.stringify(change));
}

/** Returns the address of a node in another network. */
const inNetwork = (network: 8 | 9, ip: string) => ip.replace("10.0.2.", `10.${network}.0.`);

function networksOf(ip: string): PatchOperation {
  const addresses = [ip, inNetwork(8, ip), inNetwork(9, ip)].map((one) => `${one}/24`);
  const routes = [{ network: "0.0.0.0/0", gateway: HOST }];
  return set("/machine/network/interfaces", [{ interface: "eth0", addresses, routes }]);
}

containerTest("two control planes and a worker get two more networks", async () => {
  cluster = await ContainerCluster.create({ name: "subnets", masters: 2, workers: 1 });
  // Otherwise this host answers for these addresses, as it does for all that it does not know.
  await inside(cluster, "ip", "route", "add", "10.8.0.0/15", "dev", BRIDGE);
  for (const ip of [FIRST, SECOND, WORKER]) await patch(ip, [networksOf(ip)]);
}, { ...LONG, startsMachine: true });

test("a node refuses subnets in which it has no address", WORKER, async () => {
  const wrong = set("/machine/kubelet/nodeIP", { validSubnets: ["192.0.2.0/24"] });
  await assert.rejects(
    patch(WORKER, [wrong]),
    /would be rolled back.*validSubnets does not match any of/s,
  );
});

test("Nodes and etcd move to the networks that their subnets select", SECOND, async () => {
  const nodeIp = set("/machine/kubelet/nodeIP", { validSubnets: ["10.0.0.0/8", "!10.0.2.0/24"] });
  await patch(WORKER, [nodeIp]);
  await patch(SECOND, [nodeIp]);
  for (const ip of [FIRST, SECOND]) {
    await patch(ip, [set("/cluster/etcd/advertisedSubnets", ["10.9.0.0/24"])]);
  }
  await soon(async () => {
    for (const ip of [SECOND, WORKER]) {
      assert.equal((await nodeOf(ip)).status.addresses[0].address, inNetwork(8, ip));
    }
    assert.match(await cluster.kubectl.print(["get", "endpoints", "kubernetes"]), /10\.8\.0\.16/);
    const sockets = await cluster.talosctl(SECOND, "netstat");
    assert.match(sockets, /10\.9\.0\.16:2380 +\S+ +ESTABLISHED/);
    assert.match(sockets, /10\.9\.0\.15:2380 +ESTABLISHED/);
  });
  assert.deepEqual((await listening(SECOND)).match(/\S+:2380/g), ["10.9.0.16:2380"]);
  const { name } = cluster.node(WORKER);
  await soon(() => cluster.kubectl.print(["get", "--raw", `/api/v1/nodes/${name}/proxy/healthz`]));
});

test("a control plane joins an etcd that listens in another network", SECOND, async () => {
  const before = await cluster.members();
  await cluster.talosctl(SECOND, "etcd", "leave");
  await cluster.kill(SECOND);
  await cluster.start(SECOND);
  await eventually(async () => {
    assert.notEqual((await cluster.members()).get(SECOND), before.get(SECOND));
  }, 2 * LIMIT_MS);
});

test("a Node and etcd return to the first network without subnets", FIRST, async () => {
  await patch(WORKER, [remove("/machine/kubelet/nodeIP")]);
  await patch(FIRST, [remove("/cluster/etcd/advertisedSubnets")]);
  await soon(async () => {
    assert.equal((await nodeOf(WORKER)).status.addresses[0].address, WORKER);
    assert.match(await cluster.talosctl(SECOND, "netstat"), /10\.0\.2\.15:2380 +ESTABLISHED/);
  });
});
