import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { readHealthLine } from "$lib/daemon/mod.ts";
import { problemId, problemRemedy } from "$lib/problems/mod.ts";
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
  const fault = "eth0: no carrier";
  assert.deepEqual(faults([], unplugged, ETH1), [], "an unused port");
  assert.deepEqual(faults([{ interface: "eth0", cidr: "10.0.0.2/24" }], unplugged, ETH1), [fault]);
  assert.deepEqual(faults([], unplugged), [fault]);
  assert.deepEqual(faults([{ interface: "eth0", ignore: true }], unplugged, ETH1), []);
  assert.match(
    faults([{ interface: "eth0", ignore: true }], ETH0).join(),
    /configured to be ignored/,
  );
  assert.match(faults([]).join(), /no network interface/);
  assert.deepEqual(linkProblems(someSettings({}), [LO]).map(problemId), ["network.noAdapter"]);
});

function routeFaults(routes: readonly object[], services?: string, flags = 0): string {
  const { plan } = planned(eth({ addresses: ["10.0.0.2/24", "fd00::2/64"], routes }));
  const now = { ...plan, links: [LO, ETH0], routes: plan.routes.map((one) => ({ ...one, flags })) };
  return routeProblems(now, services).map(({ detail }) => detail).join();
}

const to = (...networks: string[]) =>
  networks.map((network) => ({ network, gateway: network.includes(":") ? "fd00::1" : "10.0.0.1" }));

Deno.test("routeProblems() accepts any routes that cover the service network", () => {
  for (
    const networks of [
      ["0.0.0.0/0"],
      ["0.0.0.0/1", "128.0.0.0/1"],
      ["10.0.0.0/8"],
      ["10.96.0.0/13", "10.104.0.0/14", "10.108.0.0/14"],
    ]
  ) assert.equal(routeFaults(to(...networks), "10.96.0.0/12"), "", networks.join());
  assert.equal(routeFaults(to("fc00::/7"), "fd00:10:96::/108"), "");
  assert.equal(routeFaults(to("2000::/3")), "", "without a configuration");
  const { plan } = planned(eth({ dhcp: true }));
  assert.deepEqual(routeProblems({ ...plan, links: [LO, ETH0] }), [], "DHCP has its own problem");
});

Deno.test("routeProblems() reports a service network without a usable route", () => {
  const fault = "there is no route to 10.96.0.0/12; Kubernetes Services require one";
  for (const networks of [[], ["::/0"], ["128.0.0.0/1"], ["10.96.0.0/13", "10.104.0.0/14"]]) {
    assert.equal(routeFaults(to(...networks), "10.96.0.0/12"), fault, networks.join());
  }
  assert.equal(routeFaults(to("0.0.0.0/0"), "10.96.0.0/12", 1), fault, "its link has no carrier");
  assert.match(routeFaults([]), /^there is no default route/);
});

Deno.test("dhcpProblems() ignores an unconfigured adapter if another one has an address", () => {
  const waiting = (interfaces: object[], leases = new Map()) => {
    const some = { network: { interfaces } };
    const links = [LO, ETH0, ETH1];
    const { interfaces: plans, plan: { addresses } } = planned(some, links, leases);
    return dhcpProblems(someSettings(some), plans, leases, { links, addresses })
      .map(({ subject }) => subject);
  };
  const leased = new Map([[ETH0.index, [LEASE]]]);
  assert.deepEqual(waiting([]), ["eth0", "eth1"]);
  assert.deepEqual(waiting([], leased), []);
  assert.deepEqual(waiting([{ interface: "eth1", dhcp: true }], leased), ["eth1"]);
  assert.deepEqual(waiting([{ interface: "eth1", mtu: 9000 }], leased), [], "it names no DHCP");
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

rootTest(
  "networkd judges routes by their gateways, and names where a value came from",
  async () => {
    await using cable = await Cable.withIpv6();
    const card = {
      interface: "eth0",
      mtu: 0,
      addresses: ["10.5.0.44/24", "fd05:0:0:5678::1/64"],
      routes: [{ network: "::/0", gateway: "fd05::1" }],
    };
    const halves = ["0.0.0.0/1", "128.0.0.0/1"].map((network) => ({
      network,
      gateway: "10.5.0.9",
    }));
    const side = { network: "10.9.0.0/16", gateway: "10.5.0.8" };
    const networkd = await cable.networkd({
      ...eth({ routes: [side] }),
      serviceSubnet: "10.96.0.0/12",
      platform: { interfaces: [{ ...card, routes: [...card.routes, ...halves] }] },
    });
    const has = async (...ids: string[]) => {
      assert.deepEqual(await networkd.problems(), ids);
      return true;
    };
    await until(
      () => has("network.gatewaySilent/10.5.0.9", "network.routeSilent/10.5.0.8"),
      40_000,
    );
    const { problems } = await readHealthLine(
      `${networkd.dir}/run/health.sock`,
      AbortSignal.timeout(60_000),
    );
    assert.deepEqual(problems.map(problemRemedy).toSorted(), [
      "bring the gateway back up, or fix the route in machine.network.interfaces",
      "check the gateway and the address in the metadata of the platform",
    ]);
    for (const address of ["10.5.0.8/24", "10.5.0.9/24"]) {
      await cable.ipServer("address", "add", address, "dev", "srv0");
    }
    await until(() => has());
  },
  lacksProgram("ip", "setpriv", "unshare"),
);

rootTest("networkd reports a route that the kernel refuses", async () => {
  await using cable = await Cable.withIpv6();
  // The gateway is the broadcast address of the network.
  const routes = [{ network: "10.9.0.0/16", gateway: "10.5.0.255" }];
  const networkd = await cable.networkd(eth({ addresses: ["10.5.0.50/24"], routes }));
  await until(async () => (await networkd.problems()).includes("network.changeRefused"));
}, lacksProgram("ip", "setpriv", "unshare"));
