import assert from "node:assert/strict";
import { readNetworkConfig } from "./network_config.ts";
import { OPENSTACK } from "./openstack.ts";
import { bytesOf, offerIo } from "./testing.ts";
import { parseFields } from "./values.ts";

const read = (text: string) => readNetworkConfig(parseFields("network-config", bytesOf(text)));
const NOTHING = { addresses: [], routes: [], mtu: 0, dhcp: false };
const card = (mac: string) => ({
  interface: "",
  deviceSelector: { hardwareAddr: mac },
  ...NOTHING,
});

for (const version of [1, 2]) {
  Deno.test(`readNetworkConfig() reads a bond, a VLAN and a bridge of version ${version}`, async () => {
    const file = new URL(`testdata/version${version}.yaml`, import.meta.url);
    assert.deepEqual(read(await Deno.readTextFile(file)), {
      ...version === 2 && { notes: ["a: set-name"] },
      nameservers: ["10.8.0.1"],
      searchDomains: ["example.test"],
      interfaces: [
        card("52:54:00:00:00:0a"),
        { interface: "eth1", ...NOTHING },
        { ...card("52:54:00:00:00:0c"), bridgePort: { master: "br0" } },
        {
          interface: "bond0",
          addresses: ["10.8.0.7/24"],
          routes: [
            { network: "0.0.0.0/0", gateway: "10.8.0.1" },
            { network: "10.9.0.0/16", gateway: "10.8.0.2", metric: 5 },
          ],
          mtu: 9000,
          dhcp: false,
          vlans: [{ ...NOTHING, addresses: ["fd08::7/64"], cidr: "", vlanId: 20, name: "storage" }],
          bond: {
            interfaces: ["eth1"],
            deviceSelectors: [{ hardwareAddr: "52:54:00:00:00:0a" }],
            mode: "802.3ad",
            miimon: 100,
            xmitHashPolicy: "layer3+4",
          },
        },
        {
          interface: "br0",
          ...NOTHING,
          dhcp: true,
          dhcpOptions: { routeMetric: 0, ipv4: true, ipv6: true },
          bridge: { interfaces: [], stp: { enabled: false } },
        },
      ],
    });
  });
}

Deno.test("readNetworkConfig() returns no settings for an empty or disabled network", () => {
  for (const text of ["", "network: {config: disabled}"]) assert.deepEqual(read(text), {});
});

Deno.test("readNetworkConfig() refuses a network that it would get wrong", () => {
  const refused = {
    "version: 3": /version must be 1 or 2/,
    "{version: 2, ethernets: {a: {addresses: [10.0.0.256/24]}}}": /10\.0\.0\.256/,
    "{version: 2, ethernets: {a: {gateway4: router}}}": /router/,
    "{version: 2, ethernets: [a]}": /expected a mapping/,
    "{version: 2, vlans: {v: {link: a, id: 1}}}": /link "a" is not defined/,
    "{version: 2, bonds: {b: {parameters: {mode: fast}}}}": /"fast" is not a valid bond mode/,
    "{version: 1, config: [{type: infiniband}]}": /"infiniband" is not supported/,
  };
  for (const [text, message] of Object.entries(refused)) {
    assert.throws(() => read(text), { name: "SyntaxError", message });
  }
});

Deno.test("the platform openstack names a bond itself, and puts its VLAN on it", async () => {
  const links = [
    { id: "port-of-the-machine", type: "phy", ethernet_mac_address: "52:54:00:00:00:0a" },
    { id: "both", type: "bond", bond_links: ["port-of-the-machine"], bond_mode: "active-backup" },
    {
      id: "tagged",
      type: "vlan",
      vlan_link: "both",
      vlan_id: 101,
      vlan_mac_address: "52:54:00:00:00:0b",
    },
  ];
  const routes = [{ network: "::", netmask: "::", gateway: "fd08::1" }];
  const ipv6 = { type: "ipv6", ip_address: "fd08::7", netmask: "ffff:ffff:ffff:ffff::", routes };
  const files = {
    "openstack/latest/meta_data.json": '{"uuid": "1"}',
    "openstack/latest/network_data.json": JSON.stringify(
      { links, networks: [{ link: "tagged", ...ipv6 }] },
    ),
  };
  const { network } = await OPENSTACK.facts(offerIo({ volume: { label: "config-2", files } }));
  const { interface: name, bond, vlans: [vlan] = [] } = network.interfaces![1]!;
  assert.deepEqual([name, bond?.mode, vlan?.vlanId], ["bond0", "active-backup", 101]);
  assert.deepEqual(vlan?.addresses, ["fd08::7/64"]);
  assert.deepEqual(network.ignored, ["tagged: the MAC address 52:54:00:00:00:0b"]);
  assert.deepEqual(vlan?.routes, [{ network: "::/0", gateway: "fd08::1" }]);
});

Deno.test("readNetworkConfig() gives a route to `default` the family of its gateway", () => {
  const { interfaces } = read(
    "{version: 2, ethernets: {a: {routes: [{to: default, via: fd08::1}]}}}",
  );
  assert.deepEqual(interfaces?.[0]?.routes, [{ network: "::/0", gateway: "fd08::1" }]);
});

Deno.test("readNetworkConfig() reports each setting that it does not use", () => {
  const { interfaces, ignored, notes } = read(`
    version: 2
    renderer: networkd
    tunnels: {t: {mode: gre}}
    ethernets:
      a:
        set-name: lan
        match: {driver: [igb, e1000]}
        macaddress: "52:54:00:00:00:01"
        dhcp4: true
        dhcp4-overrides: {use-dns: false, route-metric: 7}
        routing-policy: [{from: 10.0.0.0/8, table: 5}]
        routes:
          - {to: 10.1.0.0/16, via: 10.0.0.1, table: 5}
          - {to: 10.2.0.0/16, type: blackhole}
          - {to: 10.3.0.0/16, via: 10.0.0.1, from: 10.0.0.5, mtu: 1300, on-link: true, table: 254}
    bonds: {b: {parameters: {mode: active-backup, primary: a}}}
    bridges: {c: {parameters: {stp: false, priority: 1}}}
  `.replaceAll("\n    ", "\n"));
  assert.deepEqual(ignored?.toSorted(), [
    "a: dhcp4-overrides.use-dns",
    "a: macaddress",
    "a: match.driver e1000",
    "a: routing-policy",
    "a: the route to 10.1.0.0/16 in table 5",
    "a: the route to 10.2.0.0/16 of type blackhole",
    "b: primary",
    "c: priority",
    "network: tunnels",
  ]);
  assert.deepEqual(notes, ["a: set-name"]);
  assert.equal(interfaces?.[0]?.dhcpOptions?.routeMetric, 7);
  assert.deepEqual(interfaces?.[0]?.routes, [
    { network: "10.3.0.0/16", gateway: "10.0.0.1", source: "10.0.0.5", mtu: 1300 },
  ]);
  const subnets = [{ type: "dhcp", control: "manual", metric: 9 }];
  const config = [{ type: "physical", name: "eth0", "accept-ra": false, subnets }];
  const first = read(JSON.stringify({ version: 1, config }));
  assert.deepEqual(first.ignored, ["eth0: accept-ra", "eth0: control"]);
  assert.equal(first.interfaces?.[0]?.dhcpOptions?.routeMetric, 9);
});

Deno.test("readNetworkConfig() gives a route outside of the links to the one with its gateway", () => {
  const link = (name: string, address: string) => (
    { type: "physical", name, subnets: [{ type: "static", address }] }
  );
  const route = { type: "route", destination: "10.9.0.0/16", gateway: "10.2.0.1" };
  const config = [link("eth0", "10.1.0.5/24"), link("eth1", "10.2.0.5/24"), route];
  const { interfaces = [] } = read(JSON.stringify({ version: 1, config }));
  assert.deepEqual(interfaces.map(({ routes }) => routes?.length), [0, 1]);
  assert.deepEqual(read(JSON.stringify({ version: 1, config: [route] })).ignored, [
    "network: the route to 10.9.0.0/16 without an interface",
  ]);
});

Deno.test("the platform openstack reports networks and services that it does not use", async () => {
  const files = {
    "openstack/latest/meta_data.json": '{"uuid": "1"}',
    "openstack/latest/network_data.json": JSON.stringify({
      networks: [{ id: "lost", link: "none", type: "ipv4_dhcp" }],
      services: [{ type: "ldap", address: "10.0.0.1" }],
    }),
  };
  const { network } = await OPENSTACK.facts(offerIo({ volume: { label: "config-2", files } }));
  assert.deepEqual(network.ignored, ["lost: a network without a link", "services: ldap"]);
});
