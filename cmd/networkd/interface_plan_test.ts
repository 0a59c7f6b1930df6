import assert from "node:assert/strict";
import { linkFaults, routeFaults } from "./interface_plan.ts";
import { eth, ETH0, ETH1, LO, nic, planned, someSettings } from "./testing.ts";

Deno.test("linkFaults() names the interfaces of the machine if a configured one does not exist", () => {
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

Deno.test("linkFaults() names configured interfaces without a carrier, or all interfaces if none has a carrier", () => {
  const faults = (interfaces: object[], ...links: typeof ETH0[]) =>
    linkFaults(someSettings({ network: { interfaces } }), [LO, ...links]);
  const unplugged = { ...ETH0, flags: 0 };
  const fault = "eth0: no connection; check the cable and the port of the switch";
  assert.deepEqual(faults([], unplugged, ETH1), [], "an unused port");
  assert.deepEqual(faults([{ interface: "eth0", cidr: "10.0.0.2/24" }], unplugged, ETH1), [fault]);
  assert.deepEqual(faults([], unplugged), [fault]);
  assert.deepEqual(faults([{ interface: "eth0", ignore: true }], unplugged, ETH1), []);
  assert.match(faults([{ interface: "eth0", ignore: true }], ETH0).join(), /are ignored/);
  assert.match(faults([]).join(), /no network adapter/);
});

Deno.test("routeFaults() reports an address without a default route", () => {
  const faults = (entry: object) => {
    const { addresses, routes } = planned(eth(entry)).plan;
    return routeFaults([LO, ETH0], addresses, routes);
  };
  const cidr = "10.0.0.2/24";
  assert.match(faults({ cidr }).join(), /^no default route/);
  assert.deepEqual(faults({ cidr, routes: [{ network: "", gateway: "10.0.0.1" }] }), []);
  assert.deepEqual(faults({ dhcp: true }), [], "the missing lease is reported elsewhere");
});

Deno.test("networkPlan() reports a gateway outside of the subnets of its interface, unless the address is a /32", () => {
  const routes = [{ network: "0.0.0.0/0", gateway: "10.9.0.1" }];
  const faultsOf = (cidr: string) => planned(eth({ cidr, routes })).plan.faults.join();
  assert.match(
    faultsOf("10.0.0.2/24"),
    /^eth0: the gateway 10\.9\.0\.1 is in no network .*\(10\.0\.0\.2\/24\); .* machine\.network\.interfaces$/,
  );
  assert.equal(faultsOf("10.0.0.2/32"), "");
  assert.equal(faultsOf("10.9.0.2/24"), "");
});
