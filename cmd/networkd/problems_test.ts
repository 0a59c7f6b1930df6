import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { Cable, until } from "./testing/namespaces.ts";
import { dhcpProblems, linkProblems, routeProblems } from "./problems.ts";
import { eth, ETH0, ETH1, LEASE, LO, nic, planned, someSettings } from "./testing.ts";

function linkFaults(...args: Parameters<typeof linkProblems>): string[] {
  return linkProblems(...args).map(({ detail }) => detail);
}

Deno.test("linkProblems() names the interfaces of the machine if a configured one does not exist", () => {
  const interfaces = [
    { interface: "enp0s3", dhcp: true },
    { interface: "eth0", vlans: [{ vlanId: 5 }] },
    { interface: "eth7", ignore: true },
    { interface: "bond0", bond: { interfaces: ["eth1", "eth2"] } },
  ];
  const settings = someSettings({ network: { interfaces } });
  assert.deepEqual(linkFaults(settings, [LO, ETH0, ETH1, nic(9, "cni0", { kind: "bridge" })]), [
    "Cannot configure enp0s3: no such interface; this machine has eth0, eth1",
    "Cannot configure eth2: no such interface; this machine has eth0, eth1",
  ]);
});

Deno.test("linkProblems() names configured interfaces without a carrier, or all interfaces if none has a carrier", () => {
  const faults = (interfaces: object[], ...links: typeof ETH0[]) =>
    linkFaults(someSettings({ network: { interfaces } }), [LO, ...links]);
  const unplugged = { ...ETH0, flags: 0 };
  const fault = "eth0: no connection";
  assert.deepEqual(faults([], unplugged, ETH1), [], "an unused port");
  assert.deepEqual(faults([{ interface: "eth0", cidr: "10.0.0.2/24" }], unplugged, ETH1), [fault]);
  assert.deepEqual(faults([], unplugged), [fault]);
  assert.deepEqual(faults([{ interface: "eth0", ignore: true }], unplugged, ETH1), []);
  assert.match(faults([{ interface: "eth0", ignore: true }], ETH0).join(), /are ignored/);
  assert.match(faults([]).join(), /no network adapter/);
});

Deno.test("routeProblems() reports an address without a default route", () => {
  const faults = (entry: object) => {
    const { addresses, routes } = planned(eth(entry)).plan;
    return routeProblems({ links: [LO, ETH0], addresses, routes }).map(({ detail }) => detail);
  };
  const cidr = "10.0.0.2/24";
  assert.match(faults({ cidr }).join(), /^no default route/);
  assert.deepEqual(faults({ cidr, routes: [{ network: "", gateway: "10.0.0.1" }] }), []);
  assert.deepEqual(faults({ dhcp: true }), [], "the missing lease is reported elsewhere");
});

Deno.test("dhcpProblems() ignores an unconfigured adapter if another one has an address", () => {
  const waiting = (interfaces: object[], leases = new Map()) => {
    const [some, links] = [{ network: { interfaces } }, [LO, ETH0, ETH1]];
    const { interfaces: plans, plan: { addresses } } = planned(some, links, leases);
    return dhcpProblems(someSettings(some), plans, leases, { links, addresses })
      .map(({ subject }) => subject);
  };
  const leased = new Map([[ETH0.index, [LEASE]]]);
  assert.deepEqual(waiting([]), ["eth0", "eth1"]);
  assert.deepEqual(waiting([], leased), []);
  assert.deepEqual(waiting([{ interface: "eth1", dhcp: true }], leased), ["eth1"]);
});

rootTest("networkd reports gateways that answer neither ARP nor NDP, until they do", async () => {
  await using cable = await Cable.withIpv6();
  const networkd = await cable.networkd(eth({
    addresses: ["10.5.0.50/24", "fd05::50/64"],
    routes: [{ network: "0.0.0.0/0", gateway: "10.5.0.9" }, {
      network: "::/0",
      gateway: "fd05::9",
    }],
  }));
  const has = async (...ids: string[]) => (await networkd.problems()).join() === ids.join();
  await until(() => has("network.gatewaySilent/10.5.0.9", "network.gatewaySilent/fd05::9"));
  await cable.ipServer("address", "add", "10.5.0.9/24", "dev", "srv0");
  await cable.ipServer("address", "add", "fd05::9/64", "dev", "srv0", "nodad");
  await until(() => has());
}, lacksProgram("ip", "setpriv", "unshare"));
