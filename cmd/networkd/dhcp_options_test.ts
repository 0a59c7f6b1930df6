/** Tests that each option of a DHCP server is either used, or logged as unused. */
import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { eth, ETH0, ETH1, LEASE, LO, planned } from "./testing.ts";
import { Cable, NODE_MAC, until } from "./testing/namespaces.ts";

const missing = lacksProgram("ip", "dnsmasq", "setpriv", "nsenter", "unshare", "hostname");

rootTest(
  "networkd uses time servers, search lists and routes of DHCPv4, and logs the rest",
  async () => {
    await using cable = await Cable.create();
    await cable.dnsmasq(
      "--dhcp-range=10.5.0.50,10.5.0.60,255.255.255.0,1h",
      "--dhcp-option=option:ntp-server,10.5.0.1,10.5.0.2",
      "--dhcp-option=option:domain-name,own.test",
      "--dhcp-option=option:domain-search,a.lab.test,b.lab.test",
      "--dhcp-option=249,10.9.0.0/16,10.5.0.1",
      "--dhcp-option=option:router,10.5.0.1,10.5.0.3",
      "--dhcp-option=option:mtu,100",
      "--dhcp-option-force=option:nis-domain,old",
    );
    const networkd = await cable.networkd({ network: { hostname: "a.own.test" } });
    await until(async () => (await cable.addresses()).length > 0);
    const { timeServers, resolvers } = await networkd.status(({ resolvers }) =>
      Object.values(resolvers)[0]?.dnsServers.includes("1.1.1.1") === true &&
      Object.values(resolvers)[0]!.searchDomains!.length > 1
    );
    assert.deepEqual(timeServers, ["10.5.0.1", "10.5.0.2"]);
    assert.deepEqual(Object.values(resolvers)[0]?.searchDomains, [
      "own.test",
      "a.lab.test",
      "b.lab.test",
    ]);
    assert.deepEqual(await cable.routes(), [
      "default via 10.5.0.1 metric 1024 dhcp",
      "10.9.0.0/16 via 10.5.0.1 metric 1024 dhcp",
    ]);
    for (const line of [/option 40 /, /router 10\.5\.0\.3 /, /MTU 100/]) {
      await until(() => Promise.resolve(line.test(networkd.log)), 10_000);
    }
  },
  missing,
);

rootTest("networkd uses the time servers and the host name of DHCPv6", async () => {
  await using cable = await Cable.withIpv6();
  await cable.dnsmasq(
    "--dhcp-range=fd05::50,fd05::60,64,1h",
    `--dhcp-host=${NODE_MAC},[fd05::50],six`,
    "--dhcp-option=option6:ntp-server,[fd05::1]",
    "--dhcp-option=option6:sntp-server,[fd05::2]",
  );
  const networkd = await cable.networkd(
    eth({ dhcp: true, dhcpOptions: { ipv4: false, ipv6: true } }),
  );
  const status = await networkd.status(({ hostnames }) => Object.keys(hostnames).length > 0);
  assert.deepEqual(status.timeServers, ["fd05::1", "fd05::2"]);
  assert.equal(await networkd.hostname(), "six");
}, missing);

rootTest(
  "networkd tells the DHCP server its host name, and drops the name when it is removed",
  async () => {
    await using cable = await Cable.create();
    const server = await cable.dnsmasq("--dhcp-range=10.5.0.50,10.5.0.50,255.255.255.0,1h");
    const hasAcknowledged = (name: string) =>
      until(() => Promise.resolve(new RegExp(`DHCPACK.* ${name}$`, "m").test(server.log)));
    const networkd = await cable.networkd({ network: { hostname: "first.own.test" } });
    await hasAcknowledged("first");
    await until(async () => (await cable.addresses()).length > 0);

    await networkd.line({ network: { hostname: "second" } });
    await hasAcknowledged("second");

    // Without the server, only the lease could bring the name back.
    await until(() => Promise.resolve(networkd.log.match(/leased 10/g)?.length === 2));
    await server.end();
    await networkd.line({ network: {} });
    await until(async () => await networkd.hostname() === "talos-10-5-0-50");
  },
  missing,
);

Deno.test("decideNames() searches the domains of all leases, and notes what it leaves out", () => {
  const servers = ["10.5.0.1", "10.5.0.2", "10.5.0.3", "10.5.0.4"];
  const leases = new Map([
    [ETH0.index, [{ ...LEASE, dns: servers, domains: ["a.test"] }]],
    [ETH1.index, [{ ...LEASE, address: "10.6.0.50", domains: ["b.test"] }]],
  ]);
  const { names } = planned({}, [LO, ETH0, ETH1], leases);
  assert.deepEqual([names.domain, names.searchDomains], ["a.test", ["a.test", "b.test"]]);
  assert.deepEqual(names.notes, ["DNS server 10.5.0.4 is ignored: the limit is 3"]);
});

Deno.test("decideNames() takes no name from DHCPv6 if DHCPv4 may arrive before or after it", () => {
  const six = { ...LEASE, address: "fd05::50", prefix: 128, hostname: "six" };
  const some = eth({ dhcp: true, dhcpOptions: { ipv6: true } });
  const { names } = planned(some, [LO, ETH0], new Map([[ETH0.index, [LEASE, six]]]));
  assert.equal(names.hostname, "talos-10-5-0-50");
  assert.deepEqual(names.notes, ['hostname "six" from DHCPv6 is ignored: eth0 uses DHCPv4']);
});
