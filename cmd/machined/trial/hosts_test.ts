import assert from "node:assert/strict";
import { inOwnProcess, lacksProgram, rootTest } from "$ffi/testing.ts";
import { type NetworkStatus, RESOLVERS } from "$lib/resources/mod.ts";
import { answeringHosts, silentHosts } from "./hosts.ts";

function network(gateway: string, ...dnsServers: string[]): NetworkStatus {
  const routes = { default: { destination: "0.0.0.0/0", gateway } };
  return { routes, resolvers: { [RESOLVERS]: { dnsServers } } } as unknown as NetworkStatus;
}

const only = (...addresses: string[]) => (address: string) =>
  Promise.resolve(addresses.includes(address));

const NODE = {
  network: network("192.0.2.1", "192.0.2.53"),
  client: "::ffff:198.51.100.7",
  controlPlanes: ["192.0.2.11", "192.0.2.12", "127.0.0.1"],
};

Deno.test("answeringHosts() returns the other hosts that answer, and the gateway only if no other does", async () => {
  const all = only("192.0.2.1", "198.51.100.7", "192.0.2.12", "127.0.0.1");
  assert.deepEqual(await answeringHosts(NODE, all), {
    "the host that sent the change": ["198.51.100.7"],
    "the control planes": ["192.0.2.12"],
  });
  assert.deepEqual(await answeringHosts(NODE, only("192.0.2.1")), { "the gateway": ["192.0.2.1"] });
});

Deno.test("silentHosts() needs one host of each group, and asks the new name servers", async () => {
  const before = await answeringHosts(NODE, () => Promise.resolve(true));
  const moved = network("203.0.113.1", "203.0.113.53");
  const probe = only("192.0.2.11", "192.0.2.53");
  assert.deepEqual(await silentHosts(before, moved, probe), [
    "no response from the host that sent the change (198.51.100.7)",
    "no response from the DNS servers (203.0.113.53)",
  ]);
});

Deno.test("silentHosts() asks the gateway of other routes if there is no default route", async () => {
  const routes = { half: { destination: "0.0.0.0/1", gateway: "192.0.2.1", protocol: "static" } };
  const halves = { ...NODE.network, routes } as unknown as NetworkStatus;
  const before = await answeringHosts(NODE, only("192.0.2.1"));
  assert.deepEqual(await silentHosts(before, halves, only("192.0.2.1")), []);
});

rootTest("answers() needs a ping or a TCP response, over IPv4 and IPv6", async () => {
  const script = `
    import { Echo } from "${new URL("../../../ffi/icmp.ts", import.meta.url)}";
    import { answers } from "${new URL("./hosts.ts", import.meta.url)}";
    const ip = (line) => new Deno.Command("ip", { args: line.split(" ") }).outputSync();
    ip("link set lo up");
    const pings = () => ["127.0.0.1", "::1"].map((address) => new Echo(address).isAnswered());
    const found = [...pings()];
    Deno.writeTextFileSync("/proc/sys/net/ipv4/icmp_echo_ignore_all", "1");
    found.push(pings()[0]);
    const hosts = ["127.0.0.1", "192.0.2.1", "198.51.100.1"];
    ip("route add blackhole 192.0.2.0/24");
    found.push(...await Promise.all(hosts.map((address) => answers(address, 9))));
    console.log(JSON.stringify(found));`;
  const found = await inOwnProcess(script, ["unshare", "--net"]);
  assert.deepEqual(found, [true, true, false, true, false, false]);
}, lacksProgram("ip"));
