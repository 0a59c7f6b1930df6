/** Tests the network settings from a cloud's metadata, which the configuration overrides. */
import assert from "node:assert/strict";
import { problemId, problemRemedy } from "$lib/problems/mod.ts";
import { interfacePlans } from "./interface_plan.ts";
import { ignoredProblems } from "./origins.ts";
import { eth, ETH0, LEASE, LO, nic, planned, type SomeSettings, someSettings } from "./testing.ts";

const CARD = nic(2, "eth0", { mac: "0e:00:00:00:00:01" });
const platform = {
  hostname: "cloud.example.test",
  nameservers: ["10.8.0.53"],
  interfaces: [{
    interface: "",
    deviceSelector: { hardwareAddr: CARD.mac },
    addresses: ["10.8.0.7/24"],
    routes: [{ network: "0.0.0.0/0", gateway: "10.8.0.1" }],
    dhcp: false,
    mtu: 1450,
  }],
};

Deno.test("settingsOf() uses the addresses of a cloud unless the configuration has its own", () => {
  const summary = (some: SomeSettings) => {
    const links = [LO, CARD];
    const [plan] =
      interfacePlans(someSettings({ ...some, platform }).select(links), links).interfaces;
    const addresses = plan?.addresses.map(({ address }) => address).join();
    return [addresses, plan?.routes.length, plan?.mtu, plan?.dhcp !== undefined];
  };
  assert.deepEqual(summary({ configured: false }), ["10.8.0.7", 1, 1450, false]);
  assert.deepEqual(summary({ cmdline: "ip=:::::eth0:dhcp" }), ["10.8.0.7", 1, 1450, false]);
  assert.deepEqual(summary(eth({ mtu: 1300, vip: { ip: "10.8.0.9" } })), [
    "10.8.0.7",
    1,
    1300,
    false,
  ]);
  assert.deepEqual(summary(eth({ cidr: "10.9.0.7/24" })), ["10.9.0.7", 0, 1450, false]);
  assert.deepEqual(summary(eth({ dhcp: true })), ["", 0, 1450, true]);
});

Deno.test("settingsOf() leaves other cards to DHCP, and reports the missing card of a cloud", () => {
  const { methods, faults } = planned({ platform }, [LO, ETH0]);
  assert.deepEqual(methods, { eth0: "dhcp" });
  assert.match(faults.join(), /0e:00:00:00:00:01.* from the platform metadata was not found/);
});

Deno.test("decideNames() ranks the names of a cloud below kernel arguments, and above DHCP", () => {
  const leases = new Map([[ETH0.index, [{ ...LEASE, hostname: "leased" }]]]);
  const names = (some: SomeSettings) => {
    const { hostname, nameservers } = planned({ ...some, platform }, [LO, ETH0], leases).names;
    return `${hostname} ${nameservers}`;
  };
  assert.equal(names({}), "cloud 10.8.0.53");
  assert.equal(names({ cmdline: "talos.hostname=kernel" }), "kernel 10.8.0.53");
  assert.equal(names({ network: { hostname: "own", nameservers: ["9.9.9.9"] } }), "own 9.9.9.9");
});

Deno.test("settingsOf() reports unused settings of the metadata, with the platform as its origin", () => {
  const { faults, notes, origins } = someSettings({
    cmdline: "ip=10.0.0.256::::::off",
    platform: { ignored: ["a: routing-policy"], notes: ["a: set-name"] },
  });
  assert.equal(faults[0], "a: routing-policy in the metadata is ignored");
  assert.deepEqual(notes, ["a: set-name in the metadata is ignored"]);
  assert.deepEqual(ignoredProblems(faults, origins).map(problemId), [
    "network.ignoredValue/platform",
    "network.ignoredValue/kernel",
  ]);
  assert.deepEqual(ignoredProblems(faults, origins).map(problemRemedy), [
    "fix the setting in the metadata of the platform",
    "fix the setting in the kernel arguments",
  ]);
});
