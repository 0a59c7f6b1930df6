// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import {
  decodeDhcp4,
  decodeUdpPacket,
  DHCP4_PORT,
  DHCP4_TYPE,
  type Dhcp4Options,
  encodeDhcp4,
  encodeUdpPacket,
  type Link,
} from "$lib/codec/mod.ts";
import { ETH0, LEASE, LO, nic, someSettings, testNetworkd } from "./testing.ts";

/** Returns the response of a DHCP server to a packet. */
function answerTo(packet: Uint8Array): Uint8Array {
  const request = decodeDhcp4(decodeUdpPacket(packet).payload);
  const isDiscover = request.options.type === DHCP4_TYPE.DISCOVER;
  const type = isDiscover ? DHCP4_TYPE.OFFER : DHCP4_TYPE.ACK;
  return encodeUdpPacket({
    source: LEASE.server,
    sourcePort: DHCP4_PORT.SERVER,
    destination: "255.255.255.255",
    destinationPort: DHCP4_PORT.CLIENT,
    payload: encodeDhcp4({
      ...request,
      op: "reply",
      yourIp: LEASE.address,
      options: { type, serverId: LEASE.server, leaseSeconds: 3_600, prefix: 24 },
    }),
  });
}

/** Returns a networkd whose only link, `link`, gets its address from a DHCP server. */
function leasing(link: () => Link) {
  const leased = Promise.withResolvers<void>();
  const answers: Uint8Array[] = [];
  const requests: Dhcp4Options[] = [];
  const released: string[] = [];
  const log: string[] = [];
  const silent = {
    send() {},
    receive: () => new Promise<never>(() => {}),
    [Symbol.dispose]() {},
  };
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links: [LO, link()], addresses: [], routes: [], tunnels: [] }),
      change(change) {
        if (change.type === "putAddress" && change.address.address === LEASE.address) {
          leased.resolve();
        }
      },
    },
    log: (line) => void log.push(line),
    packets: () => ({
      ...silent,
      send(packet) {
        requests.push(decodeDhcp4(decodeUdpPacket(packet).payload).options);
        answers.push(answerTo(packet));
      },
      async receive(signal) {
        while (answers.length === 0) {
          await new Promise((resume) => setTimeout(resume, 1));
          signal.throwIfAborted();
        }
        return answers.shift()!;
      },
    }),
    arpPackets: () => silent,
    datagrams(_link, address) {
      released.push(address);
      return silent;
    },
  });
  networkd.configure(
    someSettings({ network: { interfaces: [{ interface: link().name, dhcp: true }] } }),
  );
  return { networkd, leased: leased.promise, requests, released, log };
}

Deno.test("Networkd keeps the lease of a bond whose hardware address changes", async () => {
  let bond = nic(9, "bond0", { kind: "bond" });
  const { networkd, leased, released } = leasing(() => bond);
  await leased;
  bond = { ...bond, mac: "52:54:00:12:34:99" };
  networkd.pass();
  await networkd.close();
  assert.deepEqual(released, []);
});

Deno.test("Networkd requests its lease again after the machine was suspended, and keeps the address", async () => {
  const { now } = Date;
  const { networkd, leased, requests, released, log } = leasing(() => ETH0);
  try {
    await leased;
    const before = requests.length;
    networkd.checkClock();
    assert.equal(requests.length, before);
    Date.now = () => now() + 10 * 3_600_000;
    networkd.checkClock();
    networkd.checkClock();
    assert.equal(requests.length, before + 1);
    const { type, requestedIp } = requests.at(-1)!;
    assert.deepEqual([type, requestedIp], [DHCP4_TYPE.REQUEST, LEASE.address]);
    const isGranted = () => log.filter((line) => line.includes("leased")).length === 2;
    while (!isGranted()) await new Promise((resume) => setTimeout(resume, 1));
    assert.ok(!log.some((line) => line.includes("lost")));
    assert.deepEqual(released, []);
  } finally {
    Date.now = now;
    await networkd.close();
  }
});
