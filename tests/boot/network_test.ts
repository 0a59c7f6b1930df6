/** Tests Talos 1.x network settings on a real kernel and a virtio NIC. All share one boot. */
// @size long
import assert from "node:assert/strict";
import tls from "node:tls";
import { applyPatch } from "$lib/config/mod.ts";
import { BLOCK, type Document, documents, open } from "../cluster/documents.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, type Node, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const GATEWAY = "192.168.40.1";
const SERVER = "192.168.40.53";
const VIP = "192.168.40.10";
const NETWORK = { net: "192.168.40.0/24", host: GATEWAY, dns: SERVER, dhcpstart: "192.168.40.11" };
const STATIC = { addresses: [{ address: "192.168.40.11/24" }], routes: [{ gateway: GATEWAY }] };
const LONG = { size: "long" } as const;
const LIMIT_MS = 60_000;

/** What talhelper writes for a control plane. */
const DOCUMENTS: Document[] = [
  ["HostnameConfig", { auto: "off", hostname: "rack1-a" }],
  ["LinkAliasConfig", { name: "uplink", selector: { match: 'link.driver == "virtio_net"' } }],
  ["LinkConfig", { name: "uplink", mtu: 1500, ...STATIC }],
  ["VLANConfig", {
    name: "uplink.30",
    parent: "uplink",
    vlanID: 30,
    addresses: [{ address: "192.168.30.11/24" }],
  }],
  ["Layer2VIPConfig", { name: VIP, link: "uplink" }],
  ["ResolverConfig", { nameservers: [{ address: SERVER }] }],
  ["TimeSyncConfig", { ntp: { servers: [SERVER] } }],
];

let node: Node;
let user: Talosctl;
/** The generated configuration. */
let base: string;

Deno.test.afterAll(async () => {
  await user?.[Symbol.asyncDispose]();
  await node?.[Symbol.asyncDispose]();
});

const read = (path: string) => user.print(["read", path]);
const send = async (text: string) =>
  user.run(["apply-config", "-f", await user.file("next", text)]);

async function apply(text: string): Promise<void> {
  const { code, stderr } = await send(text);
  assert.equal(code, 0, `${stderr}\n${code && await user.print(["logs", "networkd"])}`);
}

/** Returns the addresses in 192.168.0.0/16 with their interfaces. */
async function addresses(): Promise<string[]> {
  return (await user.print(["get", "addresses"])).match(/[\w.]+\/192\.168\.[\d./]+/g)?.sort() ?? [];
}

async function spec(type: string, id: string) {
  return JSON.parse(await user.print(["get", type, id, "-o", "json"])).spec;
}

/** Returns whether trustd answers. It takes a handshake, as QEMU accepts all connections. */
function reachesTrustd(): Promise<boolean> {
  const socket = tls.connect({ host: node.address, port: 50001, rejectUnauthorized: false });
  return new Promise<boolean>((resolve) => {
    socket.on("secureConnect", () => resolve(true)).on("error", () => resolve(false));
    setTimeout(resolve, 5_000, false);
  }).finally(() => socket.destroy());
}

bootTest("a machine boots with network documents and a firewall", async () => {
  node = await startNode({
    network: NETWORK,
    adapters: ["-device", "virtio-net-pci,netdev=net0,addr=0x3"],
    ports: [50001],
    config: (yaml) => (base = yaml) + documents(...DOCUMENTS, BLOCK, open([50000], NETWORK.net)),
  });
  await node.vm.until(BOOTED, BOOT_MS);
  await node.ready(LIMIT_MS);
  user = await Talosctl.administrator(node);
}, { ...LONG, startsMachine: true });

bootTest("the documents set the name, the addresses, the route and the servers", async () => {
  assert.equal(await read("/proc/sys/kernel/hostname"), "rack1-a\n");
  assert.deepEqual(await addresses(), ["eth0/192.168.40.11/24", "uplink.30/192.168.30.11/24"]);
  assert.match(await read("/proc/net/vlan/config"), /uplink\.30 +\| 30 +\| eth0/);
  const routes = await user.print(["get", "routes", "-o", "yaml"]);
  assert.match(routes, /0\.0\.0\.0\/0\n +gateway: 192\.168\.40\.1\n/);
  assert.doesNotMatch(routes, /protocol: dhcp/);
  assert.match(await read("/etc/resolv.conf"), /^nameserver 192\.168\.40\.53$/m);
  const { stdout, stderr } = await user.run(["time"]);
  assert.match(stdout + stderr, /192\.168\.40\.53/);
}, LONG);

bootTest("the firewall blocks a port from boot until the firewall is removed", async () => {
  assert.doesNotMatch(await user.print(["get", "problems"]), /settingFailed/);
  assert.equal(await reachesTrustd(), false);
  await apply(base + documents(...DOCUMENTS));
  await until(async () => assert.ok(await reachesTrustd()), LIMIT_MS);
}, LONG);

bootTest("a rule that locks out the API is rolled back", async () => {
  const { stderr } = await send(base + documents(...DOCUMENTS, open([50000], "192.0.2.0/24")));
  assert.match(
    stderr,
    /rolled back: the firewall blocks .* \(192\.168\.40\.1\) from reaching the API/,
  );
}, LONG);

bootTest("a firewall that blocks a WireGuard peer is rolled back", async () => {
  const key = (letter: string) => btoa(letter.repeat(32));
  const tunnel: Document = ["WireguardConfig", {
    name: "wg0",
    privateKey: key("a"),
    listenPort: 51820,
    addresses: [{ address: "10.77.0.1/24" }],
    peers: [{ publicKey: key("b"), endpoint: `${SERVER}:51820`, allowedIPs: ["10.77.0.2/32"] }],
  }];
  const withRules = (...rules: Document[]) =>
    base + documents(...DOCUMENTS, tunnel, BLOCK, open([50000], NETWORK.net), ...rules);
  await apply(withRules(open([51820], NETWORK.net, "udp")));
  const { stderr } = await send(withRules());
  assert.match(
    stderr,
    /rolled back: .* peer \(192\.168\.40\.53\) from reaching wg0 on UDP port 51820/,
  );
}, LONG);

bootTest("a device selector finds the NIC, and the node gets a stable hostname", async () => {
  const hardware = { pciID: "1af4:1000", driver: "virtio*", busPath: "*:00:03.0" };
  const interfaces = [{
    deviceSelector: { hardwareAddr: "52:54:00:*", physical: true, ...hardware },
    dhcp: false,
    addresses: ["192.168.40.11/24", "192.168.41.11/24"],
    routes: [{ network: "0.0.0.0/0", gateway: GATEWAY }],
    vip: { ip: VIP },
  }];
  const text = applyPatch(base, [{ op: "add", path: "/machine/network", value: { interfaces } }]);
  await apply(text + documents(["HostnameConfig", { auto: "stable" }]));
  assert.deepEqual(await addresses(), ["eth0/192.168.40.11/24", "eth0/192.168.41.11/24"]);
  assert.match(await read("/proc/sys/kernel/hostname"), /^talos-[a-z\d]{3}-[a-z\d]{3}\n$/);
}, LONG);

bootTest("the NIC enp0s3 joins a bond in a bridge, and leaves them again", async () => {
  const hardwareAddr = "52:54:00:00:00:77";
  await apply(
    base + documents(
      ["BondConfig", { name: "bond0", links: ["enp0s3"], bondMode: "active-backup", hardwareAddr }],
      ["BridgeConfig", { name: "br0", links: ["bond0"], vlan: { filtering: true }, ...STATIC }],
    ),
  );
  assert.deepEqual(await addresses(), ["br0/192.168.40.11/24"]);
  const [card, bond, bridge] = await Promise.all(
    ["eth0", "bond0", "br0"].map((name) => spec("links", name)),
  );
  assert.deepEqual([card.master, bond.master, bridge.hardwareAddr], ["bond0", "br0", hardwareAddr]);
  assert.equal(await read("/sys/class/net/br0/bridge/vlan_filtering"), "1\n");
  await apply(base);
  assert.deepEqual(await addresses(), ["eth0/192.168.40.11/24"]);
  assert.doesNotMatch(await user.print(["get", "links"]), /br0|bond0/);
}, LONG);
