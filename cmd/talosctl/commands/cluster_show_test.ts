import assert from "node:assert/strict";
import { complete, tabulate } from "$lib/cli/mod.ts";
import { clusterNodeRows, clusterRows } from "../cluster/show.ts";
import { clusterDirectory, type ClusterState } from "../cluster/state.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";

const STATE: ClusterState = {
  provisioner: "qemu",
  name: "c",
  network: { name: "c (user mode)", cidr: "10.0.2.0/24", gateway: "10.0.2.2", mtu: 1500 },
  nodes: [{
    name: "c-master-1",
    type: "controlplane",
    address: "127.0.0.1",
    ip: "10.0.2.15",
    uuid: "",
    cpus: 2,
    memoryBytes: 2 ** 31,
    diskBytes: 0,
  }],
  processes: [],
};

Deno.test("clusterRows() and clusterNodeRows() print the documented format", () => {
  assert.equal(
    tabulate(clusterRows(STATE)),
    `PROVISIONER       qemu
NAME              c
NETWORK NAME      c (user mode)
NETWORK CIDR      10.0.2.0/24
NETWORK GATEWAY   10.0.2.2
NETWORK MTU       1500
`,
  );
  assert.equal(
    tabulate(clusterNodeRows(STATE)),
    `NAME         TYPE           IP          CPU    RAM      DISK
c-master-1   controlplane   127.0.0.1   2.00   2.1 GB   -
`,
  );
});

Deno.test("clusterNodeRows() adds the addresses on this host if there are several machines", () => {
  const [first] = STATE.nodes;
  const second = { ...first!, name: "c-master-2", address: "127.0.0.2", ip: "10.0.2.16" };
  assert.equal(
    tabulate(clusterNodeRows({ ...STATE, nodes: [first!, second] })),
    `NAME         TYPE           IP          CPU    RAM      DISK   ENDPOINT
c-master-1   controlplane   10.0.2.15   2.00   2.1 GB   -      127.0.0.1
c-master-2   controlplane   10.0.2.16   2.00   2.1 GB   -      127.0.0.2
`,
  );
});

for (const name of ["../x", "", "A", "a_b", "-a", "a/b", "a".repeat(64)]) {
  Deno.test(`clusterDirectory() rejects the name "${name.slice(0, 8)}"`, () => {
    assert.throws(() => clusterDirectory("/root", name), TypeError);
  });
}

Deno.test("talosctl completes the names of local clusters", async () => {
  const home = await Deno.makeTempDir();
  for (const name of ["two", "one"]) {
    await Deno.mkdir(`${home}/.talos/clusters/${name}`, { recursive: true });
  }
  const output = { out: () => {}, err: () => {} };
  const program = talosctl(output, denoHost({ HOME: home }, output));
  const namesFor = async (...words: string[]) =>
    (await complete(program, words)).candidates.map(({ value }) => value);
  assert.deepEqual(await namesFor("cluster", "destroy", "--name", ""), ["one", "two"]);
  assert.deepEqual(await namesFor("cluster", "--name=t"), ["--name=two"]);
  assert.deepEqual(await namesFor("gen", "key", "--name", ""), []);
  await Deno.remove(home, { recursive: true });
});
