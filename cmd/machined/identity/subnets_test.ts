import assert from "node:assert/strict";
import { parseConfig } from "$lib/config/mod.ts";
import { inSubnets, nodeAddresses, subnetProblems, subnetsSetting } from "./subnets.ts";

const ADDRESSES = ["203.0.113.7", "10.0.0.2", "10.0.0.3", "fd00::2"];

const configOf = (validSubnets: string[], cluster = {}, type = "controlplane") =>
  parseConfig(JSON.stringify({
    version: "v1alpha1",
    machine: { type, kubelet: { nodeIP: { validSubnets } } },
    cluster,
  })).config!;

Deno.test("inSubnets() keeps the order of the subnets, and leaves out excluded ones", () => {
  const found = (...subnets: string[]) => inSubnets(ADDRESSES, subnets);
  assert.deepEqual(found("fd00::/8", "10.0.0.0/8", "!10.0.0.2"), ["fd00::2", "10.0.0.3"]);
  assert.deepEqual(found("!10.0.0.0/8"), ["203.0.113.7", "fd00::2"]);
});

Deno.test("nodeAddresses() returns one address of each family, that of services first", () => {
  const chosen = (...args: Parameters<typeof configOf>) =>
    nodeAddresses(configOf(...args), ADDRESSES);
  assert.equal(chosen([]), undefined);
  assert.deepEqual(chosen(["fd00::/8", "10.0.0.0/8"]), ["10.0.0.2", "fd00::2"]);
  assert.deepEqual(chosen(["!203.0.113.0/24"]), ["10.0.0.2"]);
  assert.deepEqual(chosen([], { externalCloudProvider: { enabled: true } }), ["203.0.113.7"]);
});

Deno.test("subnetProblems() names each list without an address that applies to the node", () => {
  const etcd = { advertisedSubnets: ["192.0.2.0/24"], listenSubnets: ["10.0.0.0/8"] };
  const subjects = (type: string) =>
    subnetProblems(configOf(["192.0.2.0/24"], { etcd }, type), ADDRESSES).map((one) => one.subject);
  const kubelet = "machine.kubelet.nodeIP.validSubnets";
  assert.deepEqual(subjects("controlplane"), [kubelet, "cluster.etcd.advertisedSubnets"]);
  assert.deepEqual(subjects("worker"), [kubelet]);
});

Deno.test("subnetsSetting() predicts subnets without an address, unless the network changes", async () => {
  const running = configOf([]);
  const next = configOf(["198.18.77.0/30"]);
  const predict = async (config: typeof next) =>
    (await subnetsSetting().predict?.(config, running))?.map(({ code }) => code);
  assert.deepEqual(await predict(next), ["config.noAddress"]);
  const network = { interfaces: [{ interface: "eth1", mtu: 0, dhcp: true }] };
  assert.deepEqual(await predict({ ...next, machine: { ...next.machine, network } }), []);
});
