import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { Cable, lacksLinks, NODE_MAC, until } from "./testing/namespaces.ts";

const missing = Deno.uid() === 0 &&
  (lacksProgram("ip", "dnsmasq", "setpriv", "unshare") || lacksLinks("bridge"));

interface SeenLink {
  readonly ifname: string;
  readonly address: string;
  readonly mtu: number;
  readonly master?: string;
  readonly linkinfo?: { readonly info_data?: { readonly stp_state?: number } };
}

const settings = (...interfaces: object[]) => ({ network: { interfaces } });

rootTest("networkd moves a lease to a bridge, changes its ports, and removes it", async () => {
  await using cable = await Cable.create();
  const link = async (name: string) =>
    (await cable.showOnNode<SeenLink>("link", "show")).find(({ ifname }) => ifname === name);
  await cable.addPairWithoutDhcp();
  await cable.dnsmasq("--dhcp-range=10.5.0.50,10.5.0.90,255.255.255.0,1h");
  const networkd = await cable.networkd(settings());
  const leased = await until(async () => (await cable.addresses())[0]);

  const bridge = { interfaces: [`enx${NODE_MAC.replaceAll(":", "")}`], stp: { enabled: false } };
  const br0 = { interface: "br0", bridge, dhcp: true, mtu: 1400 };
  await networkd.line(settings(br0, { interface: "eth1", bridgePort: { master: "br0" } }));
  await until(async () => (await cable.addresses("br0"))[0] === leased);
  await until(async () => (await cable.routes()).length === 1);
  assert.deepEqual(await cable.addresses(), []);
  assert.match(await cable.ipNode("route", "get", "192.0.2.1"), /via 10\.5\.0\.1 dev br0/);
  for (const port of [await link("eth0"), await link("eth1")]) {
    assert.deepEqual([port?.master, port?.mtu], ["br0", 1400]);
  }

  // A pod with a lower hardware address stays, and does not change that of the bridge.
  const pod = ["veth0", "address", "02:00:00:00:00:01", "master", "br0"];
  await cable.ipNode("link", "add", ...pod, "type", "veth", "peer", "pod0");
  assert.equal((await link("br0"))?.address, NODE_MAC);
  await networkd.line(settings(br0));
  await until(async () => (await link("eth1"))?.master === undefined);
  assert.equal((await link("veth0"))?.master, "br0");

  const hardwareAddr = "02:00:00:00:00:AA";
  await networkd.line(
    settings({ interface: "br0", bridge: { interfaces: ["eth1"] }, hardwareAddr }),
  );
  await until(async () => (await link("eth1"))?.master === "br0");
  const made = await link("br0");
  assert.deepEqual([made?.address, made?.linkinfo?.info_data?.stp_state], ["02:00:00:00:00:aa", 1]);

  await networkd.line(settings());
  await until(async () => !await link("br0") && (await cable.addresses())[0] === leased);
  assert.equal((await link("eth0"))?.mtu, 1500);
  assert.doesNotMatch(networkd.log, /Cannot/);
}, missing);

rootTest("networkd sets and removes the source and the MTU of a route", async () => {
  await using cable = await Cable.create();
  const eth0 = (more: object) => ({
    interface: "eth0",
    addresses: ["10.5.0.7/24", "10.5.0.8/24"],
    routes: [{ network: "192.0.2.0/24", gateway: "10.5.0.1", ...more }],
  });
  const route = () => cable.ipNode("route", "show", "192.0.2.0/24");
  const networkd = await cable.networkd(settings(eth0({ source: "10.5.0.8", mtu: 1300 })));
  await until(async () => /src 10\.5\.0\.8 .*mtu 1300/.test(await route()));
  await networkd.line(settings(eth0({})));
  await until(async () => /proto static metric 10 *$/m.test(await route()));
}, missing);

rootTest("networkd sets, changes and removes the metric of the route of an address", async () => {
  await using cable = await Cable.create();
  const v4 = "10.5.0.7/24";
  const v6 = "fd00::7/64";
  const eth0 = (metric: number) =>
    settings({
      interface: "eth0",
      addresses: [v4, v6],
      routePriorities: { [v4]: metric, [v6]: metric },
    });
  const metrics = async () => {
    const routes = await cable.ipNode("route", "show", "10.5.0.0/24") +
      await cable.ipNode("-6", "route", "show", "fd00::/64");
    return routes.match(/(?<=metric )\d+/g)?.join();
  };
  const networkd = await cable.networkd(eth0(70));
  for (const [metric, expected] of [[70, "70,70"], [80, "80,80"], [0, "256"]] as const) {
    await networkd.line(eth0(metric));
    await until(async () => await metrics() === expected);
  }
}, Deno.uid() === 0 && lacksProgram("ip", "setpriv", "unshare"));
