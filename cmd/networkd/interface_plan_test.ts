import assert from "node:assert/strict";
import { type Link, RTNH_F_ONLINK } from "$lib/codec/mod.ts";
import { eth, ETH0, ETH1, LO, nic, planned } from "./testing.ts";

Deno.test("networkPlan() uses a gateway outside of the subnets of its interface without a fault", () => {
  const routes = [{ network: "0.0.0.0/0", gateway: "10.9.0.1" }];
  const { plan } = planned(eth({ cidr: "10.0.0.2/24", routes }));
  assert.deepEqual([plan.routes.map(({ flags }) => flags), plan.faults], [[RTNH_F_ONLINK], []]);
});

const METHODS: { name: string; settings: object; links?: Link[]; want: Record<string, string> }[] =
  [
    {
      name: "uses DHCP on every NIC by default",
      settings: {},
      want: { eth0: "dhcp", eth1: "dhcp" },
    },
    {
      name: "skips interfaces ignored by kernel argument",
      settings: { cmdline: "talos.network.interface.ignore=eth0" },
      want: { eth1: "dhcp" },
    },
    {
      name: "skips interfaces ignored by the configuration, even with ip=",
      settings: { ...eth({ ignore: true }), cmdline: "ip=10.0.0.2:::24" },
      want: { eth1: "static" },
    },
    {
      name: "uses a static address",
      settings: eth({ cidr: "10.0.0.2/24" }),
      want: { eth0: "static", eth1: "dhcp" },
    },
    {
      name: "uses DHCP if nothing is configured",
      settings: eth({}),
      want: { eth0: "dhcp", eth1: "dhcp" },
    },
    {
      name: "does not use DHCP if DHCPv4 is off",
      settings: eth({ dhcp: true, dhcpOptions: { ipv4: false } }),
      want: { eth0: "none", eth1: "dhcp" },
    },
    {
      name: "assigns ip= without a device to the first NIC",
      settings: { cmdline: "ip=10.0.0.2:::24" },
      want: { eth0: "static", eth1: "dhcp" },
    },
    {
      name: "keeps DHCP if ip= has no client address",
      settings: { cmdline: "ip=::::node:eth0:off" },
      want: { eth0: "dhcp", eth1: "dhcp" },
    },
    {
      name: "prefers the configuration to ip=",
      settings: { ...eth({ dhcp: true }), cmdline: "ip=10.0.0.2:::24::eth0" },
      want: { eth0: "dhcp", eth1: "dhcp" },
    },
    {
      name: "skips ip= if the configuration assigns its address to another interface",
      settings: {
        network: { interfaces: [{ interface: "eth1", cidr: "10.0.0.2/24" }] },
        cmdline: "ip=10.0.0.2::10.0.0.1:24",
      },
      want: { eth0: "dhcp", eth1: "static" },
    },
    {
      name: "uses DHCP instead of the configured interfaces with talos.network.reset",
      settings: { ...eth({ cidr: "10.0.0.2/24" }), cmdline: "talos.network.reset" },
      want: { eth0: "dhcp", eth1: "dhcp" },
    },
    {
      name: "uses ip= instead of the configured interfaces with talos.network.reset",
      settings: { ...eth({ dhcp: false }), cmdline: "talos.network.reset ip=10.0.0.2:::24::eth0" },
      want: { eth0: "static", eth1: "dhcp" },
    },
    {
      name: "does not use DHCP if dhcp is false",
      settings: eth({ dhcp: false }),
      want: { eth0: "none", eth1: "dhcp" },
    },
    {
      name: "uses every ip= argument",
      settings: { cmdline: "ip=10.0.0.2:::24::eth0 ip=[fd00::2]:::64::eth1" },
      want: { eth0: "static", eth1: "static" },
    },
    {
      name: "skips pod links, bridges, their members and tunnels",
      settings: {},
      links: [
        LO,
        ETH0,
        nic(4, "veth1234", { kind: "veth" }),
        nic(5, "cni0", { kind: "bridge" }),
        nic(6, "eth2", { master: 5 }),
        nic(7, "flannel.1", { kind: "vxlan" }),
        nic(8, "wg0", { type: 65534 }),
      ],
      want: { eth0: "dhcp" },
    },
    {
      name: "skips a configured interface that a network plugin has added to its bridge",
      settings: eth({ cidr: "10.0.0.2/24" }),
      links: [LO, nic(2, "eth0", { master: 5 }), ETH1, nic(5, "br0", { kind: "openvswitch" })],
      want: { eth1: "dhcp" },
    },
  ];
for (const { name, settings, links, want } of METHODS) {
  Deno.test(`interfacePlans() ${name}`, () =>
    assert.deepEqual(planned(settings, links).methods, want));
}
