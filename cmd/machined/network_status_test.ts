import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import {
  HOSTNAME,
  HostnameStatus,
  LinkStatus,
  type NetworkStatus,
  readNetworkStatus,
} from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { networkControllers } from "./runtime.ts";

const EMPTY: NetworkStatus = {
  links: {},
  addresses: {},
  routes: {},
  resolvers: {},
  hostnames: {},
  nodeAddresses: {},
  hostEntry: "",
};

const LINK = {
  index: 2,
  type: "ether",
  kind: "",
  hardwareAddr: "52:54:00:12:34:56",
  mtu: 1500,
  operationalState: "up",
  linkState: true,
  master: "",
};

Deno.test("networkControllers() publish the reports of networkd, and remove outdated resources", async () => {
  const network = new Latest<NetworkStatus>();
  await using world = new ControllerHarness(networkControllers(network));
  network.set({
    ...EMPTY,
    links: { eth0: LINK, eth1: { ...LINK, index: 3 } },
    hostnames: { [HOSTNAME]: { hostname: "node-a", domainname: "" } },
  });
  await world.until(LinkStatus, "eth1", (spec) => spec?.index === 3);
  await world.until(HostnameStatus, HOSTNAME, (spec) => spec?.hostname === "node-a");
  network.set({ ...EMPTY, links: { eth0: { ...LINK, mtu: 1400 } } });
  await world.until(LinkStatus, "eth0", (spec) => spec?.mtu === 1400);
  await world.until(LinkStatus, "eth1", (spec) => spec === undefined);
  await world.until(HostnameStatus, HOSTNAME, (spec) => spec === undefined);
  assert.deepEqual(world.lines, []);
});

Deno.test("readNetworkStatus() reports the field with the wrong type", () => {
  assert.deepEqual(readNetworkStatus(structuredClone(EMPTY)), EMPTY);
  assert.throws(() => readNetworkStatus(null), /links are not objects/);
  assert.throws(() => readNetworkStatus({ ...EMPTY, hostEntry: 1 }), /hostEntry/);
  assert.throws(() => readNetworkStatus({ ...EMPTY, routes: [] }), /routes are not objects/);
  assert.throws(() => readNetworkStatus({ ...EMPTY, routes: { a: 1 } }), /routes are not objects/);
});
