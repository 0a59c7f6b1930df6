import assert from "node:assert/strict";
import { ARPHRD, type BondOptions, IFF, type Link } from "$lib/codec/mod.ts";
import { interfacePlans } from "./interface_plan.ts";
import { describe } from "./kernel.ts";
import { networkPlan } from "./network_plan.ts";
import { someSettings } from "./testing.ts";
import { LINK_ALIAS, virtualChanges } from "./virtual_plan.ts";

function nic(index: number, name: string, rest: Partial<Link> = {}): Link {
  const flags = IFF.UP | IFF.LOWER_UP;
  const mac = `52:54:00:12:34:${String(index).padStart(2, "0")}`;
  return { index, name, type: ARPHRD.ETHER, flags, mtu: 1500, mac, carrierLosses: 0, ...rest };
}

const ETH0 = nic(2, "eth0");
const ETH1 = nic(3, "eth1");

const settingsOf = (interfaces: readonly object[], cmdline = "") =>
  someSettings({ cmdline, network: { interfaces } });

function changed(
  interfaces: readonly object[],
  links: readonly Link[] = [ETH0, ETH1],
  made: ReadonlyMap<string, string> = new Map(),
) {
  const { changes, faults } = virtualChanges(settingsOf(interfaces), links, made);
  return { descriptions: changes.map((change) => describe(change)), changes, faults };
}

const BOND = { interface: "bond0", bond: { interfaces: ["eth0", "eth1"], mode: "802.3ad" } };
const VLAN = { interface: "eth0", vlans: [{ vlanId: 5, cidr: "10.6.0.2/24", dhcp: false }] };

Deno.test("virtualChanges() creates missing links on top of existing ones", () => {
  assert.deepEqual(changed([{ interface: "d0", dummy: true }]).descriptions, ["add dummy d0"]);
  assert.deepEqual(changed([{ interface: "dummy0", cidr: "169.254.2.53/32" }]).descriptions, [
    "add dummy dummy0",
  ]);
  assert.deepEqual(changed([{ interface: "wg0", wireguard: {} }]).descriptions, [
    "add wireguard wg0",
  ]);
  const vlan = changed([VLAN]);
  assert.deepEqual(vlan.changes, [
    { type: "addLink", link: { name: "eth0.5", kind: "vlan", vlan: { parent: 2, id: 5 } } },
  ]);
  assert.deepEqual(changed([VLAN], [ETH1]).descriptions, [], "its parent does not exist");
});

Deno.test("virtualChanges() passes every configured option to a bond", () => {
  const bond = {
    interfaces: ["eth0"],
    mode: "active-backup",
    miimon: 100,
    useCarrier: false,
    numPeerNotif: 0,
    primary: "eth1",
    arpIPTarget: ["10.0.0.1", "10.0.0.2", "10.0.0.1"],
    xmitHashPolicy: "",
  };
  const [add] = changed([{ interface: "bond0", bond }]).changes;
  assert.ok(add?.type === "addLink" && add.link.kind === "bond");
  assert.deepEqual(add.link.bond, {
    mode: "active-backup",
    miimon: 100,
    useCarrier: 0,
    numPeerNotif: 0,
    arpIPTarget: "10.0.0.1,10.0.0.2",
    primary: 3,
  });
});

Deno.test("virtualChanges() marks its links and removes those that are no longer configured", () => {
  const held = nic(9, "d0", { kind: "dummy" });
  assert.deepEqual(changed([{ interface: "d0", dummy: true }], [held]).descriptions, [
    "set link 9 alias networkd",
  ]);
  const marked = { ...held, alias: LINK_ALIAS };
  assert.deepEqual(changed([{ interface: "d0", dummy: true }], [marked]).descriptions, []);
  assert.deepEqual(changed([], [marked]).descriptions, ["remove link d0"]);
  assert.deepEqual(changed([], [held]).descriptions, [], "the link belongs to another program");
});

Deno.test("virtualChanges() sets miimon for an active-backup bond unless link monitoring is configured", () => {
  const miimonOf = (options: object) => {
    const bond = { interfaces: ["eth0", "eth1"], mode: "active-backup", ...options };
    const [add] = changed([{ interface: "bond0", bond }]).changes;
    assert.ok(add?.type === "addLink" && add.link.kind === "bond");
    return add.link.bond.miimon;
  };
  assert.equal(miimonOf({}), 100);
  assert.equal(miimonOf({ miimon: 0 }), 0);
  assert.equal(miimonOf({ arpInterval: 500, arpIPTarget: ["10.0.0.1"] }), undefined);
  assert.equal(miimonOf({ mode: "802.3ad" }), undefined);
});

Deno.test("virtualChanges() omits and reports bond options that the kernel would reject", () => {
  const created = (bond: object) => {
    const { changes: [add], faults } = changed([{ interface: "bond0", bond }]);
    assert.ok(add?.type === "addLink" && add.link.kind === "bond");
    return { bond: add.link.bond, faults: faults.join("; ") };
  };
  const backup = created({ mode: "active-backup", miimon: 50, lacpRate: "fast", arpInterval: 9 });
  assert.deepEqual(backup.bond, { mode: "active-backup", miimon: 50 });
  assert.match(
    backup.faults,
    /lacpRate is ignored: .* active-backup; .*arpInterval is ignored: .* miimon$/,
  );
  const lacp = created({ mode: "802.3ad", lacpRate: "fast", packetsPerSlave: 0, primary: "eth1" });
  assert.deepEqual(lacp.bond, { mode: "802.3ad", lacpRate: "fast" });
  assert.equal(lacp.faults, "bond0: bond.primary is ignored: not supported in mode 802.3ad");
  const wrong = created({ mode: "802.3ad", resendIgmp: 300, adUserPortKey: 1023, lpInterval: 0 });
  assert.deepEqual(wrong.bond, { mode: "802.3ad", adUserPortKey: 1023 });
  assert.equal(wrong.faults, "bond0: bond.resendIgmp is ignored: 300 is not between 0 and 255");
});

Deno.test("virtualChanges() omits bond options that conflict with the type of link monitoring", () => {
  const created = (options: object) => {
    const bond = { interfaces: ["eth0", "eth1"], mode: "active-backup", ...options };
    const { changes: [add], faults } = changed([{ interface: "bond0", bond }]);
    assert.ok(add?.type === "addLink" && add.link.kind === "bond");
    const { mode: _, ...rest } = add.link.bond;
    return [rest, faults.length];
  };
  // miimon is added by default, and excludes arpValidate.
  assert.deepEqual(created({ arpValidate: "all" }), [{ miimon: 100 }, 1]);
  const both = created({ miimon: 50, arpInterval: 9, arpValidate: "all" });
  assert.deepEqual(both, [{ miimon: 50 }, 2]);
  const arp = { arpInterval: 9, arpValidate: "all" };
  assert.deepEqual(created({ ...arp, peerNotifyDelay: 5, updelay: 0 }), [arp, 1]);
  assert.deepEqual(created({ arpInterval: 0, updelay: 0 }), [
    { miimon: 100, arpInterval: 0, updelay: 0 },
    0,
  ]);
  assert.deepEqual(created({ miimon: 0, updelay: 0, lpInterval: 0 }), [{ miimon: 0 }, 0]);
});

Deno.test("virtualChanges() recreates a VLAN or bond whose options changed", () => {
  const vlan = (id: number) =>
    nic(9, "eth0.5", { kind: "vlan", alias: LINK_ALIAS, vlan: { parent: 2, id } });
  assert.deepEqual(changed([VLAN], [ETH0, vlan(5)]).descriptions, []);
  assert.deepEqual(changed([VLAN], [ETH0, vlan(6)]).descriptions, ["remove link eth0.5"]);
  const bond = (options: BondOptions) =>
    nic(9, "bond0", { kind: "bond", alias: LINK_ALIAS, bond: options });
  assert.deepEqual(changed([BOND], [bond({ mode: "802.3ad", miimon: 0 })]).descriptions, []);
  assert.deepEqual(changed([BOND], [bond({ mode: "balance-rr" })]).descriptions, [
    "remove link bond0",
  ]);
});

Deno.test("virtualChanges() keeps a bond whose options the kernel rounded", () => {
  const config = { ...BOND, bond: { ...BOND.bond, interfaces: [], miimon: 100, updelay: 250 } };
  const [add] = changed([config], []).changes;
  assert.ok(add?.type === "addLink");
  const held = nic(9, "bond0", {
    kind: "bond",
    alias: LINK_ALIAS,
    bond: { mode: "802.3ad", miimon: 100, updelay: 200 },
  });
  // The bond also stays after a restart of networkd. Removing it would remove the tunnels of the
  // pod network.
  assert.deepEqual(changed([config], [held]).descriptions, []);
  const slower = { ...config, bond: { ...config.bond, updelay: 300 } };
  assert.deepEqual(changed([slower], [held]).descriptions, ["remove link bond0"]);
  assert.deepEqual(
    changed([config], [held], new Map([["bond0", JSON.stringify(add.link)]])).descriptions,
    [],
  );
});

Deno.test("virtualChanges() never replaces an interface of another type", () => {
  const { descriptions, faults } = changed([{ interface: "eth0", dummy: true }]);
  assert.deepEqual(descriptions, []);
  assert.deepEqual(faults, [
    "Cannot create dummy eth0: an interface with this name already exists",
  ]);
  const wrong = changed([{ interface: "eth0", vlans: [{ vlanId: 4095 }] }]);
  assert.deepEqual([wrong.descriptions, wrong.faults], [[], [
    "Cannot create VLAN eth0.4095: the ID must be between 1 and 4094",
  ]]);
});

Deno.test("virtualChanges() adds members to a bond while they are down, and removes others", () => {
  const bond = nic(9, "bond0", { kind: "bond", alias: LINK_ALIAS, bond: { mode: "802.3ad" } });
  assert.deepEqual(changed([BOND], [ETH0, nic(3, "eth1", { flags: 0 }), bond]).descriptions, [
    "set link 2 down",
    "set link 2 master link 9",
    "set link 3 master link 9",
  ]);
  const reversed = { ...BOND, bond: { ...BOND.bond, interfaces: ["eth1", "eth0"] } };
  assert.deepEqual(changed([reversed], [ETH0, nic(3, "eth1", { flags: 0 }), bond]).descriptions, [
    "set link 3 master link 9",
    "set link 2 down",
    "set link 2 master link 9",
  ]);
  const joined = [nic(2, "eth0", { master: 9 }), nic(3, "eth1", { master: 9 }), bond];
  assert.deepEqual(changed([BOND], joined).descriptions, []);
  const one = { ...BOND, bond: { ...BOND.bond, interfaces: ["eth0"] } };
  assert.deepEqual(changed([one], joined).descriptions, ["set link 3 nomaster"]);
});

Deno.test("virtualChanges() does not change ignored links and VLANs on them", () => {
  assert.deepEqual(
    changed([{ ...VLAN, ignore: true }, { interface: "d0", dummy: true, ignore: true }])
      .descriptions,
    [],
  );
  const cmdline = "talos.network.interface.ignore=eth0";
  assert.deepEqual(virtualChanges(settingsOf([VLAN], cmdline), [ETH0], new Map()).changes, []);
});

Deno.test("virtualChanges() neither adds nor removes a bond member that a kernel argument ignores", () => {
  const bond = nic(9, "bond0", { kind: "bond", alias: LINK_ALIAS, bond: { mode: "802.3ad" } });
  const eth0 = nic(2, "eth0", { flags: 0 });
  const eth1 = nic(3, "eth1", { flags: 0 });
  const descriptions = (interfaces: readonly object[], links: readonly Link[], cmdline = "") =>
    virtualChanges(settingsOf(interfaces, cmdline), links, new Map()).changes.map((change) =>
      describe(change)
    );
  const cmdline = "talos.network.interface.ignore=eth0";
  assert.deepEqual(descriptions([BOND], [eth0, eth1, bond], cmdline), ["set link 3 master link 9"]);
  const joined = nic(2, "eth0", { master: 9 });
  assert.deepEqual(
    descriptions([{ ...BOND, bond: { mode: "802.3ad" } }], [joined, bond], cmdline),
    [],
  );
});

Deno.test("virtualChanges() adds members to a bond although their own entries are ignored", () => {
  const bond = nic(9, "bond0", { kind: "bond", alias: LINK_ALIAS, bond: { mode: "802.3ad" } });
  const links = [nic(2, "eth0", { flags: 0 }), nic(3, "eth1", { flags: 0 }), bond];
  const entries = ["eth0", "eth1"].map((name) => ({ interface: name, ignore: true }));
  assert.deepEqual(changed([...entries, BOND], links).descriptions, [
    "set link 2 master link 9",
    "set link 3 master link 9",
  ]);
  const ignored = [...entries, { ...BOND, ignore: true }];
  assert.deepEqual(changed(ignored, links.slice(0, 2)).descriptions, []);
});

function methods(interfaces: readonly object[], links: readonly Link[], cmdline = "") {
  const plans = interfacePlans(settingsOf(interfaces, cmdline), links).interfaces;
  return Object.fromEntries(plans.map(({ link, addresses, dhcp }) => [
    link.name,
    addresses.length > 0 ? "static" : dhcp ? "dhcp" : "none",
  ]));
}

Deno.test("interfacePlans() uses DHCP on a bond, but not on its members", () => {
  const bond = nic(9, "bond0", { kind: "bond" });
  assert.deepEqual(methods([BOND], [ETH0, ETH1, bond]), {
    eth0: "none",
    eth1: "none",
    bond0: "dhcp",
  });
  // A bond that the kernel created itself is not managed.
  assert.deepEqual(methods([], [ETH0, bond]), { eth0: "dhcp" });
});

Deno.test("interfacePlans() uses only configured addresses on VLANs, dummies and tunnels", () => {
  const vlans = [{ vlanId: 5, cidr: "10.6.0.2/24" }, { vlanId: 6, dhcp: true }, { vlanId: 7 }];
  const links = [
    ETH0,
    ...["eth0.5", "eth0.6", "eth0.7", "d0", "wg0"].map((name, at) => nic(10 + at, name)),
  ];
  const interfaces = [
    { interface: "eth0", vlans },
    { interface: "d0", dummy: true, cidr: "10.7.0.1/32" },
    { interface: "wg0", wireguard: {} },
  ];
  assert.deepEqual(methods(interfaces, links), {
    eth0: "none",
    "eth0.5": "static",
    "eth0.6": "dhcp",
    "eth0.7": "none",
    d0: "static",
    wg0: "none",
  });
});

Deno.test("networkPlan() gives VLANs the MTU of their parent unless they have their own", () => {
  const vlan = (index: number, id: number) =>
    nic(index, `bond0.${id}`, { kind: "vlan", vlan: { parent: 9, id } });
  const links = [vlan(7, 5), vlan(8, 6), nic(9, "bond0", { kind: "bond" })];
  const bond = { ...BOND, mtu: 9000, vlans: [{ vlanId: 5 }, { vlanId: 6 }] };
  const mtus = (interfaces: readonly object[]) =>
    networkPlan(undefined, interfacePlans(settingsOf(interfaces), links).interfaces, new Map(), 0)
      .links;
  assert.deepEqual(mtus([bond]), [
    { index: 9, mtu: 9000 },
    { index: 7, mtu: 9000 },
    { index: 8, mtu: 9000 },
  ]);
  assert.deepEqual(mtus([bond, { interface: "bond0.6", mtu: 1500 }]).at(-1), {
    index: 8,
    mtu: 1500,
  });
});

Deno.test("networkPlan() limits the MTU of a VLAN to that of its parent, and reports it", () => {
  const vlan = nic(9, "eth0.5", { kind: "vlan", vlan: { parent: 2, id: 5 } });
  const decided = (mtu: number) => {
    const settings = settingsOf([{ interface: "eth0", mtu, vlans: [{ vlanId: 5, mtu: 9000 }] }]);
    const { interfaces } = interfacePlans(settings, [ETH0, vlan]);
    const { links, faults } = networkPlan(undefined, interfaces, new Map(), 0);
    return [links.at(-1), faults];
  };
  const faults = ["eth0.5: Cannot use MTU 9000: its parent eth0 has MTU 1500"];
  assert.deepEqual(decided(0), [{ index: 9, mtu: 1500 }, faults]);
  assert.deepEqual(decided(9000), [{ index: 9, mtu: 9000 }, []]);
});

const BOOT =
  "bond=bond0:eth0,eth1:mode=4,lacp_rate=1,arp_ip_target=10.0.0.1;10.0.0.2,primary=eth1:9000 " +
  "vlan=bond0.0005:bond0";

Deno.test("settingsOf() creates the bond and the VLAN of the kernel arguments", () => {
  const settings = settingsOf([], BOOT);
  const bond0 = nic(9, "bond0", { kind: "bond", alias: LINK_ALIAS, bond: { mode: "802.3ad" } });
  assert.deepEqual(virtualChanges(settings, [ETH0, ETH1], new Map()).changes, [{
    type: "addLink",
    link: {
      name: "bond0",
      kind: "bond",
      bond: {
        mode: "802.3ad",
        lacpRate: "fast",
        arpIPTarget: "10.0.0.1,10.0.0.2",
      },
    },
  }]);
  const vlan = nic(10, "bond0.0005", { kind: "vlan", vlan: { parent: 9, id: 5 } });
  const methodsOf = (cmdline: string) => methods([], [ETH0, ETH1, bond0, vlan], cmdline);
  const members = { eth0: "none", eth1: "none" };
  assert.deepEqual(methodsOf(BOOT), { ...members, bond0: "none", "bond0.0005": "dhcp" });
  for (const device of ["", "bond0.0005"]) {
    const cmdline = `${BOOT} ip=10.0.0.2::10.0.0.1:24::${device}`;
    assert.deepEqual(methodsOf(cmdline), { ...members, bond0: "none", "bond0.0005": "static" });
  }
  assert.deepEqual(methodsOf(`${BOOT} ip=bond0:dhcp`).bond0, "dhcp");
  assert.deepEqual(settings.faults, []);
  assert.match(settingsOf([], "vlan=eth0 bond=bond0::speed=1").faults.join(), /speed=1.*vlan=eth0/);
});

Deno.test("settingsOf() prefers the configuration to the bond and the VLAN of the kernel arguments", () => {
  const kinds = (...interfaces: object[]) =>
    Object.fromEntries(
      settingsOf(interfaces, BOOT).network.interfaces.map((entry) => [
        entry.interface,
        entry.virtual?.kind ?? "adapter",
      ]),
    );
  assert.deepEqual(kinds({ interface: "eth0", dhcp: true }).bond0, undefined);
  assert.deepEqual(kinds({ ...BOND, interface: "bond7" }).bond0, undefined);
  assert.deepEqual(kinds({ ...BOND, vlans: [{ vlanId: 5 }] }), {
    bond0: "bond",
    "bond0.5": "vlan",
  });
  // Only the addressing is configured: the bond itself is still needed.
  assert.deepEqual(kinds({ interface: "bond0", cidr: "10.0.0.2/24" }), {
    bond0: "bond",
    "bond0.0005": "vlan",
  });
});
