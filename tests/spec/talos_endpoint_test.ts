// @isolated The Talos double uses node:http2.
/** talosctl reaches our nodes directly if all of its endpoints run Talos. */
import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { clientOf, TestNode } from "../../cmd/talosctl/testing/cluster.ts";
import { freeAddress } from "../support/node.ts";
import { startTalosApid } from "../support/talos_doubles.ts";
import { LyingCluster, Machine } from "./lying_cluster.ts";

/** Adds a Talos control plane whose `machine.certSANs` list all nodes, as many users' do. */
async function startMixedCluster() {
  const cluster = await LyingCluster.start();
  const endpoint = new Machine("talos", "control-plane");
  const certSans = ["127.0.0.1", ...cluster.nodes.map(({ address }) => address)];
  const talos = await startTalosApid({ ca: cluster.pki.ca, address: endpoint.address, certSans });
  return {
    cluster,
    endpoint,
    run: (args: string) => cluster.run([endpoint], args),
    forwarded: () => talos.calls.filter(({ nodes }) => nodes.length > 0),
    async [Symbol.asyncDispose]() {
      await talos[Symbol.asyncDispose]();
      await cluster[Symbol.asyncDispose]();
    },
  };
}

Deno.test("why and apply-config work on our worker if the endpoint runs Talos", async () => {
  await using mixed = await startMixedCluster();
  const { worker } = mixed.cluster;
  const why = await mixed.run(`why -n ${worker.address}`);
  assert.match(why.stderr, new RegExp(`No problems found on ${worker.address}`));
  assert.equal(why.code, 0);
  await Deno.writeTextFile("worker.yaml", worker.config);
  await mixed.run(`apply-config -f worker.yaml --wait=false -n ${worker.address}`);
  assert.ok(worker.takeMethods().includes("ApplyConfiguration"));
  assert.deepEqual(mixed.forwarded(), []);
});

Deno.test("talosctl checks the proof of a control plane that it calls directly", async () => {
  await using mixed = await startMixedCluster();
  const { first, worker } = mixed.cluster;
  assert.equal((await mixed.run(`etcd members -n ${first.address}`)).code, 0);
  const refused = await mixed.run(`etcd members -n ${worker.address}`);
  assert.match(refused.stderr, /Cannot use this node as a control plane/);
  assert.deepEqual(worker.takeMethods(), []);
  assert.deepEqual(mixed.forwarded(), []);
});

Deno.test("talosctl suggests --endpoints for a node that it cannot reach directly", async () => {
  await using mixed = await startMixedCluster();
  const { first, second, worker } = mixed.cluster;
  const missing = freeAddress();
  second.failsWith = Code.PermissionDenied;
  const nodes = [first.address, missing, second.address, worker.address];
  using client = clientOf(mixed.cluster.pki, [mixed.endpoint.address], { nodes });
  const answers = await client.unary(MachineService.method.hostname, {});
  assert.deepEqual(
    answers.map(({ node, message }) => [node, message.hostname]),
    [[first.address, first.name], [worker.address, worker.name]],
  );
  const reasonOf = (node: string) => client.failures.find((one) => one.node === node)?.reason ?? "";
  assert.match(reasonOf(missing), /set --endpoints to an address where you can reach/);
  assert.equal(reasonOf(second.address), "go away");
});

Deno.test("talosctl merges direct streams, and ignores the names that the nodes claim", async () => {
  await using mixed = await startMixedCluster();
  const { pki, first } = mixed.cluster;
  const startWorker = () =>
    TestNode.start(
      pki,
      (router) =>
        router.service(MachineService, {
          async *dmesg(_request, { signal }) {
            yield { metadata: { hostname: first.address } };
            await new Promise((resolve) => signal.addEventListener("abort", resolve));
          },
        }),
      freeAddress(),
      0,
      "worker",
    );
  await using one = await startWorker();
  await using other = await startWorker();
  const nodes = [one.endpoint, other.endpoint];
  using client = clientOf(pki, [mixed.endpoint.address], { nodes });
  const seen: string[] = [];
  for await (const { node } of client.stream(MachineService.method.dmesg, {}, { follow: true })) {
    seen.push(node);
    if (seen.length === nodes.length) break;
  }
  assert.deepEqual(seen.toSorted(), nodes.toSorted());
  assert.deepEqual(client.failures, []);
});

Deno.test("talosctl reaches our worker behind NAT by another name in its certificate", async () => {
  await using mixed = await startMixedCluster();
  const { pki } = mixed.cluster;
  const address = freeAddress();
  const internal = freeAddress();
  const certSans = ["127.0.0.1", "::1", "localhost", internal];
  await using worker = await startTalosApid({ ca: pki.ca, address, certSans, runtime: "deno" });
  using client = clientOf(pki, [address], { nodes: [internal] });
  await client.asControlPlane().unary(MachineService.method.version, {}).then(
    () => assert.fail(),
    (error) => assert.match(error.message, /Cannot use this node as a control plane/),
  );
  await client.unary(MachineService.method.version, {}).catch(() => {});
  assert.deepEqual(worker.calls.flatMap(({ nodes }) => nodes), [internal]);
});

Deno.test("why ignores the address that a Talos endpoint claims to have", async () => {
  await using cluster = await LyingCluster.start();
  const endpoint = new Machine("talos", "worker");
  const { address } = endpoint;
  const claimedName = cluster.first.address;
  await using _talos = await startTalosApid({ ca: cluster.pki.ca, address, claimedName });
  const { stderr } = await cluster.run([endpoint], "why");
  assert.ok(stderr.includes(`${address} runs Talos`), stderr);
});

Deno.test("talosctl bypasses a Talos endpoint whose certificate has the loopback names", async () => {
  await using cluster = await LyingCluster.start();
  const { pki, worker } = cluster;
  const address = freeAddress();
  const certSans = ["127.0.0.1", "::1", "localhost", worker.address];
  await using talos = await startTalosApid({ ca: pki.ca, address, certSans });
  using client = clientOf(pki, [address], { nodes: [worker.address] });
  const [answer] = await client.unary(MachineService.method.hostname, {});
  assert.equal(answer?.message.hostname, worker.name);
  assert.deepEqual(talos.calls.map(({ method, nodes }) => [method, nodes]), [["Version", []]]);
});
