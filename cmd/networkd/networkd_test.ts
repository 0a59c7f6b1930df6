// @isolated It replaces the clock or the timers.
import assert from "node:assert/strict";
import { type Address, AF, RT_SCOPE } from "$lib/codec/mod.ts";
import { NO_HOSTNAME } from "./problems.ts";
import {
  eth,
  ETH0,
  ETH1,
  LO,
  nic,
  type SomeSettings,
  someSettings,
  testNetworkd,
} from "./testing.ts";

Deno.test("Networkd keeps router advertisements enabled on each managed link, also without DHCPv6", async () => {
  const kept: string[] = [];
  const links = [LO, ETH0, nic(4, "veth1234", { kind: "veth" })];
  const networkd = testNetworkd({
    kernel: { read: () => ({ links, addresses: [], routes: [], tunnels: [] }), change() {} },
    acceptRouterAdvertisements: ({ name }, always) => void kept.push(`${name} ${always}`),
  });
  networkd.configure(someSettings(eth({ cidr: "fd00::2/64" })));
  await networkd.close();
  assert.deepEqual(kept, ["eth0 false"]);
});

Deno.test("Networkd writes a file again after a failure", async () => {
  const written = Promise.withResolvers<string>();
  let failures = 0;
  const unused = () => assert.fail();
  const networkd = testNetworkd({
    kernel: { read: () => ({ links: [LO], addresses: [], routes: [], tunnels: [] }), change() {} },
    acceptRouterAdvertisements: unused,
    writeFile(name, text) {
      if (name === "resolv.conf" && failures++ > 0) written.resolve(text);
      return failures === 1 ? Promise.reject(new Error("ENOSPC")) : Promise.resolve();
    },
  });
  networkd.configure(someSettings({ network: { nameservers: ["10.0.0.1"] } }));
  assert.equal(await written.promise, "nameserver 10.0.0.1\n");
  await networkd.close();
});

Deno.test("Networkd sets no host name without an address, and waits for DHCP again after new settings", async () => {
  const { setTimeout: original } = globalThis;
  globalThis.setTimeout =
    ((run: () => void, ms = 0) => original(run, ms / 1_000)) as typeof original;
  const nameless = Promise.withResolvers<void>();
  const named = Promise.withResolvers<string>();
  const names: string[] = [];
  const silent = () => ({
    send() {},
    receive: () => new Promise<never>(() => {}),
    [Symbol.dispose]() {},
  });
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links: [LO, ETH0, ETH1], addresses: [], routes: [], tunnels: [] }),
      change() {},
    },
    packets: silent,
    arpPackets: silent,
    datagrams: silent,
    onProblems: (problems) =>
      problems.some(({ code }) => code === "network.noHostname") && nameless.resolve(),
    setHostname(name) {
      names.push(name);
      named.resolve(name);
    },
  });
  try {
    networkd.configure(someSettings({}));
    await nameless.promise;
    const interfaces = [{ interface: "eth1", cidr: "192.168.1.5/24" }];
    networkd.configure(someSettings({ network: { interfaces } }));
    assert.deepEqual(names, []);
    assert.equal(await named.promise, "talos-192-168-1-5");
  } finally {
    globalThis.setTimeout = original;
    await networkd.close();
  }
});

Deno.test("Networkd sets the host name without waiting for DHCP only if it matches the previous boot", async () => {
  const { setTimeout: original } = globalThis;
  // Seconds pass in milliseconds, and the wait for DHCP never ends.
  globalThis.setTimeout =
    ((run: () => void, ms = 0) =>
      original(ms < 10_000 ? run : () => {}, ms / 1_000)) as typeof original;
  const silent = () => ({
    send() {},
    receive: () => new Promise<never>(() => {}),
    [Symbol.dispose]() {},
  });
  const interfaces = [{ interface: "eth1", cidr: "192.168.1.5/24" }];
  const namedWith = async (previousHostEntry: string, network: object) => {
    const ready = Promise.withResolvers<void>();
    const names: string[] = [];
    const networkd = testNetworkd({
      nowMs: () => performance.now() * 1_000,
      kernel: {
        read: () => ({ links: [LO, ETH0, ETH1], addresses: [], routes: [], tunnels: [] }),
        change() {},
      },
      packets: silent,
      arpPackets: silent,
      setHostname: (name) => void names.push(name),
      onProblems: (problems) => void (problems.includes(NO_HOSTNAME) && names.push("none")),
      onReady: ready.resolve,
    });
    networkd.configure(someSettings({ network, previousHostEntry }));
    await ready.promise;
    await networkd.close();
    return names;
  };
  try {
    const name = "talos-192-168-1-5";
    assert.deepEqual(await namedWith(`192.168.1.5 ${name}`, { interfaces }), [name]);
    assert.deepEqual(await namedWith("10.5.0.50 node-a", { interfaces }), []);
    assert.deepEqual(await namedWith("", { interfaces }), []);
    assert.deepEqual(await namedWith("", {}), []);
  } finally {
    globalThis.setTimeout = original;
  }
});

Deno.test("Networkd waits for its previous name if the whole network starts later", async () => {
  const { setTimeout: original } = globalThis;
  globalThis.setTimeout =
    ((run: () => void, ms = 0) => original(run, ms / 1_000)) as typeof original;
  const nameless = Promise.withResolvers<void>();
  const named = Promise.withResolvers<string>();
  let addresses: Address[] = [];
  const addressOf = (index: number, address: string): Address => (
    { family: AF.INET6, index, address, prefix: 64, scope: RT_SCOPE.UNIVERSE }
  );
  const networkd = testNetworkd({
    kernel: {
      read: () => ({
        links: [nic(2, "eth0", { flags: 0 }), nic(3, "eth1", { flags: 0 })],
        addresses,
        routes: [],
        tunnels: [],
      }),
      change() {},
    },
    onProblems: (problems) => problems.includes(NO_HOSTNAME) && nameless.resolve(),
    setHostname: named.resolve,
  });
  try {
    networkd.configure(someSettings({ previousHostEntry: "fd00::9 talos-fd00-9" }));
    await nameless.promise;
    addresses = [addressOf(3, "fd00::1")];
    networkd.pass();
    addresses = [addressOf(2, "fd00::9"), ...addresses];
    networkd.pass();
    assert.equal(await named.promise, "talos-fd00-9");
  } finally {
    globalThis.setTimeout = original;
    await networkd.close();
  }
});

Deno.test("Networkd unsets the host name from ip= if the first configuration has to wait for DHCP", async () => {
  const links = [nic(2, "eth0", { flags: 0 }), nic(3, "eth1")];
  const silent = () => ({
    send() {},
    receive: () => new Promise<never>(() => {}),
    [Symbol.dispose]() {},
  });
  const cmdline = "ip=10.0.0.5::10.0.0.1:255.255.255.0::eth0:off";
  const namesWith = async (...later: SomeSettings[]) => {
    const names: string[] = [];
    const networkd = testNetworkd({
      kernel: { read: () => ({ links, addresses: [], routes: [], tunnels: [] }), change() {} },
      packets: silent,
      arpPackets: silent,
      setHostname: (name) => void names.push(name),
    });
    for (const some of [{ cmdline, configured: false }, ...later]) {
      networkd.configure(someSettings(some));
    }
    await networkd.close();
    return names;
  };
  const early = "talos-10-0-0-5";
  assert.deepEqual(await namesWith({ cmdline }), [early]);
  assert.deepEqual(await namesWith({ cmdline, previousHostEntry: "10.0.0.9 a" }), [
    early,
    "(none)",
  ]);
  const ignored = { network: { interfaces: [{ interface: "eth0", ignore: true }] } };
  assert.deepEqual(await namesWith(ignored), [early, "(none)"]);
  // A running node keeps its name until there is a new one.
  assert.deepEqual(await namesWith({ network: { hostname: "b" } }, ignored), [early, "b"]);
  // A running node does not wait for the DHCP server of eth1 when its address changes.
  const previousHostEntry = `10.0.0.5 ${early}`;
  const moved = { ...eth({ cidr: "10.0.0.7/24" }), previousHostEntry };
  const names = await namesWith({ cmdline, previousHostEntry }, moved);
  assert.deepEqual(names, [early, "talos-10-0-0-7"]);
});

/** Returns the addresses and the MTU of eth0 after each of these settings. DHCP gets no answer. */
async function eth0After(...all: SomeSettings[]): Promise<string[]> {
  let link = ETH0;
  let addresses: Address[] = [];
  const silent = () => ({
    send() {},
    receive: () => new Promise<never>(() => {}),
    [Symbol.dispose]() {},
  });
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links: [link], addresses, routes: [], tunnels: [] }),
      change(change) {
        if (change.type === "link") link = { ...link, mtu: change.link.mtu ?? link.mtu };
        if (change.type === "putAddress") addresses = [...addresses, change.address];
        if (change.type === "removeAddress") {
          addresses = addresses.filter((one) => one !== change.address);
        }
      },
    },
    packets: silent,
    arpPackets: silent,
  });
  const states = all.map((settings) => {
    networkd.configure(someSettings(settings));
    return [...addresses.map(({ address }) => address), link.mtu].join(" ");
  });
  await networkd.close();
  return states;
}

Deno.test("Networkd undoes a removed address and MTU, although DHCP does not answer", async () => {
  const states = await eth0After(eth({ cidr: "10.0.0.2/24", mtu: 1400 }), eth({ dhcp: true }));
  assert.deepEqual(states, ["10.0.0.2 1400", "1500"]);
});
