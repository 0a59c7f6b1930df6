import assert from "node:assert/strict";
import { type LinkFacts, selectDevices } from "./device_selector.ts";
import { interfaceFault } from "./edit/changes.ts";
import { parseConfig } from "./parse.ts";

const card = (name: string, address: string, driver: string, busPath: string): LinkFacts => (
  { name, hardwareAddr: address, permanentAddr: address, driver, busPath }
);
const LINKS = [
  { name: "lo", hardwareAddr: "00:00:00:00:00:00" },
  { ...card("eth0", "90:e2:ba:00:00:0a", "ixgbe", "0000:01:00.0"), altNames: ["enp1s0f0np0"] },
  card("eth1", "90:e2:ba:00:00:0b", "ixgbe", "0000:01:00.1"),
  {
    ...card("eth2", "52:54:00:00:00:21", "r8169", "0000:02:00.0"),
    pciID: "10EC:8168",
    altNames: ["eno1", "enx525400000021"],
  },
  { name: "eth2.5", kind: "vlan", hardwareAddr: "52:54:00:00:00:21" },
  { name: "br0", kind: "bridge", hardwareAddr: "52:54:00:00:00:21" },
];

function configWith(...interfaces: object[]) {
  const document = { version: "v1alpha1", machine: { network: { interfaces } }, cluster: {} };
  return parseConfig(JSON.stringify(document)).config!;
}

function select(device: object, ...aliases: { name: string; match: string }[]) {
  return selectDevices(configWith(device).machine.network!.interfaces!, LINKS, aliases);
}

Deno.test("selectDevices() selects the interfaces for which all fields match", () => {
  const cases: [object, string][] = [
    [{ hardwareAddr: "52:54:00:00:00:21" }, "eth2"],
    [{ permanentAddr: "90:E2:BA:*:0B" }, "eth1"],
    [{ driver: "ixgbe" }, "eth0,eth1"],
    [{ driver: "ix*", busPath: "*:01:*.0" }, "eth0"],
    [{ physical: true }, "eth0,eth1,eth2"],
    [{ physical: false }, "br0"],
    [{ pciID: "10ec:*" }, "eth2"],
    [{ driver: "ixg" }, ""],
    [{ driver: "ixgb*gbe" }, ""],
  ];
  for (const [deviceSelector, names] of cases) {
    const { devices, unmatched } = select({ deviceSelector });
    assert.equal(devices.map((device) => device.interface).join(), names);
    assert.equal(unmatched.length, names === "" ? 1 : 0);
  }
  const bond = { deviceSelectors: [{ driver: "ixgbe" }] };
  const [device] = select({ interface: "bond0", bond }).devices;
  assert.deepEqual(device?.bond?.interfaces, ["eth0", "eth1"]);
});

Deno.test("selectDevices() replaces names such as eno1, and names VLANs after them", () => {
  const names = (name: string) =>
    select({ interface: name, vlans: [{ vlanId: 5 }] }).devices
      .flatMap((device) => [device.interface, device.vlans?.[0]?.name]);
  assert.deepEqual(names("eno1"), ["eth2", "eno1.5"]);
  assert.deepEqual(names("enx525400000021"), ["eth2", "eth2.5"]);
  assert.deepEqual(names("enp1s0f0"), ["eth0", "enp1s0f0.5"]);
  assert.deepEqual(names("eno2"), ["eno2", "eno2.5"]);
});

Deno.test("selectDevices() uses an alias only for exactly one card, unless it has a number", () => {
  const ports = (name: string, match: string, interfaces = [name]) => {
    const { devices, unmatched } = select({ interface: "br1", bridge: { interfaces } }, {
      name,
      match,
    });
    return [...devices[0]!.bridge!.interfaces, ...unmatched];
  };
  assert.deepEqual(ports("a", 'link.driver != "ixgbe"'), ["eth2"]);
  assert.deepEqual(ports("a", 'link.vendor_id == "0x10ec" && "eno1" in link.alt_names'), ["eth2"]);
  assert.deepEqual(ports("a", 'mac(link.permanent_addr).endsWith(":0b") || false'), ["eth1"]);
  assert.deepEqual(ports("a", "false"), ["a {false}"]);
  assert.deepEqual(ports("a", "true"), ["a {true matches eth2 and eth0 and eth1}"]);
  assert.deepEqual(ports("net%d", "true", ["net0", "net2"]), ["eth2", "eth1"]);
});

Deno.test("interfaceFault() refuses to move a static address to a selector that selects nothing", () => {
  const on = (driver: string) => configWith({ deviceSelector: { driver }, cidr: "10.8.0.21/24" });
  const fault = (driver: string) =>
    interfaceFault(on("r8169"), on(driver), LINKS.map(({ name }) => name), LINKS);
  assert.equal(fault("ixgbe"), undefined);
  assert.match(fault("igb") ?? "", /cannot find {driver: igb}/);
});

Deno.test("selectDevices() names a VLAN after eth0 if the new name of its card is too long", () => {
  const name = "enx525400000021";
  const vlans = [{ vlanId: 5, cidr: "", routes: [], dhcp: false }];
  const { devices } = selectDevices([{ interface: name, mtu: 0, vlans }], [{
    name,
    hardwareAddr: "",
    altNames: ["eth0"],
  }]);
  assert.equal(devices[0]?.vlans?.[0]?.name, "eth0.5");
});
