/**
 * Tests DHCP clients that have no server, or get an address that is in use. These tests wait for
 * real timeouts.
 */
// @size ci
import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { Cable, NODE_MAC, until } from "./testing/namespaces.ts";

const missing = lacksProgram("ip", "dnsmasq", "setpriv", "nsenter", "unshare", "hostname");

const RANGE = "--dhcp-range=10.5.0.50,10.5.0.60,255.255.255.0,1h";
const ROUTER = "--dhcp-option=option:router,10.5.0.1";
const RANGE6 = "--dhcp-range=fd05::50,fd05::60,64,1h";
const HOST6 = `--dhcp-host=${NODE_MAC},[fd05::50]`;
const BY_DEFAULT = { cmdline: "", network: null };
const ONLY_IPV6 = {
  cmdline: "",
  network: {
    interfaces: [{ interface: "eth0", dhcp: true, dhcpOptions: { ipv4: false, ipv6: true } }],
  },
};

rootTest(
  "networkd declines a leased address that another host is using, and requests another one",
  async () => {
    await using cable = await Cable.create();
    // Simulate a host that uses the address without the knowledge of the DHCP server.
    await cable.ipServer("route", "add", "local", "10.5.0.50", "dev", "lo");
    const dnsmasq = await cable.dnsmasq(RANGE, ROUTER, `--dhcp-host=${NODE_MAC},10.5.0.50`);
    const networkd = await cable.networkd(BY_DEFAULT);
    await until(() => Promise.resolve(dnsmasq.log.includes("DHCPDECLINE")));
    assert.deepEqual(await cable.addresses(), []);
    await until(() => Promise.resolve(/another host is using 10\.5\.0\.50/.test(networkd.log)));
    await until(async () => (await cable.addresses()).length === 1);
    assert.ok(!(await cable.addresses()).includes("10.5.0.50/24"));
  },
  missing,
);

rootTest(
  "networkd uses a leased address although a router answers ARP for every address",
  async () => {
    await using cable = await Cable.create();
    // The server answers ARP for many addresses, like a hosting provider with `local-proxy-arp`.
    await cable.ipServer("route", "add", "local", "10.5.0.48/28", "dev", "lo");
    const dnsmasq = await cable.dnsmasq(RANGE, ROUTER);
    const networkd = await cable.networkd(BY_DEFAULT);
    await until(async () => (await cable.addresses()).length === 1);
    assert.equal(dnsmasq.log.match(/DHCPDECLINE/g)?.length, 2);
    assert.match(networkd.log, /appears to be an ARP proxy/);
  },
  missing,
);

rootTest("networkd is ready without a DHCP server, and uses one that starts later", async () => {
  await using cable = await Cable.create();
  const begun = performance.now();
  const networkd = await cable.networkd(BY_DEFAULT);
  const before = await networkd.hostname();
  await until(() => networkd.isReady());
  assert.ok(performance.now() - begun < 60_000);
  assert.deepEqual(await cable.addresses(), []);
  assert.equal(await networkd.hostname(), before, "DHCP may still provide a name");
  const dnsmasq = await cable.dnsmasq(RANGE, ROUTER);
  await until(() => Promise.resolve(dnsmasq.log.includes("DHCPACK")));
  const acknowledged = performance.now();
  const [address = ""] = await until(async () => {
    const found = await cable.addresses();
    return found.length > 0 && found;
  }) || [];
  assert.ok(performance.now() - acknowledged < 30_000);
  const name = `talos-${address.replace("/24", "").replaceAll(".", "-")}`;
  await until(async () => await networkd.hostname() === name);
}, missing);

rootTest(
  "networkd declines an IPv6 address that another host is using, and requests another one",
  async () => {
    await using cable = await Cable.withIpv6();
    await cable.ipServer("address", "add", "fd05::50/128", "dev", "srv0", "nodad");
    const dnsmasq = await cable.dnsmasq(RANGE6, HOST6);
    const networkd = await cable.networkd(ONLY_IPV6);
    await until(() => Promise.resolve(dnsmasq.log.includes("DHCPDECLINE")));
    await until(() => Promise.resolve(/another host is using fd05::50/.test(networkd.log)));
    await until(async () => {
      const found = await cable.addresses("eth0", "inet6");
      return found.length === 1 && found[0] !== "fd05::50/128";
    });
  },
  missing,
);

rootTest("networkd is ready without a DHCPv6 server, and uses one that starts later", async () => {
  await using cable = await Cable.withIpv6();
  const begun = performance.now();
  const networkd = await cable.networkd(ONLY_IPV6);
  await until(() => networkd.isReady());
  assert.ok(performance.now() - begun < 60_000);
  const dnsmasq = await cable.dnsmasq(RANGE6, HOST6);
  await until(() => Promise.resolve(/DHCPREPLY\(srv0\) fd05::50/.test(dnsmasq.log)));
  const granted = performance.now();
  await until(async () => (await cable.addresses("eth0", "inet6")).includes("fd05::50/128"));
  assert.ok(performance.now() - granted < 30_000);
}, missing);
