import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { FakeClock, settle } from "$lib/service/testing.ts";
import { sharedAddressesOf } from "../config/cluster_network.ts";
import { electionOf, isAssigned, isReachable, SharedAddresses } from "./shared_addresses.ts";

/** A machine without other candidates, which removes an address at once. */
const ALONE = {
  countCandidates: () => Promise.resolve(1),
  findOther: () => Promise.resolve(undefined),
  isAssigned: () => false,
};

function configOf(type: string, ...ips: string[]): MachineConfig {
  const interfaces = ips.map((ip, at) => ({ interface: `eth${at}`, mtu: 0, vip: { ip } }));
  return { machine: { type, network: { interfaces } } } as unknown as MachineConfig;
}

/** Waits until the machine holds exactly the comma-separated addresses in `want`. */
async function until(addresses: SharedAddresses, want: string): Promise<void> {
  for await (const held of addresses.held.watch(AbortSignal.timeout(60_000))) {
    if (held.join() === want) return;
  }
  assert.fail(`never "${want}"`);
}

Deno.test("sharedAddressesOf() returns addresses only for control planes", () => {
  assert.deepEqual(sharedAddressesOf(configOf("controlplane", "10.0.0.1")), ["10.0.0.1"]);
  assert.deepEqual(sharedAddressesOf(configOf("join", "10.0.0.1")), []);
  assert.deepEqual(sharedAddressesOf(undefined), []);
});

Deno.test("isReachable() returns false for an address on an interface without a cable", () => {
  const status = (linkState: boolean): Parameters<typeof isReachable>[0] => ({
    addresses: {
      "eth0/fd00::250/128": {
        address: "fd00::250/128",
        linkName: "eth0",
        family: "inet6",
        scope: "global",
      },
    },
    links: {
      eth0: {
        index: 2,
        type: "ether",
        kind: "",
        hardwareAddr: "",
        mtu: 1500,
        operationalState: "up",
        linkState,
        master: "",
      },
    },
  });
  assert.equal(isReachable(status(true), "FD00::250"), true);
  assert.equal(isReachable(status(true), "fd00::25"), false);
  assert.equal(isReachable(status(false), "fd00::250"), false);
});

Deno.test("SharedAddresses follows the configuration and logs each reason for a failure once", async () => {
  const logged: string[] = [];
  const locks: string[] = [];
  const addresses = new SharedAddresses({
    ...ALONE,
    async lock(name, work, signal) {
      locks.push(name);
      if (name.endsWith(".2")) throw new Error("etcd is away");
      return await work(signal);
    },
    isPresent: () => true,
    findBetter: () => Promise.resolve(undefined),
    clock: { ...systemClock, sleep: () => new Promise((resolve) => setTimeout(resolve, 1)) },
    log: (line) => logged.push(line),
  });
  addresses.want(sharedAddressesOf(configOf("controlplane", "10.0.0.1", "10.0.0.2")));
  await until(addresses, "10.0.0.1");
  assert.equal(locks[0], "talos:v1:vip:election:10.0.0.1");
  while (locks.length < 10) await new Promise((resolve) => setTimeout(resolve, 1));
  assert.equal(logged.filter((line) => line.includes("etcd is away")).length, 1);
  addresses.want(sharedAddressesOf(configOf("controlplane", "10.0.0.3")));
  await until(addresses, "10.0.0.3");
  addresses.want(sharedAddressesOf(configOf("join", "10.0.0.3")));
  await until(addresses, "");
  await addresses.release();
});

Deno.test("SharedAddresses keeps an address when another one is added, until release() is called", async () => {
  const log: string[] = [];
  const addresses = new SharedAddresses({
    ...ALONE,
    lock: (_name, work, signal) => work(signal),
    isPresent: () => true,
    findBetter: () => Promise.resolve(undefined),
    clock: systemClock,
    log: (line) => log.push(line),
  });
  addresses.want(sharedAddressesOf(configOf("controlplane", "10.0.0.1")));
  await until(addresses, "10.0.0.1");
  addresses.want(sharedAddressesOf(configOf("controlplane", "10.0.0.1", "10.0.0.2")));
  await until(addresses, "10.0.0.1,10.0.0.2");
  assert.doesNotMatch(log.join(), /removed/);
  await addresses.release();
  await until(addresses, "");
});

Deno.test("SharedAddresses releases an address and backs off if no connected interface has it", async () => {
  const waits: number[] = [];
  const released = Promise.withResolvers<string>();
  const addresses = new SharedAddresses({
    ...ALONE,
    lock: (_name, work, signal) => work(signal),
    isPresent: () => false,
    findBetter: () => Promise.resolve(undefined),
    clock: {
      ...systemClock,
      sleep(ms) {
        if (waits.push(ms) === 3) addresses.release();
        return Promise.resolve();
      },
    },
    log: (line) => /not configured on any connected interface/.test(line) && released.resolve(line),
  });
  addresses.want(["10.0.0.1"]);
  await released.promise;
  assert.deepEqual(addresses.held.value, []);
  assert.deepEqual(waits, [10_000, 10_000, 60_000]);
});

Deno.test("SharedAddresses leaves an address to others while only their API server is ready", async () => {
  const clock = new FakeClock();
  const logged: string[] = [];
  let better: string | undefined = "10.0.0.3";
  const addresses = new SharedAddresses({
    ...ALONE,
    lock: (_name, work, signal) => work(signal),
    isPresent: () => true,
    countCandidates: () => Promise.resolve(2),
    findBetter: () => Promise.resolve(better),
    clock,
    log: (line) => logged.push(line),
  });
  addresses.want(sharedAddressesOf(configOf("controlplane", "10.0.0.1")));
  await settle();
  await clock.advance(60_000);
  assert.deepEqual(logged, [
    "virtual IP 10.0.0.1: released because this node's API server is not ready, but another one is",
  ]);
  better = undefined;
  await clock.advance(60_000);
  assert.deepEqual(addresses.held.value, ["10.0.0.1"]);
  better = "10.0.0.3";
  await clock.advance(20_000);
  assert.deepEqual(addresses.held.value, []);
  await addresses.release();
});

Deno.test("SharedAddresses keeps an address while no other node competes for it", async () => {
  const clock = new FakeClock();
  let better: string | undefined = undefined;
  let candidates = 1;
  const addresses = new SharedAddresses({
    ...ALONE,
    lock: (_name, work, signal) => work(signal),
    isPresent: () => true,
    countCandidates: () => Promise.resolve(candidates),
    findBetter: () => Promise.resolve(better),
    clock,
    log() {},
  });
  addresses.want(["10.0.0.1"]);
  await settle();
  better = "10.0.0.3";
  await clock.advance(60_000);
  assert.deepEqual(addresses.held.value, ["10.0.0.1"]);
  candidates = 2;
  await clock.advance(30_000);
  assert.deepEqual(addresses.held.value, []);
  await addresses.release();
});

Deno.test("electionOf() returns the same lock for each spelling of an address", () => {
  assert.equal(electionOf("FD00:0::250"), "talos:v1:vip:election:fd00::250");
});

Deno.test("isAssigned() finds only the addresses of this machine", () => {
  assert.equal(isAssigned("127.0.0.1"), true);
  assert.equal(isAssigned("2001:DB8::250"), false);
});
