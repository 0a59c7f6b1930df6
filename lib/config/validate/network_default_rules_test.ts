import assert from "node:assert/strict";
import { formatPath } from "../finding.ts";
import { parseConfig } from "../parse.ts";
import { validateConfig } from "./validate.ts";

/** Returns the fields about which a file with these interfaces gets a warning that names Talos. */
function warned(interfaces: readonly object[], machine = {}, cluster = {}): string[] {
  const text = JSON.stringify({
    version: "v1alpha1",
    machine: { type: "worker", network: { interfaces }, ...machine },
    cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" }, ...cluster },
  });
  return validateConfig(parseConfig(text), { mode: "container" }).warnings
    .filter(({ message }) => message.includes("Talos 1.x"))
    .map(({ path }) => formatPath(path.slice(2)));
}

const eth0 = (route = {}) => ({
  interface: "eth0",
  addresses: ["10.1.0.5/24"],
  routes: [{ network: "0.0.0.0/0", gateway: "10.1.0.1", ...route }],
});
const eth1 = (route = {}) => ({
  interface: "eth1",
  addresses: ["10.2.0.5/24"],
  routes: [{ network: "0.0.0.0/0", gateway: "10.2.0.1", ...route }],
});
const leased = (routeMetric: number) => (
  { interface: "eth1", dhcp: true, dhcpOptions: { routeMetric } }
);

Deno.test("validateConfig() warns about a route without a metric that Talos 1.x would not use", () => {
  const vlan = { interface: "eth1", vlans: [{ ...eth1({ metric: 500 }), vlanId: 7 }] };
  for (
    const other of [eth1({ metric: 100 }), eth1({ network: "", metric: 10 }), leased(100), vlan]
  ) {
    assert.deepEqual(warned([eth0(), other]), ["interfaces[0].routes[0].metric"]);
  }
});

Deno.test("validateConfig() does not warn about routes whose order is that of Talos 1.x", () => {
  const others = [
    ...[5, 1024, 2048].map((metric) => eth1({ metric })),
    eth1({ network: "10.9.0.0/16", metric: 100 }),
    { ...eth1({ metric: 100 }), ignore: true },
    leased(2048),
  ];
  for (const other of others) assert.deepEqual(warned([eth0(), other]), []);
  assert.deepEqual(warned([eth0({ metric: 10 }), eth1({ metric: 100 })]), []);
});

Deno.test("validateConfig() warns about an entry that uses DHCP only here", () => {
  const second = { interface: "eth1", mtu: 9000 };
  assert.deepEqual(warned([eth0(), second]), ["interfaces[1].dhcp"]);
  assert.ok(warned([second], {}, { id: "of Talos" }).includes("interfaces[0].dhcp"));
  assert.deepEqual(warned([second]), []);
  assert.deepEqual(warned([eth0(), { ...second, dhcp: false }]), []);
  const bond = { interface: "bond0", dhcp: true, bond: { mode: "802.3ad", interfaces: ["eth1"] } };
  assert.deepEqual(warned([bond, second]), []);
});

Deno.test("validateConfig() warns if the first address of a machine is not its lowest one", () => {
  const lower = { interface: "eth1", addresses: ["9.0.0.5/24"] };
  assert.deepEqual(warned([lower, eth0()]), ["nodeIP.validSubnets"]);
  assert.deepEqual(warned([eth1({ metric: 2048 }), eth0()]), []);
  const kubelet = { nodeIP: { validSubnets: ["10.1.0.0/24"] } };
  assert.deepEqual(warned([lower, eth0()], { kubelet }), []);
});
