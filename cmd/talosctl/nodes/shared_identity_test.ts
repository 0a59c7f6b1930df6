import assert from "node:assert/strict";
import { parseConfig } from "$lib/config/mod.ts";
import { refuseSharedIdentity } from "./machine_configs.ts";

const NODES = ["10.0.0.5", "10.0.0.6"];
const configOf = (network: string) => parseConfig(`machine: {network: ${network}}\ncluster: {}\n`);

Deno.test("refuseSharedIdentity() refuses a host name or static address for several nodes", () => {
  const cases = [
    ["{hostname: master-1}", 'host name "master-1"'],
    ["{interfaces: [{interface: eth0, cidr: 10.0.0.7/24}]}", "address 10.0.0.7/24"],
    ["{interfaces: [{interface: eth0, addresses: ['fd00::7/64']}]}", "address fd00::7/64"],
    [
      "{interfaces: [{interface: eth0, vlans: [{vlanId: 5, cidr: 10.5.0.7/24}]}]}",
      "address 10.5.0.7/24",
    ],
  ] as const;
  for (const [network, value] of cases) {
    const config = configOf(network);
    assert.throws(() => refuseSharedIdentity(NODES, config), {
      message: `Cannot change 10.0.0.5, 10.0.0.6 together: all of them would have the ${value}. ` +
        "Select one node with --nodes",
    });
    refuseSharedIdentity(["10.0.0.5"], config);
    refuseSharedIdentity([], config);
    refuseSharedIdentity(NODES, config, config);
  }
});

Deno.test("refuseSharedIdentity() accepts name servers, a virtual IP and addresses on lo and dummy0", () => {
  for (
    const network of [
      "{nameservers: [10.0.0.1]}",
      "{interfaces: [{interface: eth0, dhcp: true, vip: {ip: 10.0.0.4}}]}",
      "{interfaces: [{interface: lo, cidr: 10.9.9.9/32}, {interface: dummy0, cidr: 10.9.9.8/32}]}",
    ]
  ) refuseSharedIdentity(NODES, configOf(network));
});
