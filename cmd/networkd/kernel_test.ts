import assert from "node:assert/strict";
import {
  type Address,
  decodeMessages,
  encodeMessage,
  encodeNewLink,
  IFF,
  NetlinkClient,
  NLMSG,
  RTM,
  WireguardKernel,
} from "$lib/codec/mod.ts";
import { describe, RouteKernel } from "./kernel.ts";
import { eth, ETH0, ETH1, LO, nic, planned, someSettings, testNetworkd } from "./testing.ts";
import { LINK_ALIAS } from "./virtual_plan.ts";

Deno.test("RouteKernel names the interface of a change that the kernel refuses", () => {
  const answers: Uint8Array[] = [];
  const netlink = new NetlinkClient({
    tryReceive: () => answers.shift(),
    send(bytes) {
      for (const { type, sequence } of decodeMessages(bytes)) {
        const reply = (type: number, payload: Uint8Array) =>
          answers.push(encodeMessage({ type, flags: 0, sequence, payload }));
        const eth0 = encodeNewLink({ name: "eth0", kind: "dummy" });
        eth0[4] = ETH0.index;
        if (type === RTM.GETLINK) reply(RTM.NEWLINK, eth0);
        if (type === RTM.NEWROUTE) reply(NLMSG.ERROR, new Uint8Array(Int32Array.of(-101).buffer));
        else reply(NLMSG.DONE, new Uint8Array(4));
      }
    },
  });
  const kernel = new RouteKernel(netlink, new WireguardKernel(netlink));
  kernel.read();
  const [route] =
    planned(eth({ cidr: "10.0.0.2/24", routes: [{ gateway: "10.0.0.1" }] })).plan.routes;
  assert.ok(route);
  assert.throws(() => kernel.change({ type: "putRoute", route }), {
    message: "Cannot put route 0.0.0.0/0 via 10.0.0.1 on eth0 metric 10: ENETUNREACH",
  });
});

Deno.test("Networkd ignores routes of links without a carrier only while another link has one", async () => {
  const calls: boolean[] = [];
  const noCarrier = { flags: IFF.UP };
  let links = [LO, nic(2, "eth0", noCarrier), nic(3, "eth1"), nic(4, "dummy0", { kind: "dummy" })];
  const networkd = testNetworkd({
    kernel: { read: () => ({ links, addresses: [], routes: [], tunnels: [] }), change() {} },
    ignoreRoutesWithLinkdown: (ignore) => void calls.push(ignore),
  });
  const interfaces = ["eth0", "eth1", "dummy0"].map((name) => ({ interface: name, dhcp: false }));
  networkd.configure(someSettings({ network: { interfaces } }));
  networkd.pass();
  links = links.map((link) => link.name === "eth1" ? { ...link, ...noCarrier } : link);
  networkd.pass();
  await networkd.close();
  assert.deepEqual(calls, [true, false]);
});

Deno.test("Networkd configures members of a removed bond only after the kernel has set them down", async () => {
  const bond = nic(9, "bond0", { kind: "bond", alias: LINK_ALIAS });
  let links = [LO, nic(2, "eth0", { master: 9 }), bond];
  const changes: string[] = [];
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links, addresses: [], routes: [], tunnels: [] }),
      change(change) {
        changes.push(describe(change));
        if (change.type === "removeLink") links = [LO, nic(2, "eth0", { flags: 0 })];
      },
    },
  });
  networkd.configure(someSettings(eth({ cidr: "10.0.0.2/24", routes: [{ gateway: "10.0.0.1" }] })));
  await networkd.close();
  assert.deepEqual(changes.filter((change) => !change.includes("127.0.0.1")).slice(0, 4), [
    "remove link bond0",
    "set link 2 up",
    "put address 10.0.0.2/24 on link 2",
    "put route 0.0.0.0/0 via 10.0.0.1 on link 2 metric 10",
  ]);
});

Deno.test("Networkd removes its address from an interface that becomes ignored", async () => {
  let addresses: Address[] = [];
  const changes: string[] = [];
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links: [LO, ETH0], addresses, routes: [], tunnels: [] }),
      change(change) {
        if (change.type === "putAddress") addresses = [...addresses, change.address];
        if (change.type !== "removeAddress") return;
        changes.push(describe(change));
        addresses = addresses.filter((one) => one !== change.address);
      },
    },
    arpPackets: () => ({
      send() {},
      receive: () => new Promise<never>(() => {}),
      [Symbol.dispose]() {},
    }),
  });
  const ignored = someSettings(eth({ ignore: true }));
  const cmdline = "ip=10.0.0.5::10.0.0.1:255.255.255.0::eth0:off";
  networkd.configure(someSettings({ cmdline, configured: false }));
  networkd.configure(ignored);
  assert.deepEqual(changes.splice(0), ["remove address 10.0.0.5/24 on link 2"]);
  networkd.configure(someSettings(eth({ cidr: "10.0.0.6/24" })));
  networkd.configure(ignored);
  await networkd.close();
  assert.deepEqual(changes, ["remove address 10.0.0.6/24 on link 2"]);
});

Deno.test("Networkd keeps the host name when a network plugin adds the interface to a bridge", async () => {
  const interfaces = [
    { interface: "eth0", cidr: "10.0.0.2/24" },
    { interface: "eth1", cidr: "10.1.0.2/24" },
  ];
  let links = [LO, ETH0, ETH1];
  let hosts = "";
  const names: string[] = [];
  const networkd = testNetworkd({
    kernel: { read: () => ({ links, addresses: [], routes: [], tunnels: [] }), change() {} },
    arpPackets: () => ({
      send() {},
      receive: () => new Promise<never>(() => {}),
      [Symbol.dispose]() {},
    }),
    setHostname: (name) => void names.push(name),
    writeFile(name, text) {
      if (name === "hosts") hosts = text;
      return Promise.resolve();
    },
  });
  networkd.configure(someSettings({ network: { interfaces } }));
  links = [LO, nic(2, "eth0", { master: 5 }), ETH1, nic(5, "br0", { kind: "openvswitch" })];
  networkd.configure(someSettings({ network: { interfaces, nameservers: ["10.0.0.1"] } }));
  await networkd.close();
  assert.deepEqual(names, ["talos-10-0-0-2"]);
  assert.match(hosts, /^10\.0\.0\.2 talos-10-0-0-2$/m);
});
