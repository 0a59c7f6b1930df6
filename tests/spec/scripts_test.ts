/** Command lines from scripts for Talos 1.x. */
import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { parse } from "yaml";
import { readCsr } from "$lib/pki/mod.ts";
import { SequenceEventSchema } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { bytes, TestNode, testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { testRoutes } from "../../cmd/talosctl/testing/machine.ts";
import { Home } from "./spec.ts";

const GEN = "gen config demo https://10.0.0.1:6443";
const pki = await testPki();

/** Returns the stdout of a command, or the stderr of one that has to fail. */
async function run(home: Home, line: string, expected = 0): Promise<string> {
  const { code, stdout, stderr } = await home.run(line.split(" "), { TALOSCONFIG: "talosconfig" });
  assert.equal(code, expected, `${line}: ${stderr}`);
  return code === 0 ? stdout : stderr;
}

/** Starts a node that is always rebooting, and writes its talosconfig. */
async function startNode(handlers: Parameters<typeof testRoutes>[1]): Promise<TestNode> {
  const node = await TestNode.start(pki, (router) => {
    testRoutes(router, handlers);
    router.service(ResourceService, {
      get: () => ({ messages: [{ resource: { spec: { yaml: bytes("stage: rebooting") } } }] }),
    });
  });
  await Deno.writeTextFile("talosconfig", testTalosconfig(pki, { endpoints: [node.endpoint] }));
  return node;
}

Deno.test("talosctl gen config writes the selected types to a file, a directory or stdout", async () => {
  await using home = await Home.make();
  const text = await run(home, `${GEN} -t worker -o - --with-docs=false --with-examples=false`);
  assert.equal(parse(text).machine.type, "worker");
  assert.doesNotMatch(text, /#/);
  await Deno.writeTextFile("secrets", await run(home, "gen secrets -o -"));
  assert.equal(
    await run(home, `${GEN} --with-secrets secrets -t controlplane -o a`),
    "created a\n",
  );
  assert.match(await run(home, `${GEN} -t worker -o a`, 1), /already exists/);
  assert.match(await run(home, `${GEN} -o -`, 1), /select one with --output-types/);
  await run(home, "machineconfig gen demo https://10.0.0.1:6443 -t worker,talosconfig -o out");
  const names = await Array.fromAsync(Deno.readDir("out"), ({ name }) => name);
  assert.deepEqual(names.sort(), ["talosconfig", "worker.yaml"]);
});

Deno.test("talosctl machineconfig patch and apply-config --config-patch make the same file", async () => {
  await using home = await Home.make();
  let sent = "";
  await using _node = await startNode({
    applyConfiguration({ data }) {
      sent = new TextDecoder().decode(data);
      return { messages: [{}] };
    },
  });
  await run(home, `${GEN} -t worker`);
  await Deno.writeTextFile("a.yaml", "machine: {network: {hostname: a}}");
  const patches = '-p a.yaml -p {"debug":true}';
  const text = await run(home, `machineconfig patch worker.yaml ${patches}`);
  assert.deepEqual([parse(text).debug, parse(text).machine.network.hostname], [true, "a"]);
  await run(home, `apply-config -f worker.yaml ${patches}`);
  await run(home, `mc patch worker.yaml ${patches} -o worker.yaml`);
  assert.deepEqual([sent, await Deno.readTextFile("worker.yaml")], [text, text]);
});

Deno.test("talosctl gen csr --roles requests a role, and config info shows those of a context", async () => {
  await using home = await Home.make();
  await run(home, "gen key -f --name a");
  await run(home, "gen csr --key a.key --ip 127.0.0.1 --roles os:reader");
  assert.deepEqual((await readCsr(await Deno.readTextFile("a.csr"))).subject.organization, [
    "os:reader",
  ]);
  await run(home, `${GEN} -t talosconfig`);
  assert.match(await run(home, "config info"), /^Current context: {5}demo\n.*Roles: +os:admin\n/s);
  assert.deepEqual(JSON.parse(await run(home, "config info -o json")).endpoints, ["127.0.0.1"]);
});

Deno.test("talosctl validate warns about a module that the default image lacks", async () => {
  await using home = await Home.make();
  const modules = ["nvme-tcp", "uinput", "i915", "tcp_cubic", "zfs"].map((name) => ({ name }));
  await run(
    home,
    `${GEN} -t worker --config-patch ${JSON.stringify({ machine: { kernel: { modules } } })}`,
  );
  const text = await run(home, "validate --strict -m metal -c worker.yaml", 1);
  assert.deepEqual(text.match(/module "\S+"/g), ['module "i915"', 'module "zfs"']);
  assert.match(text, /module "i915".*add the i915 extension/);
});

Deno.test("talosctl reboot waits with --timeout, also for an operator", async () => {
  await using home = await Home.make();
  await using _node = await startNode({
    read() {
      throw new ConnectError("only for os:admin", Code.PermissionDenied);
    },
  });
  await run(home, "reboot --mode powercycle --wait=false");
  assert.match(await run(home, "reboot --timeout 0s", 1), /after 0s .*: the node is rebooting\n$/);
});

Deno.test("talosctl reset --wait fails with the error of the sequence", async () => {
  await using home = await Home.make();
  const event = create(SequenceEventSchema, { sequence: "reset", error: { message: "no quorum" } });
  await using _node = await startNode({
    async *read() {
      yield { bytes: bytes("boot") };
    },
    reset: () => ({ messages: [{}] }),
    async *events() {
      yield { data: { typeUrl: event.$typeName, value: toBinary(SequenceEventSchema, event) } };
    },
  });
  assert.match(
    await run(home, "reset -n a --graceful=false --timeout 20s", 1),
    /the reset failed, .*: no quorum\n$/,
  );
});
