// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { type Address, type ArpPacket, decodeArp, encodeArp } from "$lib/codec/mod.ts";
import { problemText } from "$lib/problems/mod.ts";
import { Cable, until } from "./testing/namespaces.ts";
import { StaticAddressChecks } from "./address_check.ts";
import { describe } from "./kernel.ts";
import { eth, ETH0, ETH1, LO, planned, someSettings, testNetworkd } from "./testing.ts";

const OTHER_MAC = "52:54:00:00:00:99";

/**
 * Returns what is reported if the hosts with these hardware addresses respond to probes, in this
 * order.
 */
async function conflictsWith(macs: readonly string[], entry: object, packet: object = {}) {
  const log: string[] = [];
  const probed: string[] = [];
  const answered = Promise.withResolvers<void>();
  const checks = new StaticAddressChecks({
    log: assert.fail,
    onProblems: (problems) => void log.push(...problems.map(problemText)),
    arpPackets() {
      const responses: ArpPacket[] = [];
      return {
        send(bytes) {
          const probe = decodeArp(bytes);
          probed.push(probe.targetIp);
          for (const senderMac of macs) {
            const reply = { operation: "reply", senderMac, senderIp: probe.targetIp } as const;
            responses.push({ ...probe, ...reply, ...packet });
          }
        },
        async receive(signal) {
          await Promise.resolve();
          const response = responses.shift();
          if (response) return encodeArp(response);
          answered.resolve();
          return await new Promise<never>((_, reject) =>
            signal.addEventListener("abort", () => reject(signal.reason))
          );
        },
        [Symbol.dispose]: answered.resolve,
      };
    },
  });
  const links = [LO, ETH0, { ...ETH1, mac: "52:54:00:00:00:02" }];
  const { interfaces } = planned({ network: { interfaces: [entry] } }, links);
  checks.update(interfaces, links);
  checks.update(interfaces, links);
  if (probed.length > 0) await answered.promise;
  checks.close();
  return { log, probed };
}

Deno.test("StaticAddressChecks reports once that another host uses a static address", async () => {
  const eth0 = { interface: "eth0", addresses: ["10.0.0.2/24", "fd00::2/64"] };
  const line = `eth0: the host with MAC address ${OTHER_MAC} is also using 10.0.0.2; ` +
    "change the other host's address, or change this node's address " +
    "in machine.network.interfaces";
  assert.deepEqual(await conflictsWith(["52:54:00:00:00:02", OTHER_MAC], eth0), {
    log: [line],
    probed: ["10.0.0.2"],
  });
  assert.deepEqual(await conflictsWith([], eth0), { log: [], probed: ["10.0.0.2"] });
  const leased = { interface: "eth0", dhcp: true };
  assert.deepEqual(await conflictsWith([OTHER_MAC], leased), { log: [], probed: [] });
});

Deno.test("StaticAddressChecks ignores a switch that probes an address in use", async () => {
  const eth0 = { interface: "eth0", addresses: ["10.0.0.2/24"] };
  const probe = { operation: "request", senderIp: "0.0.0.0" };
  assert.deepEqual((await conflictsWith([OTHER_MAC], eth0, probe)).log, []);
});

Deno.test("StaticAddressChecks probes an address again after it was removed and added back", () => {
  const probed: string[] = [];
  const checks = new StaticAddressChecks({
    log: () => {},
    onProblems() {},
    arpPackets: () => ({
      send: (bytes) => void probed.push(decodeArp(bytes).targetIp),
      receive: () => new Promise<never>(() => {}),
      [Symbol.dispose]() {},
    }),
  });
  const links = [LO, ETH0];
  const kept = "10.0.0.2/24";
  const removed = "10.0.0.3/24";
  for (const addresses of [[kept, removed], [kept], [kept, removed]]) {
    const network = { interfaces: [{ interface: "eth0", addresses }] };
    checks.update(planned({ network }, links).interfaces, links);
  }
  checks.close();
  assert.deepEqual(probed, ["10.0.0.2", "10.0.0.3", "10.0.0.3"]);
});

Deno.test("Networkd reports a duplicate static IPv6 address, and adds it again", async () => {
  const { setTimeout: original } = globalThis;
  globalThis.setTimeout =
    ((run: () => void, ms = 0) => original(run, ms / 1_000)) as typeof original;
  let addresses: Address[] = [];
  const reported = new Set<string>();
  const changes: string[] = [];
  const again = Promise.withResolvers<void>();
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links: [ETH0], addresses, routes: [], tunnels: [] }),
      change(change) {
        if (change.type !== "putAddress" && change.type !== "removeAddress") return;
        changes.push(describe(change));
        // The other host is gone at the second check.
        const isFirst = changes.length === 1;
        addresses = change.type === "putAddress" ? [{ ...change.address, duplicate: isFirst }] : [];
        if (change.type === "putAddress" && !isFirst) again.resolve();
      },
    },
    onProblems: (problems) => problems.forEach(({ detail }) => reported.add(detail)),
  });
  try {
    networkd.configure(someSettings(eth({ cidr: "fd00::2/64" })));
    await again.promise;
    await new Promise((resolve) => original(resolve, 100));
  } finally {
    globalThis.setTimeout = original;
    await networkd.close();
  }
  const [put, remove] = ["put", "remove"].map((verb) => `${verb} address fd00::2/64 on link 2`);
  assert.deepEqual(changes, [put, remove, put]);
  assert.ok(reported.has("eth0: another host is also using fd00::2"));
});

rootTest(
  "networkd keeps a static address that another host uses, and reports the conflict",
  async () => {
    await using cable = await Cable.create();
    await cable.ipServer("route", "add", "local", "10.5.0.50", "dev", "lo");
    const interfaces = [{ interface: "eth0", cidr: "10.5.0.50/24" }];
    const networkd = await cable.networkd({ cmdline: "", network: { interfaces } });
    await until(async () =>
      (await networkd.problems()).includes("network.addressConflict/10.5.0.50")
    );
    assert.deepEqual(await cable.addresses(), ["10.5.0.50/24"]);
  },
  lacksProgram("ip", "setpriv", "nsenter", "unshare", "hostname"),
);
