// @isolated It replaces a function of the runtime.
import assert from "node:assert/strict";
import { testConfig } from "../testing.ts";
import { hostNames, ownAddresses, reachable } from "./names.ts";

Deno.test("reachable() omits loopback and link-local addresses", () => {
  const all = ["127.0.0.1", "::1", "10.0.2.15", "fe80::1%eth0", "fd00::5", "169.254.7.7"];
  assert.deepEqual(reachable(all, []), ["10.0.2.15", "fd00::5"]);
});

Deno.test("reachable() omits addresses of the pod and service networks", () => {
  const all = ["10.0.2.15", "10.244.0.1", "10.244.3.0", "10.96.0.1", "fc00:db8::1", "fd00::5"];
  const inner = ["10.244.0.0/16", "10.96.0.0/12", "fc00:db8::/56"];
  assert.deepEqual(reachable(all, inner), ["10.0.2.15", "fd00::5"]);
});

Deno.test("ownAddresses() keeps an address of the machine in the service network", async () => {
  const { config } = await testConfig("controlplane");
  const interfaces = [
    { name: "dummy0", address: "169.254.20.10" },
    { name: "lo", address: "10.10.10.10" },
    { name: "eth0", address: "10.100.0.5" },
    { name: "kube-ipvs0", address: "10.96.0.1" },
    { name: "cni0", address: "10.244.0.1" },
  ];
  assert.deepEqual(ownAddresses(interfaces, config), ["10.100.0.5", "10.10.10.10"]);
});

Deno.test("ownAddresses() omits the addresses of services of type LoadBalancer with IPVS", async () => {
  const { config } = await testConfig("controlplane");
  const interfaces = [
    { name: "eth0", address: "10.0.0.5" },
    { name: "kube-ipvs0", address: "10.0.0.240" },
  ];
  assert.deepEqual(ownAddresses(interfaces, config), ["10.0.0.5"]);
});

/** Returns the addresses for interfaces such as `eth0 10.0.0.5`, with these entries. */
async function addressesWith(entries: readonly object[], ...present: string[]): Promise<string> {
  const { config } = await testConfig("controlplane");
  const interfaces = entries.map((entry) => ({ interface: "", mtu: 0, ...entry }));
  const found = present.map((text) => text.split(" "))
    .map(([name = "", address = ""]) => ({ name, address }));
  const machine = { ...config.machine, network: { interfaces } };
  return ownAddresses(found, { ...config, machine }).join(" ");
}

Deno.test("ownAddresses() does not depend on the order in which addresses arrived", async () => {
  const entries = [{ interface: "eth0", addresses: ["10.0.0.9/24", "10.0.0.5/24"] }];
  const present = ["10.0.0.9", "10.0.0.5", "10.0.0.2", "fd00::5", "2001:db8::5"];
  for (const order of [present, present.toReversed()]) {
    const found = await addressesWith(entries, ...order.map((address) => `eth0 ${address}`));
    assert.equal(found, present.join(" "));
  }
});

Deno.test("ownAddresses() judges an interface by its kind and not by its name", async () => {
  const entries = [
    { interface: "any", dummy: true },
    { interface: "vpn", wireguard: {} },
    { interface: "br0", bridge: { interfaces: ["eth0"] } },
  ];
  const found = await addressesWith(entries, "any 10.1.0.1", "vpn 10.2.0.1", "br0 10.100.0.5");
  assert.equal(found, "10.100.0.5 10.2.0.1 10.1.0.1");
});

Deno.test("ownAddresses() lists the machine's interfaces before older ones of a CNI", async () => {
  const entries = [{ interface: "br0", bridge: { interfaces: ["eth0"] } }];
  for (const own of ["eth1", "bond0", "br0"]) {
    const found = await addressesWith(entries, "cilium_host 10.32.0.1", `${own} 192.168.1.5`);
    assert.equal(found, "192.168.1.5 10.32.0.1");
  }
});

Deno.test("ownAddresses() lists an address once, however many pod links have it", async () => {
  const found = await addressesWith([], "eth0 10.0.0.5", "veth1 10.32.0.1", "veth2 10.32.0.1");
  assert.equal(found, "10.0.0.5 10.32.0.1");
});

Deno.test("hostNames() notices new addresses and a new configuration", async () => {
  const { config } = await testConfig("controlplane");
  const interfaces = [{ interface: "eth0", mtu: 0, vip: { ip: "10.0.0.5" } }];
  const withVip = { ...config, machine: { ...config.machine, network: { interfaces } } };
  let address = "10.0.0.5";
  const original = Deno.networkInterfaces;
  Deno.networkInterfaces = () => [{ ...original()[0]!, name: "eth0", address }];
  try {
    assert.deepEqual(hostNames(config).addresses, ["10.0.0.5"]);
    assert.deepEqual(hostNames(withVip).addresses, []);
    address = "10.0.0.6";
    assert.deepEqual(hostNames(withVip).addresses, ["10.0.0.6"]);
  } finally {
    Deno.networkInterfaces = original;
  }
});

Deno.test("ownAddresses() prefers DHCPv6 to SLAAC", () => {
  const leased = { name: "eth0", address: "fd05::100", cidr: "fd05::100/128" };
  const announced = { name: "eth0", address: "fd05::5054:1", cidr: "fd05::5054:1/64" };
  assert.equal(ownAddresses([announced, leased], undefined)[0], leased.address);
});
