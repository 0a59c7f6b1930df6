// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import type { Change } from "./reconcile.ts";
import { someSettings } from "./testing.ts";
import { EndpointNames, tunnelChanges } from "./wireguard.ts";

shortenSleeps(1_000);

const KEY = `${"A".repeat(42)}E=`;
const PEER = { publicKey: KEY, endpoint: "peer.test:51820", allowedIPs: ["10.9.0.1/16"] };

function tunnels(
  wireguard: object,
  held: Parameters<typeof tunnelChanges>[1],
  applied = new Map<string, string>(),
) {
  const settings = someSettings({ network: { interfaces: [{ interface: "wg0", wireguard }] } });
  return tunnelChanges(
    settings,
    held,
    applied,
    (host) => host === "peer.test" ? "10.0.0.9" : undefined,
  );
}

function deviceOf(changes: readonly Change[]) {
  const [change] = changes;
  assert.ok(change?.type === "tunnel");
  return change;
}

Deno.test("tunnelChanges() configures a tunnel once, and again if it was changed", () => {
  const empty = { name: "wg0", firewallMark: 0, peers: [] };
  const wireguard = {
    privateKey: btoa("\xff".repeat(32)),
    listenPort: 51820,
    peers: [{ ...PEER, persistentKeepaliveInterval: "25s" }],
  };
  const { device, wanted } = deviceOf(tunnels(wireguard, [empty]).changes);
  assert.deepEqual(device.peers, [{
    publicKey: KEY,
    endpoint: { address: "10.0.0.9", port: 51820 },
    keepaliveSeconds: 25,
    allowedIps: [{ address: "10.9.0.0", prefix: 16 }],
  }]);
  assert.equal(device.privateKey, btoa(`\xf8${"\xff".repeat(30)}\x7f`), "as the kernel keeps it");
  const applied = new Map([["wg0", JSON.stringify(wanted)]]);
  assert.deepEqual(tunnels(wireguard, [device], applied).changes, []);
  const [peer] = device.peers;
  assert.ok(peer);
  const roamed = { ...device, peers: [{ ...peer, endpoint: { address: "10.0.0.77", port: 9 } }] };
  assert.deepEqual(tunnels(wireguard, [roamed], applied).changes, [], "a peer may move");
  const other = { ...device, peers: [{ ...peer, publicKey: btoa("x".repeat(32)) }] };
  assert.deepEqual(deviceOf(tunnels(wireguard, [other], applied).changes).device.peers.slice(1), [
    { publicKey: btoa("x".repeat(32)), allowedIps: [], remove: true },
  ]);
});

Deno.test("tunnelChanges() sets only new endpoints, as the other peers may have moved", () => {
  const other = { ...PEER, publicKey: btoa("x".repeat(32)) };
  const first = deviceOf(tunnels({ peers: [PEER, other] }, [{ name: "wg0", peers: [] }]).changes);
  const applied = new Map([["wg0", JSON.stringify(first.wanted)]]);
  const peers = [PEER, { ...other, endpoint: "10.0.0.7:51820" }];
  const { device } = deviceOf(tunnels({ peers }, [first.device], applied).changes);
  assert.deepEqual(device.peers.map(({ endpoint }) => endpoint), [
    undefined,
    { address: "10.0.0.7", port: 51820 },
  ]);
});

Deno.test("tunnelChanges() accepts addresses as allowedIPs, and skips only invalid peers", () => {
  const peers = [
    { ...PEER, allowedIPs: ["10.9.0.1", "fd00::1"] },
    { ...PEER, publicKey: btoa("x".repeat(32)), allowedIPs: ["10.9.0.0/33"] },
  ];
  const { changes, faults } = tunnels({ peers }, [{ name: "wg0", peers: [] }]);
  const { wanted } = deviceOf(changes);
  assert.deepEqual(wanted.peers.map(({ allowedIps }) => allowedIps), [
    [{ address: "10.9.0.1", prefix: 32 }, { address: "fd00::1", prefix: 128 }],
  ]);
  assert.match(faults.join(), /^wg0: Cannot read address with prefix length: "10.9.0.0\/33"$/);
});

Deno.test("tunnelChanges() uses port 51820 for a peer without one", () => {
  const peers = ["10.0.0.9", "[fd00::9]"].map((endpoint) => ({ ...PEER, endpoint }));
  const { wanted } = deviceOf(tunnels({ peers }, [{ name: "wg0", peers: [] }]).changes);
  assert.deepEqual(wanted.peers.map(({ endpoint }) => endpoint), [
    { address: "10.0.0.9", port: 51820 },
    { address: "fd00::9", port: 51820 },
  ]);
});

Deno.test("tunnelChanges() reports errors without revealing keys", () => {
  const held = [{ name: "wg0", peers: [] }];
  const { changes, faults } = tunnels({ privateKey: "hunter2" }, held);
  assert.deepEqual([changes, faults], [[], [
    "wg0: Cannot use privateKey: expected 32 bytes in base64",
  ]]);
  assert.match(
    tunnels({ peers: [{ ...PEER, endpoint: "nowhere:" }] }, held).faults.join(),
    /endpoint "nowhere:": expected <host>:<port>/,
  );
});

Deno.test("EndpointNames retries a host that failed, but only if it is asked for again", async () => {
  const lookups: string[] = [];
  const changes: (() => void)[] = [];
  const changed = () => new Promise<void>((resolve) => changes.push(resolve));
  const names = new EndpointNames({
    lookup(host) {
      lookups.push(host);
      if (lookups.length === 1) return Promise.reject(new Error("down"));
      return Promise.resolve(["10.0.0.9"]);
    },
    onChange: () => changes.shift()?.(),
    log: () => {},
  });
  const retry = changed();
  assert.equal(names.find("peer.test"), undefined);
  await retry;
  assert.deepEqual(lookups, ["peer.test"]);
  const found = changed();
  assert.equal(names.find("peer.test"), undefined);
  await found;
  assert.equal(names.find("peer.test"), "10.0.0.9");
  assert.deepEqual(lookups, ["peer.test", "peer.test"]);
  names.close();
});

Deno.test("EndpointNames follows a host to a new address, but keeps one that is still valid", async () => {
  const answers = [["10.0.0.9"], ["10.0.0.8", "10.0.0.9"]];
  const found: (string | undefined)[] = [];
  const moved = Promise.withResolvers<void>();
  const names: EndpointNames = new EndpointNames({
    lookup: () => Promise.resolve(answers.shift() ?? ["10.0.0.8"]),
    onChange() {
      found.push(names.find("peer.test"));
      if (found.at(-1) === "10.0.0.8") moved.resolve();
    },
    log: () => {},
  });
  names.find("peer.test");
  await moved.promise;
  names.close();
  assert.deepEqual(found, ["10.0.0.9", "10.0.0.9", "10.0.0.9", "10.0.0.8"]);
});
