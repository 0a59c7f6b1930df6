import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { RouteProtocol } from "$proto/network/network_pb.ts";
import { Cable, NODE_MAC, until } from "./testing/namespaces.ts";

const missing = lacksProgram("ip", "dnsmasq", "setpriv", "nsenter", "unshare", "hostname");

const RANGE = "--dhcp-range=10.5.0.50,10.5.0.60,255.255.255.0,1h";
const ROUTER = "--dhcp-option=option:router,10.5.0.1";
const DEFAULT_SETTINGS = { cmdline: "", network: null };

rootTest(
  "networkd uses DHCP by default, applies the lease and reports it in its API and status",
  async () => {
    await using cable = await Cable.create();
    await cable.dnsmasq(
      RANGE,
      "--dhcp-option=option:router,10.5.0.1",
      "--dhcp-option=option:dns-server,10.5.0.1,10.5.0.2",
      "--dhcp-option=option:mtu,1400",
      "--dhcp-option=121,192.168.0.0/16,10.5.0.9,0.0.0.0/0,10.5.0.1",
      "--domain=cluster.test",
      `--dhcp-host=${NODE_MAC},node-a`,
    );
    const networkd = await cable.networkd(DEFAULT_SETTINGS);
    await until(() => networkd.isReady());
    const [address = ""] = await cable.addresses();
    assert.match(address, /^10\.5\.0\.(5\d|60)\/24$/);
    assert.deepEqual(await cable.addresses("lo"), ["127.0.0.1/8"]);
    assert.deepEqual(await cable.routes(), [
      "default via 10.5.0.1 metric 1024 dhcp",
      "192.168.0.0/16 via 10.5.0.9 metric 1024 dhcp",
    ]);
    const ip = address.replace("/24", "");
    assert.equal(
      await networkd.file("resolv.conf"),
      "nameserver 10.5.0.1\nnameserver 10.5.0.2\nsearch cluster.test\n" +
        "options timeout:2 attempts:3\n",
    );
    assert.equal(
      await networkd.file("hosts"),
      `127.0.0.1 localhost\n${ip} node-a.cluster.test node-a\n` +
        "::1 localhost ip6-localhost ip6-loopback\nff02::1 ip6-allnodes\nff02::2 ip6-allrouters\n",
    );
    assert.equal(await networkd.hostname(), "node-a");
    assert.equal(await networkd.domainName(), "cluster.test");

    const [interfaces] = (await networkd.network.interfaces({})).messages;
    const eth0 = interfaces?.interfaces.find(({ name }) => name === "eth0");
    const [link] = await cable.showOnNode<{ address: string; ifindex: number }>(
      "link",
      "show",
      "eth0",
    );
    assert.equal(eth0?.mtu, 1400);
    assert.equal(eth0?.index, link?.ifindex);
    assert.equal(eth0?.hardwareaddr, link?.address);
    assert.ok(eth0?.ipaddress.includes(address));
    const [routes] = (await networkd.network.routes({})).messages;
    const byDefault = routes?.routes.find(({ destination }) => destination === "0.0.0.0/0");
    assert.equal(byDefault?.interface, "eth0");
    assert.equal(byDefault?.gateway, "10.5.0.1/32");
    assert.equal(byDefault?.metric, 1024);
    assert.equal(byDefault?.protocol, RouteProtocol.RTPROT_DHCP);
    assert.equal(byDefault?.source, `${ip}/0`);

    const status = await networkd.status(({ nodeAddresses }) =>
      nodeAddresses.default !== undefined
    );
    assert.equal(status.links.eth0?.hardwareAddr, link?.address);
    assert.deepEqual(status.addresses[`eth0/${address}`], {
      address,
      linkName: "eth0",
      family: "inet4",
      scope: "global",
    });
    const defaults = Object.values(status.routes).find((route) =>
      route.destination === "0.0.0.0/0"
    );
    assert.deepEqual([defaults?.gateway, defaults?.protocol], ["10.5.0.1", "dhcp"]);
    assert.deepEqual(status.resolvers.resolvers, {
      dnsServers: ["10.5.0.1", "10.5.0.2"],
      searchDomains: ["cluster.test"],
    });
    assert.equal(status.hostnames.hostname?.hostname, "node-a");
    assert.deepEqual(status.nodeAddresses.default?.addresses, [address]);
    // Changes by other programs are reported, too.
    await cable.ipNode("address", "add", "10.5.0.200/32", "dev", "eth0");
    await networkd.status(({ addresses }) => addresses["eth0/10.5.0.200/32"] !== undefined);
  },
  missing,
);

rootTest("networkd keeps the node's address after a crash and requests the same one", async () => {
  await using cable = await Cable.create();
  const dnsmasq = await cable.dnsmasq(RANGE, ROUTER);
  const first = await cable.networkd(DEFAULT_SETTINGS);
  await until(() => first.isReady());
  const before = [await cable.addresses(), await cable.routes()];
  await first.kill();
  assert.deepEqual([await cable.addresses(), await cable.routes()], before);
  const logOffset = dnsmasq.log.length;
  const second = await cable.networkd(DEFAULT_SETTINGS);
  await until(() => second.isReady());
  assert.deepEqual([await cable.addresses(), await cable.routes()], before);
  assert.doesNotMatch(dnsmasq.log.slice(logOffset), /DHCPDISCOVER/);
}, missing);

rootTest("networkd applies new settings at run time and releases the lease", async () => {
  await using cable = await Cable.create();
  const dnsmasq = await cable.dnsmasq(RANGE, ROUTER);
  const networkd = await cable.networkd(DEFAULT_SETTINGS);
  await until(() => networkd.isReady());
  assert.deepEqual(await cable.routes(), ["default via 10.5.0.1 metric 1024 dhcp"]);
  const eth0 = {
    interface: "eth0",
    cidr: "10.5.0.77/24",
    mtu: 1300,
    routes: [
      { network: "0.0.0.0/0", gateway: "10.5.0.1" },
      { network: "10.9.0.0/16", gateway: "10.5.0.2", metric: 5 },
    ],
  };
  const network = {
    hostname: "node-b.example.test",
    nameservers: ["10.5.0.3", "10.5.0.4", "10.5.0.5", "10.5.0.6"],
    extraHostEntries: [{ ip: "10.5.0.9", aliases: ["registry", "registry.test"] }],
    interfaces: [eth0],
  };
  await networkd.line({ cmdline: "", network });
  await until(async () => (await cable.addresses()).join() === "10.5.0.77/24");
  await until(async () => (await cable.routes()).length === 2);
  assert.deepEqual(await cable.routes(), [
    "default via 10.5.0.1 metric 10 static",
    "10.9.0.0/16 via 10.5.0.2 metric 5 static",
  ]);
  const [link] = await cable.showOnNode<{ mtu: number }>("link", "show", "eth0");
  assert.equal(link?.mtu, 1300);
  await until(() => Promise.resolve(dnsmasq.log.includes("DHCPRELEASE")));
  await until(async () => await networkd.hostname() === "node-b");
  await until(async () => await networkd.domainName() === "example.test");
  await until(async () =>
    (await networkd.file("hosts")).includes("10.5.0.9 registry registry.test\n")
  );
  assert.match(await networkd.file("hosts"), /^10\.5\.0\.77 node-b\.example\.test node-b$/m);
  assert.equal(
    await networkd.file("resolv.conf"),
    "nameserver 10.5.0.3\nnameserver 10.5.0.4\nnameserver 10.5.0.5\nsearch example.test\n" +
      "options timeout:2 attempts:3\n",
  );
  // Invalid settings change nothing. A new address replaces the old one.
  await networkd.line("all");
  const moved = { ...eth0, cidr: "10.6.0.1/24", routes: [] };
  await networkd.line({ cmdline: "", network: { interfaces: [moved] } });
  await until(async () => (await cable.addresses()).join() === "10.6.0.1/24");
  await until(async () => (await cable.routes()).length === 0);
  assert.match(networkd.log, /Cannot read settings/);
}, missing);

rootTest(
  "networkd merges all entries of an interface, and does not use DHCP if it is disabled",
  async () => {
    await using cable = await Cable.create();
    await cable.addBridgedPair();
    const dnsmasq = await cable.dnsmasq(RANGE, ROUTER);
    const interfaces = [
      {
        interface: "eth0",
        cidr: "10.5.0.21/24",
        routes: [{ network: "0.0.0.0/0", gateway: "10.5.0.1" }],
      },
      { interface: "eth0", cidr: "fd00:8::21/64", routes: [{ network: "10.19.0.0/16" }] },
      { interface: "eth1", dhcp: false },
    ];
    const networkd = await cable.networkd({ cmdline: "", network: { interfaces } });
    await until(() => networkd.isReady());
    assert.deepEqual(await cable.addresses(), ["10.5.0.21/24"]);
    assert.deepEqual(await cable.addresses("eth0", "inet6"), ["fd00:8::21/64"]);
    assert.deepEqual(await cable.routes(), [
      "default via 10.5.0.1 metric 10 static",
      "10.19.0.0/16 via - metric 10 static",
    ]);
    const [eth1] = await cable.showOnNode<{ flags: string[] }>("link", "show", "eth1");
    assert.ok(eth1?.flags.includes("UP"));
    assert.deepEqual(await cable.addresses("eth1"), []);
    assert.doesNotMatch(dnsmasq.log, /DHCPDISCOVER/);
  },
  missing,
);

rootTest("networkd reads address, gateway, host name and DNS server from ip=", async () => {
  await using cable = await Cable.create();
  const cmdline = "ip=10.5.0.99::10.5.0.1:255.255.255.0:control-1:eth0:off:10.5.0.53";
  const networkd = await cable.networkd({ cmdline, network: null });
  await until(() => networkd.isReady());
  assert.deepEqual(await cable.addresses(), ["10.5.0.99/24"]);
  assert.deepEqual(await cable.routes(), ["default via 10.5.0.1 metric 10 static"]);
  assert.equal(await networkd.hostname(), "control-1");
  assert.equal(await networkd.file("resolv.conf"), "nameserver 10.5.0.53\n");
}, missing);

rootTest("networkd never changes an interface that the kernel arguments ignore", async () => {
  await using cable = await Cable.create();
  const dnsmasq = await cable.dnsmasq(RANGE);
  const cmdline = "talos.network.interface.ignore=eth0";
  const networkd = await cable.networkd({ cmdline, network: null });
  await until(() => networkd.isReady());
  const [link] = await cable.showOnNode<{ flags: string[] }>("link", "show", "eth0");
  assert.ok(!link?.flags.includes("UP"));
  assert.doesNotMatch(dnsmasq.log, /DHCPDISCOVER/);
  assert.deepEqual(await cable.addresses("lo"), ["127.0.0.1/8"]);
}, missing);

rootTest(
  "networkd adds and removes a virtual IP on request, and announces it to the neighbors",
  async () => {
    await using cable = await Cable.create();
    const other = "02:00:00:00:00:99";
    await cable.ipServer(
      "neigh",
      "add",
      "10.5.0.250",
      "lladdr",
      other,
      "dev",
      "srv0",
      "nud",
      "stale",
    );
    const eth0 = { interface: "eth0", cidr: "10.5.0.77/24", vip: { ip: "10.5.0.250" } };
    const settings = { cmdline: "", network: { interfaces: [eth0] } };
    const networkd = await cable.networkd(settings);
    await until(() => networkd.isReady());
    assert.deepEqual(await cable.addresses(), ["10.5.0.77/24"]);
    await networkd.line({ ...settings, sharedAddresses: ["10.5.0.250"] });
    await until(async () => (await cable.addresses()).includes("10.5.0.250/32"));
    await until(async () =>
      (await cable.ipServer("neigh", "show", "10.5.0.250")).includes(NODE_MAC)
    );
    assert.match(
      await networkd.file("hosts"),
      /^10\.5\.0\.77 /m,
      "the node keeps its own address in the hosts file",
    );
    await networkd.line({ ...settings, sharedAddresses: [] });
    await until(async () => (await cable.addresses()).join() === "10.5.0.77/24");
  },
  missing,
);

rootTest("networkd keeps changes by other programs, and restores its own settings", async () => {
  await using cable = await Cable.create();
  const eth0 = { interface: "eth0", cidr: "10.5.0.77/24" };
  const networkd = await cable.networkd({ cmdline: "", network: { interfaces: [eth0] } });
  await until(() => networkd.isReady());
  await cable.ipNode("address", "add", "10.5.0.200/32", "dev", "eth0");
  await cable.ipNode("route", "add", "10.244.1.0/24", "via", "10.5.0.3");
  await cable.ipNode("address", "del", "10.5.0.77/24", "dev", "eth0");
  await until(async () => (await cable.addresses()).includes("10.5.0.77/24"));
  assert.ok((await cable.addresses()).includes("10.5.0.200/32"));
  await cable.ipNode("route", "add", "10.244.2.0/24", "via", "10.5.0.3");
  await networkd.line({ cmdline: "", network: { interfaces: [{ ...eth0, mtu: 1300 }] } });
  await until(async () =>
    (await cable.showOnNode<{ mtu: number }>("link", "show", "eth0"))[0]?.mtu === 1300
  );
  assert.ok((await cable.addresses()).includes("10.5.0.200/32"));
  assert.deepEqual(await cable.routes(), [
    "10.244.1.0/24 via 10.5.0.3 metric 0 boot",
    "10.244.2.0/24 via 10.5.0.3 metric 0 boot",
  ]);
}, missing);

rootTest(
  "networkd renews its lease when the carrier is back, also in another network",
  async () => {
    await using cable = await Cable.create();
    const home = await cable.dnsmasq(RANGE, ROUTER);
    const networkd = await cable.networkd(DEFAULT_SETTINGS);
    await until(() => networkd.isReady());
    await home.end();
    await cable.ipServer("link", "set", "srv0", "down");
    await until(async () => {
      const [link] = await cable.showOnNode<{ flags: string[] }>("link", "show", "eth0");
      return !link?.flags.includes("LOWER_UP");
    });
    await cable.ipServer("address", "replace", "10.7.0.1/24", "dev", "srv0");
    await cable.ipServer("address", "del", "10.5.0.1/24", "dev", "srv0");
    await cable.ipServer("link", "set", "srv0", "up");
    await cable.dnsmasq("--dhcp-range=10.7.0.50,10.7.0.60,255.255.255.0,1h");
    await until(async () =>
      (await cable.addresses()).every((ip) => ip.startsWith("10.7.0.")) &&
      (await cable.addresses()).length === 1
    );
    assert.deepEqual(await cable.routes(), ["default via 10.7.0.1 metric 1024 dhcp"]);
  },
  missing,
);

rootTest(
  "networkd configures an interface that appears at run time, and tolerates its removal",
  async () => {
    await using cable = await Cable.create();
    await cable.dnsmasq(RANGE);
    await cable.ipNode("link", "set", "eth0", "name", "hidden");
    const networkd = await cable.networkd(DEFAULT_SETTINGS);
    await until(() => networkd.isReady());
    assert.deepEqual(await cable.addresses("hidden"), []);
    await cable.ipNode("link", "set", "hidden", "name", "eth0");
    await until(async () => (await cable.addresses()).length === 1);
    await cable.ipNode("link", "del", "eth0");
    await until(async () => {
      const [interfaces] = (await networkd.network.interfaces({})).messages;
      return interfaces?.interfaces.length === 1;
    });
    assert.equal((await networkd.end({ gently: true })).success, true, networkd.log);
  },
  missing,
);
