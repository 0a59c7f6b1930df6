import assert from "node:assert/strict";
import { closedApiFault, parseConfig } from "$lib/config/mod.ts";
import { connectedPeers, type KnownHosts, lockedOut, neededConnections } from "./connections.ts";

const ADMIN = "192.168.1.5";
const OWN = "10.0.0.1";
const PLANE = "10.0.0.2";
const WORKER = "10.0.0.9";
const CLUSTER = "10.0.0.0/24";

/**
 * Returns a configuration whose firewall opens only the ports in `open`. It maps each port, such as
 * `tcp 80`, to the subnet that may use it.
 */
function configWith(open?: Record<string, string>, type = "controlplane", cluster = {}) {
  const rules = Object.entries(open ?? {}).map(([port, subnet]) => ({
    portSelector: { protocol: port.slice(0, 3), ports: [port.slice(4)] },
    ingress: [{ subnet }],
  }));
  const network = open ? { firewall: { ingress: "block", rules } } : {};
  return parseConfig(JSON.stringify({ version: "v1alpha1", machine: { type, network }, cluster }))
    .config!;
}

const OPEN = {
  "tcp 50000": `${ADMIN}/32`,
  "tcp 2380": `${PLANE}/32`,
  "tcp 6443": CLUSTER,
  "tcp 50001": CLUSTER,
  "tcp 10250": CLUSTER,
  "udp 4789": CLUSTER,
};
const peer = (remoteip: string, localport: number) => ({ remoteip, localport });
const KNOWN: KnownHosts = {
  client: `::ffff:${ADMIN}`,
  peers: [
    ...[peer("::ffff:c0a8:105", 50000), peer(PLANE, 50000), peer(PLANE, 2380)],
    ...[peer(WORKER, 6443), peer("172.16.0.1", 6443), peer(OWN, 2380)],
  ],
  controlPlanes: [OWN, PLANE],
  workers: [WORKER],
  own: [OWN],
  links: [],
};

function causes(open: Record<string, string>, known = KNOWN, before = configWith()) {
  return lockedOut(configWith(open), neededConnections(before, known)).map(({ text }) => text);
}

Deno.test("lockedOut() names each port that the client or the cluster needs", () => {
  assert.deepEqual(causes(OPEN), []);
  assert.deepEqual(causes({}).map((text) => text.replace("the firewall blocks ", "")), [
    `the host that sent the change (${ADMIN}) from reaching the API on TCP port 50000`,
    `an etcd member (${PLANE}) from reaching etcd on TCP port 2380`,
    `a node (${WORKER}) from reaching the API server on TCP port 6443`,
    `a worker (${WORKER}) from reaching trustd on TCP port 50001`,
    `the control plane nodes (${PLANE}) from reaching the kubelet on TCP port 10250`,
    `other nodes (${PLANE}, ${WORKER}) from reaching flannel on UDP port 4789`,
  ]);
});

Deno.test("lockedOut() needs the control plane that forwarded a change, not its client", () => {
  const known = { ...KNOWN, peers: [peer(PLANE, 50000), peer("172.16.0.1", 50000)] };
  const before = configWith(undefined, "join");
  assert.deepEqual(causes({ ...OPEN, "tcp 50000": CLUSTER }, known, before), []);
  assert.match(causes(OPEN, known, before).join(), /\(10\.0\.0\.2\) from reaching the API on/);
});

Deno.test("neededConnections() leaves out what was closed, and flannel if it is not used", () => {
  const { "tcp 10250": _, "udp 4789": __, ...open } = OPEN;
  assert.deepEqual(causes(open, KNOWN, configWith(open)), []);
  const own = configWith(undefined, "controlplane", { network: { cni: { name: "none" } } });
  assert.doesNotMatch(causes({}, KNOWN, own).join(), /flannel/);
});

Deno.test("neededConnections() requires flannel's port on a worker only if it has the tunnel", () => {
  const worker = configWith(undefined, "join");
  const causesWith = (link: string) => causes({}, { ...KNOWN, links: [link] }, worker).join();
  assert.match(causesWith("flannel.1"), /flannel/);
  assert.doesNotMatch(causesWith("cilium_vxlan"), /flannel/);
});

const KEY = btoa("k".repeat(32));
const ENDPOINT = "203.0.113.9";

/**
 * Returns why a change of the firewall, the port or the peer of a WireGuard interface is undone.
 */
function tunnelCauses(
  [before, after]: { open?: Record<string, string>; listenPort?: number; peer?: object }[],
  endpoints = new Map([[KEY, ENDPOINT]]),
) {
  const [old, next] = [before!, after!].map(({ open, listenPort = 51820, peer }) => {
    const config = configWith(open && { ...OPEN, ...open });
    const wireguard = { privateKey: KEY, listenPort, peers: [{ publicKey: KEY, ...peer }] };
    const network = {
      ...config.machine.network,
      interfaces: [{ interface: "wg0", mtu: 0, wireguard }],
    };
    return { ...config, machine: { ...config.machine, network } };
  });
  return lockedOut(next!, neededConnections(old!, { ...KNOWN, endpoints })).map(({ text }) => text);
}

Deno.test("lockedOut() names the port of WireGuard if it is closed for a peer", () => {
  const cause = (port: number, address = ` (${ENDPOINT})`) => [
    `the firewall blocks a WireGuard peer${address} from reaching wg0 on UDP port ${port}`,
  ];
  const open = { "udp 51820": `${ENDPOINT}/32` };
  const other = { "udp 51820": CLUSTER };
  assert.deepEqual(tunnelCauses([{}, { open }]), []);
  assert.deepEqual(tunnelCauses([{}, { open: {} }]), cause(51820));
  assert.deepEqual(tunnelCauses([{}, { open: other }]), cause(51820));
  assert.deepEqual(tunnelCauses([{ open }, { open, listenPort: 51821 }]), cause(51821));
  assert.deepEqual(tunnelCauses([{}, { open: {} }], new Map()), cause(51820, ""));
  assert.deepEqual(tunnelCauses([{}, { open: other }], new Map()), []);
  assert.deepEqual(tunnelCauses([{ open: {} }, { open: other }]), []);
});

Deno.test("lockedOut() needs no port for a WireGuard peer to which the node sends keepalives", () => {
  const peer = { endpoint: `${ENDPOINT}:51820`, persistentKeepaliveInterval: 25_000 };
  assert.deepEqual(tunnelCauses([{ peer }, { open: {}, peer }]), []);
  const idle = { endpoint: peer.endpoint };
  assert.match(tunnelCauses([{ open: {}, peer }, { open: {}, peer: idle }]).join(), /port 51820/);
});

Deno.test("closedApiFault() returns a remedy only if no host can reach the API", () => {
  assert.match(closedApiFault(configWith({ "udp 50000": CLUSTER }).machine) ?? "", /port 50000/);
  assert.equal(closedApiFault(configWith(OPEN).machine), undefined);
  assert.equal(closedApiFault(configWith().machine), undefined);
});

Deno.test("connectedPeers() lists the client of a port", {
  ignore: Deno.build.os !== "linux",
}, async () => {
  using server = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  using _client = await Deno.connect({ hostname: "127.0.0.1", port: server.addr.port });
  const peers = (await connectedPeers()).filter(({ localport }) => localport === server.addr.port);
  assert.deepEqual(peers.map(({ remoteip }) => remoteip), ["127.0.0.1"]);
});
