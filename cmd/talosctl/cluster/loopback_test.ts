import assert from "node:assert/strict";
import { join } from "node:path";
import { denoHost } from "../host.ts";
import { testCreateOptions } from "../testing/cluster.ts";
import { canListen, DEFAULT_NETWORK, freeLoopback, planNetwork } from "./network.ts";
import { planNodes } from "./plan.ts";
import { reserveAddresses, StateRecord } from "./state.ts";

Deno.test("freeLoopback() returns the first address with all ports free", () => {
  assert.equal(freeLoopback(() => true), "127.0.0.1");
  const taken = new Set(["127.0.0.1:6443", "127.0.0.2:50000"]);
  assert.equal(freeLoopback((address, port) => !taken.has(`${address}:${port}`)), "127.0.0.3");
  assert.equal(freeLoopback(() => true, new Set(["127.0.0.1"])), "127.0.0.2");
});

Deno.test({
  name: "reserveAddresses() gives clusters that are created at the same time different addresses",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "loopback-test-" });
    const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
    const network = planNetwork(DEFAULT_NETWORK);
    const create = async (name: string) => {
      const options = testCreateOptions(home, "vmlinuz", { name, masters: 2 });
      const directory = join(home, name);
      return await reserveAddresses(host, directory, async (reserved) => {
        const free = (used: ReadonlySet<string>) => freeLoopback(() => true, used.union(reserved));
        const nodes = planNodes(options, network, free);
        const { cidr, gateway, mtu } = network;
        const state = { name, nodes, processes: [], network: { name, cidr, gateway, mtu } };
        await StateRecord.begin(host, directory, { provisioner: "qemu", ...state });
        return nodes.map(({ address }) => address);
      });
    };
    try {
      // None of these clusters has a running machine.
      const addresses = (await Promise.all(["a", "b", "c"].map(create))).flat();
      assert.equal(new Set(addresses).size, 6);
      assert.equal((await create("a")).length, 2);
    } finally {
      await Deno.remove(home, { recursive: true });
    }
  },
});

Deno.test("freeLoopback() says in one line which port is in use and what to do", () => {
  assert.throws(() => freeLoopback(() => false), (error: unknown) => {
    assert.ok(error instanceof Error);
    assert.match(
      error.message,
      /^Cannot create cluster: port 127\.0\.0\.1:50000 is taken.*`ss -ltnp`/,
    );
    assert.ok(!error.message.includes("\n"));
    return true;
  });
});

Deno.test("canListen() detects a port in use, also by a wildcard listener", () => {
  for (const hostname of ["127.0.0.1", "0.0.0.0"]) {
    const listener = Deno.listen({ hostname, port: 0 });
    const { port } = listener.addr as Deno.NetAddr;
    assert.equal(canListen("127.0.0.1", port), false);
    listener.close();
    assert.equal(canListen("127.0.0.1", port), true);
  }
});

Deno.test("canListen() says how to add an address that the host does not have", () => {
  assert.throws(() => canListen("192.0.2.1", 50_000), /add it with "sudo ifconfig lo0 alias 192/);
});
