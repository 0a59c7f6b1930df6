import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { testProgram } from "$lib/files/test_programs.ts";
import { Cable, lacksLinks, until } from "./testing/namespaces.ts";
import { membersOf } from "./interface_config.ts";
import type { Change } from "./reconcile.ts";
import { eth, LO, nic, planned, someSettings, testNetworkd } from "./testing.ts";
import { LINK_ALIAS } from "./virtual_plan.ts";

const WG = testProgram("wg");
const missing = Deno.uid() === 0 &&
  lacksProgram("ip", "dnsmasq", "setpriv", "nsenter", "unshare", "hostname");
const lacking = (...kinds: string[]) => missing || (Deno.uid() === 0 && lacksLinks(...kinds));

interface SeenLink {
  readonly ifname: string;
  readonly ifalias?: string;
  readonly master?: string;
  readonly linkinfo?: { readonly info_kind?: string; readonly info_data?: Record<string, unknown> };
}

const linksOf = async (cable: Cable) =>
  new Map((await cable.showOnNode<SeenLink>("link", "show")).map((link) => [link.ifname, link]));

const settings = (...interfaces: object[]) => ({ cmdline: "", network: { interfaces } });
const ETH0 = { interface: "eth0", cidr: "10.5.0.77/24" };

Deno.test("interfacePlans() keeps the address of an interface whose bond has the same name", () => {
  const line = eth({ cidr: "10.0.0.2/24", bond: { interfaces: ["eth0", "eth1"] } });
  assert.deepEqual(planned(line).methods, { eth0: "static", eth1: "none" });
});

Deno.test("settingsOf() reads the values of bond= case-insensitively, and ignores unknown values", () => {
  const cmdline = "bond=bond0::mode=802.3AD,lacp_rate=quick,miimon=50";
  const { network, faults } = someSettings({ cmdline });
  const virtual = network.interfaces[0]?.virtual;
  assert.deepEqual(virtual?.kind === "bond" && virtual.options, { mode: "802.3ad", miimon: 50 });
  assert.match(faults.join(), /"lacp_rate=quick" .*: expected one of slow, fast$/);
});

Deno.test("settingsOf() keeps a bond of the kernel arguments if the configuration ignores its members", () => {
  const bondWith = (...interfaces: object[]) => {
    const { network } = someSettings({
      cmdline: "bond=bond0:eth0,eth1 ip=bond0:dhcp",
      network: { interfaces },
    });
    return network.interfaces.find(({ virtual }) => virtual?.kind === "bond")?.interface;
  };
  const ignored = ["eth0", "eth1"].map((name) => ({ interface: name, ignore: true }));
  assert.equal(bondWith(...ignored, { interface: "bond0", cidr: "10.0.0.2/24" }), "bond0");
  assert.equal(bondWith(...ignored), "bond0");
  assert.equal(bondWith(ignored[0]!), undefined, "eth1 has an address of its own");
});

Deno.test("Networkd creates a bond without the options that the kernel rejects, and keeps it", async () => {
  const links = [LO, nic(2, "eth0")];
  const made: Change[] = [];
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links: [...links], addresses: [], routes: [], tunnels: [] }),
      change(change) {
        if (change.type === "removeLink") made.push(change);
        if (change.type !== "addLink" || change.link.kind !== "bond") return;
        if (change.link.bond.arpInterval) throw new Error("EINVAL");
        made.push(change);
        links.push(nic(9, "bond0", { ...change.link, alias: LINK_ALIAS }));
      },
    },
  });
  const arp = { arpInterval: 100, arpIPTarget: ["255.255.255.255"] };
  const bond = { interfaces: ["eth0"], mode: "active-backup", ...arp };
  networkd.configure(
    someSettings(settings({ interface: "bond0", cidr: "10.0.0.2/24", bond })),
  );
  networkd.pass();
  await networkd.close();
  assert.deepEqual(made, [{
    type: "addLink",
    link: { name: "bond0", kind: "bond", bond: { mode: "active-backup", miimon: 100 } },
  }]);
});

rootTest("networkd creates a VLAN, leases an address in it, and removes it", async () => {
  await using cable = await Cable.create();
  await cable.ipServer("link", "add", "link", "srv0", "name", "srv0.5", "type", "vlan", "id", "5");
  await cable.ipServer("address", "add", "10.6.0.1/24", "dev", "srv0.5");
  await cable.ipServer("link", "set", "srv0.5", "up");
  await cable.dnsmasq("--interface=srv0.5", "--dhcp-range=10.6.0.50,10.6.0.60,255.255.255.0,1h");
  const vlans = [{ vlanId: 5, dhcp: true }, { vlanId: 6, cidr: "10.7.0.2/24", routes: [] }];
  const networkd = await cable.networkd(settings({ ...ETH0, vlans }));
  await until(() => networkd.isReady());
  await until(async () => (await cable.addresses("eth0.5"))[0]?.startsWith("10.6.0."));
  assert.deepEqual(await cable.addresses("eth0.6"), ["10.7.0.2/24"]);
  await networkd.line(settings({ ...ETH0, vlans: vlans.slice(1) }));
  await until(async () => !(await linksOf(cable)).has("eth0.5"));
  assert.deepEqual(await cable.addresses("eth0.6"), ["10.7.0.2/24"]);
}, lacking("veth", "vlan"));

rootTest(
  "networkd routes through a connected link if a static address is on a link without a carrier",
  async () => {
    await using cable = await Cable.create();
    await cable.ipNode("link", "add", "eth1", "type", "veth", "peer", "name", "unplugged");
    await cable.dnsmasq("--dhcp-range=10.5.0.50,10.5.0.90,255.255.255.0,1h");
    const routes = [{ network: "0.0.0.0/0", gateway: "10.5.0.1" }];
    const eth1 = { interface: "eth1", cidr: "10.5.0.77/24", routes };
    const networkd = await cable.networkd(settings(eth1));
    await until(() => networkd.isReady());
    assert.deepEqual(await cable.addresses("eth1"), ["10.5.0.77/24"]);
    await until(async () => / dev eth0 /.test(await cable.ipNode("route", "get", "10.5.0.1")));
  },
  lacking("veth"),
);

rootTest("networkd adds two NICs to a bond, changes its options, and releases them", async () => {
  await using cable = await Cable.create();
  await cable.addBridgedPair();
  await cable.dnsmasq("--dhcp-range=10.5.0.50,10.5.0.90,255.255.255.0,1h");
  const networkd = await cable.networkd({ cmdline: "", network: null });
  await until(() => networkd.isReady());
  await until(async () => (await cable.addresses("eth1")).length === 1);
  const bond = {
    interfaces: ["eth0", "eth1"],
    mode: "active-backup",
    miimon: 100,
    primary: "eth1",
  };
  await networkd.line(settings({ interface: "bond0", bond, dhcp: true }));
  await until(async () => (await cable.addresses("bond0"))[0]?.startsWith("10.5.0."));
  const held = await linksOf(cable);
  assert.deepEqual([held.get("eth0")?.master, held.get("eth1")?.master], ["bond0", "bond0"]);
  const { mode, miimon, primary } = held.get("bond0")?.linkinfo?.info_data ?? {};
  assert.deepEqual([mode, miimon, primary], ["active-backup", 100, "eth1"]);
  assert.deepEqual([await cable.addresses("eth0"), await cable.addresses("eth1")], [[], []]);

  const other = { ...bond, interfaces: ["eth0"], mode: "balance-xor", primary: "" };
  await networkd.line(settings({ interface: "bond0", bond: other, dhcp: true }));
  await until(async () => {
    const now = await linksOf(cable);
    return now.get("bond0")?.linkinfo?.info_data?.mode === "balance-xor" &&
      now.get("eth0")?.master === "bond0" && now.get("eth1")?.master === undefined &&
      (await cable.addresses("bond0")).length === 1 && (await cable.addresses("eth1")).length === 1;
  });

  await networkd.line({ cmdline: "", network: null });
  await until(async () => {
    const gone = !(await linksOf(cable)).has("bond0");
    return gone && (await cable.addresses("eth0")).length === 1;
  });
}, lacking("veth", "bridge", "bond"));

rootTest(
  "networkd creates a bond without the options that the kernel rejects, and logs the reason",
  async () => {
    await using cable = await Cable.create();
    // The kernel refuses this `adActorSystem`, because it is a multicast address.
    const bond = { interfaces: ["eth0"], mode: "802.3ad", adActorSystem: "01:00:5e:00:00:01" };
    const networkd = await cable.networkd(settings({ ...ETH0, interface: "bond0", bond }));
    await until(() => networkd.isReady());
    assert.deepEqual(await cable.addresses("bond0"), ["10.5.0.77/24"]);
    assert.equal((await linksOf(cable)).get("eth0")?.master, "bond0");
    assert.match(networkd.log, /Cannot add bond bond0: E\w+/);
    assert.match(networkd.log, /bond0: created the bond without any options except its mode/);
  },
  lacking("veth", "bond"),
);

rootTest("networkd removes links of a crashed run and no others", async () => {
  await using cable = await Cable.create();
  await cable.ipNode("link", "add", "other", "type", "dummy");
  const dummy = { interface: "mine", dummy: true, cidr: "10.8.0.1/32", mtu: 1400 };
  const first = await cable.networkd(settings(ETH0, dummy));
  await until(() => first.isReady());
  assert.deepEqual(await cable.addresses("mine"), ["10.8.0.1/32"]);
  assert.equal((await linksOf(cable)).get("mine")?.ifalias, "networkd");
  await first.kill();
  const second = await cable.networkd(settings(ETH0));
  await until(() => second.isReady());
  const links = await linksOf(cable);
  assert.deepEqual([links.has("mine"), links.has("other")], [false, true]);
}, lacking("veth", "dummy"));

/** Creates a key pair with wg. */
async function keys(cable: Cable): Promise<{ secret: string; shared: string }> {
  const secret = (await cable.atServer(WG, "genkey")).trim();
  const shared = (await cable.atServer("sh", "-c", `echo ${secret} | "${WG}" pubkey`)).trim();
  return { secret, shared };
}

rootTest("networkd configures a WireGuard link that completes a handshake with wg", async () => {
  await using cable = await Cable.create();
  const own = await keys(cable);
  const server = await keys(cable);
  const otherPeer = await keys(cable);
  await cable.ipServer("link", "add", "wg0", "type", "wireguard");
  const file = await Deno.makeTempFile();
  await Deno.writeTextFile(file, server.secret);
  await cable.atServer(WG, "set", "wg0", "private-key", file);
  await Deno.remove(file);
  const peer = ["peer", own.shared, "allowed-ips", "10.9.0.2/32"];
  await cable.atServer(WG, "set", "wg0", "listen-port", "51820", ...peer);
  await cable.ipServer("link", "set", "wg0", "up");
  const peers = [{
    publicKey: server.shared,
    endpoint: "10.5.0.1:51820",
    persistentKeepaliveInterval: "1s",
    allowedIPs: ["10.9.0.1/24", "fd00:9::1/64"],
  }, { publicKey: otherPeer.shared, allowedIPs: ["10.10.0.0/16"] }];
  const wireguard = { privateKey: own.secret, listenPort: 51821, firewallMark: 7, peers };
  const wg0 = { interface: "wg0", cidr: "10.9.0.2/24", mtu: 1380, wireguard };
  const networkd = await cable.networkd(settings(ETH0, wg0));
  await until(() => networkd.isReady());
  await until(async () => {
    const handshakes = await cable.atServer(WG, "show", "wg0", "latest-handshakes");
    return Number(handshakes.trim().split("\t")[1]) > 0;
  });
  const shown = async (field: string) => (await cable.atNode(WG, "show", "wg0", field)).trim();
  assert.equal(await shown("private-key"), own.secret);
  assert.deepEqual([await shown("listen-port"), await shown("fwmark")], ["51821", "0x7"]);
  const allowed = await shown("allowed-ips");
  for (const ip of ["10.9.0.0/24", "fd00:9::/64", "10.10.0.0/16"]) assert.ok(allowed.includes(ip));
  await networkd.line(settings(ETH0, { ...wg0, wireguard: { ...wireguard, peers: [peers[0]] } }));
  await until(async () => !(await shown("peers")).includes(otherPeer.shared));
  assert.ok(
    Number((await shown("latest-handshakes")).split("\t")[1]) > 0,
    "the remaining peer keeps its session",
  );
  assert.ok(!networkd.log.includes(own.secret));
  await networkd.line(settings(ETH0));
  await until(async () => !(await linksOf(cable)).has("wg0"));
}, lacking("veth", "wireguard") || lacksProgram(WG));

Deno.test("settingsOf() accepts names such as enp1s0 in kernel arguments", () => {
  const cards = [0, 1, 2, 3].map((i) => nic(2 + i, `eth${i}`, { altNames: [`enp${i}s0`] }));
  const cmdline = "bond=bond0:enp0s0 vlan=enp1s0.5:enp1s0 ip=enp2s0:dhcp " +
    "talos.network.interface.ignore=enp3s0";
  const { interfaces } = someSettings({ cmdline }).select(cards).network;
  const [bond, parent, vlan, card, ignored] = interfaces;
  assert.deepEqual(membersOf(bond?.virtual), ["eth0"]);
  assert.deepEqual(vlan?.virtual, { kind: "vlan", parent: "eth1", id: 5 });
  assert.deepEqual([parent, card, ignored].map((one) => one?.interface), ["eth1", "eth2", "eth3"]);
  assert.ok(ignored?.ignore);
});
