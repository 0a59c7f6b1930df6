/** Tests which settings of the kernel arguments and the platform remain under a configuration. */
import assert from "node:assert/strict";
import { stringify } from "yaml";
import { parseConfig } from "$lib/config/mod.ts";
import { interfacePlans } from "./interface_plan.ts";
import { settingsOf } from "./settings.ts";
import { ETH0, ETH1, LO, nic, sentSettings, type SomeSettings } from "./testing.ts";

const LINKS = [
  LO,
  ETH0,
  ETH1,
  nic(4, "bond0", { kind: "bond" }),
  nic(5, "eth0.5", { kind: "vlan" }),
  nic(6, "br0", { kind: "bridge" }),
];

/** Describes the plan of one link. Items with a `kind` are documents, the others are entries. */
function summary(name: string, some: SomeSettings, items: readonly object[]): string {
  const interfaces = items.filter((item) => !("kind" in item));
  const text = [
    { version: "v1alpha1", machine: { network: { interfaces } }, cluster: {} },
    ...items.filter((item) => "kind" in item).map((item) => ({ apiVersion: "v1alpha1", ...item })),
  ].map((document) => stringify(document)).join("---\n");
  const { config, errors, unsupported = [] } = parseConfig(text);
  assert.deepEqual([...errors, ...unsupported], []);
  const settings = settingsOf({ ...sentSettings(some), network: config!.machine.network! }, LINKS);
  const plan = interfacePlans(settings, LINKS).interfaces.find(({ link }) => link.name === name);
  return [
    ...plan?.addresses.map(({ address }) => address) ?? [],
    ...plan?.dhcp?.families.map((family) => `dhcp${family}`) ?? [],
    ...plan?.routes.map(({ gateway, metric }) => `via ${gateway}${metric ? `@${metric}` : ""}`) ??
      [],
    ...plan?.mtu ? [`mtu ${plan.mtu}`] : [],
    ...plan?.bond ? [`in ${plan.bond}`] : [],
  ].join(", ");
}

const ip = (device: string) => `ip=10.0.0.5::10.0.0.1:24::${device}:off`;
const KEPT = "10.0.0.5, via 10.0.0.1";
const eth0 = (rest: object) => ({ interface: "eth0", ...rest });
const VIP = { vip: { ip: "10.0.0.9" } };
const via = (gateway: string) => ({ network: "0.0.0.0/0", gateway });

for (
  const [title, items, wanted] of [
    ["a virtual IP", [eth0(VIP)], KEPT],
    ["Layer2VIPConfig", [{ kind: "Layer2VIPConfig", name: "10.0.0.9", link: "eth0" }], KEPT],
    ["an MTU", [eth0({ mtu: 1400 })], `${KEPT}, mtu 1400`],
    ["LinkConfig", [{ kind: "LinkConfig", name: "eth0", mtu: 1400 }], `${KEPT}, mtu 1400`],
    ["dhcp: false", [eth0({ dhcp: false })], KEPT],
    ["a VLAN", [{ kind: "VLANConfig", name: "eth0.5", parent: "eth0", vlanID: 5 }], KEPT],
    ["DHCPv6Config", [{ kind: "DHCPv6Config", name: "eth0" }], "10.0.0.5, dhcp6, via 10.0.0.1"],
    ["an IPv6 address", [eth0({ cidr: "fd00::5/64" })], "10.0.0.5, fd00::5, via 10.0.0.1"],
    [
      "a further route",
      [eth0({ routes: [{ network: "10.9.0.0/16", gateway: "10.0.0.2" }] })],
      "10.0.0.5, via 10.0.0.2, via 10.0.0.1",
    ],
    [
      "a default route",
      [{ kind: "LinkConfig", name: "eth0", routes: [{ gateway: "10.0.0.2" }] }],
      "10.0.0.5, via 10.0.0.2@1024",
    ],
    ["an address", [eth0({ cidr: "10.0.0.6/24" })], "10.0.0.6, via 10.0.0.1@4096"],
    ["an address and no routes", [eth0({ cidr: "10.0.0.6/24", routes: [] })], "10.0.0.6"],
    ["an address in another network", [eth0({ cidr: "10.1.0.6/24" })], "10.1.0.6"],
    ["dhcp: true", [eth0({ dhcp: true })], "dhcp4"],
    ["its address on a VLAN", [eth0({ vlans: [{ vlanId: 5, cidr: "10.0.0.5/24" }] })], ""],
    [
      "a default route on a VLAN",
      [eth0({ vlans: [{ vlanId: 5, cidr: "10.1.0.5/24", routes: [via("10.1.0.1")] }] })],
      "10.0.0.5",
    ],
  ] as const
) {
  Deno.test(`settingsOf() changes only the named parts of ip= for ${title}`, () => {
    for (const device of ["eth0", ""]) {
      assert.equal(summary("eth0", { cmdline: ip(device) }, items), wanted, device);
    }
  });
}

Deno.test("settingsOf() does not move ip= to another card when the first one joins a bridge", () => {
  const bridge = { kind: "BridgeConfig", name: "br0", links: ["eth0"] };
  assert.equal(summary("eth1", { cmdline: ip("") }, [bridge]), "dhcp4");
});

Deno.test("settingsOf() keeps the addresses of a bond and a VLAN of the kernel arguments", () => {
  const bond = { cmdline: `bond=bond0:eth0,eth1 ${ip("bond0")}` };
  const document = { kind: "BondConfig", name: "bond0", links: ["eth0", "eth1"] };
  assert.equal(summary("bond0", bond, [{ interface: "bond0", ...VIP }]), KEPT);
  assert.equal(summary("bond0", bond, [document]), KEPT);
  assert.equal(summary("bond0", bond, [eth0({ mtu: 9000 })]), `${KEPT}, mtu 9000`);
  assert.equal(summary("eth0", bond, [eth0({ dhcp: true })]), "dhcp4");
  for (const name of ["eth0.5", "vlan5"]) {
    const vlan = { cmdline: `vlan=${name}:eth0 ${ip(name)}` };
    assert.equal(summary("eth0.5", vlan, [eth0({ vlans: [{ vlanId: 5, ...VIP }] })]), KEPT);
  }
});

Deno.test("settingsOf() changes only the named parts of the network of a platform", () => {
  const card = { interface: "eth0", addresses: ["fd00::5/64"], dhcp: true, mtu: 1450 };
  const of = (item: object) => summary("eth0", { platform: { interfaces: [card] } }, [item]);
  for (const kind of ["LinkConfig", "DHCPv4Config"]) {
    assert.equal(of({ kind, name: "eth0" }), "fd00::5, dhcp4, mtu 1450");
  }
  assert.equal(of({ kind: "DHCPv6Config", name: "eth0" }), "dhcp4, dhcp6, mtu 1450");
  assert.equal(of(eth0({ cidr: "fd00::6/64" })), "fd00::6, dhcp4, mtu 1450");
  assert.equal(of(eth0({ dhcp: false })), "fd00::5, mtu 1450");
});

Deno.test("settingsOf() takes DHCP from an entry for a link that a document describes", () => {
  for (
    const [kind, name, rest] of [
      ["BridgeConfig", "br0", { links: ["eth1"] }],
      ["BondConfig", "bond0", { links: ["eth1"] }],
      ["LinkConfig", "eth0", {}],
      ["VLANConfig", "eth0.5", { parent: "eth0", vlanID: 5 }],
    ] as const
  ) {
    const document = { kind, name, ...rest };
    assert.equal(summary(name, {}, [document, { interface: name, dhcp: true }]), "dhcp4", kind);
    assert.equal(summary(name, {}, [document]), "", kind);
  }
});

Deno.test("settingsOf() notes the fields of ip= that it does not use", () => {
  const notes = (cmdline: string) => settingsOf(sentSettings({ cmdline }), LINKS).notes.join();
  assert.equal(notes(ip("eth0")) + notes("ip=eth0:dhcp:9000") + notes("ip=dhcp"), "");
  assert.match(notes("ip=::10.0.0.1:::eth0:dhcp"), /^gateway 10\.0\.0\.1 in ip= is ignored/);
  assert.match(notes("ip=10.0.0.5:::24::eth0:dhcp"), /^"dhcp" in ip= is ignored/);
  assert.match(
    notes("ip=eth1:off"),
    /^"off" in ip= is ignored.*talos\.network\.interface\.ignore/,
  );
});

Deno.test("settingsOf() finds the primary card of bond= by another name", () => {
  const links = [LO, { ...ETH0, altNames: ["enp1s0"] }, ETH1];
  const cmdline = "bond=bond0:enp1s0,eth1:mode=active-backup,primary=enp1s0";
  const [{ virtual } = {}] = settingsOf(sentSettings({ cmdline }), links).network.interfaces;
  assert.equal(virtual?.kind === "bond" && virtual.primary, "eth0");
});
