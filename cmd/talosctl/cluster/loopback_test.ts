import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { denoHost } from "../host.ts";
import { testCreateOptions } from "../testing/cluster.ts";
import { LoopbackAddresses } from "./loopback.ts";
import { canListen, DEFAULT_NETWORK, planNetwork } from "./network.ts";
import { planNodes } from "./plan.ts";
import { StateRecord } from "./state.ts";

const ignore = Deno.build.os !== "linux";
/** Other tests use the first addresses. */
const from = (first: number) => (address: string) => Number(address.split(".")[3]) >= first;
const withoutNeighbors = () => LoopbackAddresses.for(`/${crypto.randomUUID()}/test`);

Deno.test("reserve() returns the first address with all ports free", { ignore }, async () => {
  using addresses = await withoutNeighbors();
  const taken = new Set(["127.0.0.200:6443", "127.0.0.201:50000"]);
  assert.equal(
    addresses.reserve((address, port) => from(200)(address) && !taken.has(`${address}:${port}`)),
    "127.0.0.202",
  );
});

Deno.test("reserve() keeps an address from clusters in other directories until it is disposed", {
  ignore,
}, async () => {
  using second = await withoutNeighbors();
  {
    using first = await withoutNeighbors();
    assert.equal(first.reserve(from(210)), "127.0.0.210");
    assert.equal(first.reserve(from(210)), "127.0.0.211");
    assert.equal(second.reserve(from(210)), "127.0.0.212");
  }
  assert.equal(second.reserve(from(210)), "127.0.0.210");
});

Deno.test("reserve() gives clusters that are created at the same time different addresses", {
  ignore,
}, async () => {
  using creating = new DisposableStack();
  const network = planNetwork(DEFAULT_NETWORK);
  const plan = async (name: string) => {
    const addresses = creating.use(await withoutNeighbors());
    const options = testCreateOptions("/", "vmlinuz", { name, masters: 2 });
    return planNodes(options, network, () => addresses.reserve(from(230)));
  };
  const nodes = (await Promise.all(["a", "b", "c"].map(plan))).flat();
  assert.equal(new Set(nodes.map(({ address }) => address)).size, 6);
});

Deno.test("reserve() leaves out the addresses of stopped clusters", { ignore }, async () => {
  await using home = await tempDir("loopback-test-");
  const host = denoHost({ HOME: home.path }, { out: () => {}, err: () => {} });
  const network = planNetwork(DEFAULT_NETWORK);
  const create = async (name: string) => {
    const directory = join(home.path, name);
    using addresses = await LoopbackAddresses.for(directory);
    const options = testCreateOptions(home.path, "vmlinuz", { name });
    const nodes = planNodes(options, network, () => addresses.reserve(from(220)));
    const { cidr, gateway, mtu } = network;
    const state = { name, nodes, processes: [], network: { name, cidr, gateway, mtu } };
    await StateRecord.begin(host, directory, { provisioner: "qemu", ...state });
    return nodes[0]!.address;
  };
  assert.equal(await create("a"), "127.0.0.220");
  assert.equal(await create("b"), "127.0.0.221");
  assert.equal(await create("a"), "127.0.0.220");
});

Deno.test("reserve() says in one line which port is in use and what to do", async () => {
  using addresses = await withoutNeighbors();
  assert.throws(() => addresses.reserve(() => false), {
    message: /^Cannot create the cluster: 127\.0\.0\.1:50000 is in use.*`ss -ltnp`.*$/,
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
