/** `why` and `status` call the nodes directly when no endpoint is working. */
import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import type { Diagnosis } from "$lib/diagnosis/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import type { NodeStatus } from "../../cmd/talosctl/output/status.ts";
import { TestNode, testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { LyingCluster, Machine } from "./lying_cluster.ts";
import type { Run } from "./spec.ts";

/** Returns machines at whose addresses nothing listens. */
function deadControlPlanes(): [Machine, Machine, Machine] {
  const dead = (name: string) => new Machine(name, "control-plane");
  return [dead("cp1"), dead("cp2"), dead("cp3")];
}

function inFolder({ home }: LyingCluster, args: string): Promise<Run> {
  return home.run([...args.split(" "), "--folder", "."]);
}

/** Returns each cause in the output of `why -o json` as its code, followed by its nodes. */
function causesOf({ stdout }: Run): string[][] {
  const { causes }: Diagnosis = JSON.parse(stdout);
  return causes.map(({ code, nodes }) => [code, ...nodes]);
}

function statusesOf({ stdout }: Run): NodeStatus[] {
  return stdout.split(/(?<=^})\n/m).filter(Boolean).map((text) => JSON.parse(text));
}

function addresses(machines: readonly Machine[]): string[] {
  return machines.map(({ address }) => address);
}

/** Returns a command's output without the line breaks that wrap it. */
function unwrapped({ stdout }: Run): string {
  return stdout.replace(/\s+/g, " ");
}

Deno.test("talosctl status lists every node of a folder whose control plane is down", async () => {
  await using cluster = await LyingCluster.start();
  await cluster.writeFolder([...deadControlPlanes(), cluster.worker]);
  const run = await inFolder(cluster, "status -o json");
  const rows = statusesOf(run).map((
    { hostname, role, problem },
  ) => [hostname, role, problem?.code]);
  assert.deepEqual(rows.toSorted(), [
    ["cp1", "controlplane", "node.unreachable"],
    ["cp2", "controlplane", "node.unreachable"],
    ["cp3", "controlplane", "node.unreachable"],
    ["w", "worker", undefined],
  ]);
  assert.match(run.stderr, /All control plane nodes are unreachable/);
  assert.equal(run.code, 2);
});

Deno.test("talosctl why blames a dead control plane, and not the worker that responds", async () => {
  await using cluster = await LyingCluster.start();
  const dead = deadControlPlanes();
  await cluster.writeFolder([...dead, cluster.worker]);
  cluster.worker.says = { problems: [{ code: "endpoint.unreachable", confirmed: true }] };
  for (const command of ["why", "why -n w", "why -n cp2"]) {
    const causes = causesOf(await inFolder(cluster, `${command} -o json`));
    assert.deepEqual(causes, [["node.unreachable", ...addresses(dead)]], command);
    const run = await inFolder(cluster, command);
    assert.match(unwrapped(run), /\(cp1\), .*\(cp2\), .*\(cp3\): .*all control plane nodes are un/);
    assert.match(unwrapped(run), new RegExp(`Effects: .* on ${cluster.worker.address}`));
    assert.doesNotMatch(run.stdout + run.stderr, /\ufffd|this computer's network/);
    assert.equal(run.code, 2);
  }
  assert.match((await inFolder(cluster, "status")).stdout, / worker .* Affected by the outage of /);
});

Deno.test("talosctl why tries the nodes of both the talosconfig and the flags", async () => {
  await using cluster = await LyingCluster.start();
  const [ofContext, endpoint, selected] = addresses(deadControlPlanes()) as [
    string,
    string,
    string,
  ];
  const { address: worker } = cluster.worker;
  const context = { endpoints: [ofContext], nodes: [worker, `${ofContext}:${APID_PORT}`] };
  await Deno.writeTextFile("talosconfig", testTalosconfig(cluster.pki, context));
  const flags = ["--talosconfig", "talosconfig", "-e", endpoint, "-n", selected];
  const { stdout } = await cluster.home.run(["why", "-o", "json", ...flags]);
  const { nodes }: Diagnosis = JSON.parse(stdout);
  assert.deepEqual(nodes.map(({ node, answers }) => [node, answers]), [
    [endpoint, false],
    [selected, false],
    [ofContext, false],
    [worker, true],
  ]);
});

Deno.test("talosctl why suspects a firewall for a worker that it can only try directly", async () => {
  await using cluster = await LyingCluster.start();
  const hidden = new Machine("hidden", "worker");
  await cluster.writeFolder([...deadControlPlanes(), cluster.worker, hidden]);
  const { causes }: Diagnosis = JSON.parse((await inFolder(cluster, "why -o json")).stdout);
  assert.match(causes[0]?.remedy ?? "", /^check the node's power/);
  assert.deepEqual(causes[1]?.nodes, [hidden.address]);
  assert.match(causes[1]?.remedy ?? "", /a firewall can block direct connections/);
});

Deno.test("talosctl why and status suspect this computer's network if nothing responds", async () => {
  await using cluster = await LyingCluster.start();
  const dead = [...deadControlPlanes(), new Machine("w", "worker")];
  await cluster.writeFolder(dead);
  const why = await inFolder(cluster, "why -o json");
  assert.deepEqual(causesOf(why), [["node.unreachable", ...addresses(dead)]]);
  assert.match(JSON.parse(why.stdout).causes[0].remedy, /^check this computer's network first/);
  const status = await inFolder(cluster, "status -o json");
  assert.equal(statusesOf(status).length, dead.length);
  assert.match(status.stderr, /check this computer's network first/);
  assert.deepEqual([why.code, status.code], [2, 2]);
});

Deno.test("talosctl why waits for silent endpoints in parallel", async () => {
  await using cluster = await LyingCluster.start();
  const silent = deadControlPlanes();
  using listeners = new DisposableStack();
  const firstAttempts = silent.map(async ({ address }) => {
    const listener = listeners.use(Deno.listen({ hostname: address, port: APID_PORT }));
    listeners.use(await listener.accept());
    return performance.now();
  });
  const run = await cluster.run(silent, "why -o json");
  assert.deepEqual(causesOf(run), [["node.unreachable", ...addresses(silent)]]);
  const times = await Promise.all(firstAttempts);
  // Each attempt takes 5 seconds to time out.
  assert.ok(Math.max(...times) - Math.min(...times) < 4_000);
});

Deno.test("talosctl why examines the cluster through another control plane node", async () => {
  await using cluster = await LyingCluster.start();
  const { first, second, worker } = cluster;
  const [{ address: balancer }] = deadControlPlanes();
  // Only Kubernetes knows the worker.
  await cluster.writeFolder([first, second]);
  const run = await inFolder(cluster, `why -o json -e ${balancer}`);
  const { nodes, causes, unchecked } = JSON.parse(run.stdout);
  assert.deepEqual(
    nodes.map(({ node }: { node: string }) => node).toSorted(),
    addresses([first, second, worker]).toSorted(),
  );
  assert.deepEqual([causes, unchecked[0].node, run.code], [[], balancer, 1]);

  const selected = await inFolder(cluster, `why -o json -e ${balancer} -n ${balancer}`);
  assert.deepEqual(causesOf(selected), [["node.unreachable", balancer]]);
  assert.doesNotMatch(selected.stdout, /this computer's network|all control plane/);
});

Deno.test("talosctl why doesn't blame a node for a call that failed at the endpoint", async () => {
  await using cluster = await LyingCluster.start();
  const [broken] = deadControlPlanes();
  await using _node = await TestNode.start(cluster.pki, () => {}, broken.address, APID_PORT);
  const run = await cluster.run([broken], `why -o json -n ${cluster.worker.address}`);
  assert.deepEqual(causesOf(run), [["node.apiUnreachable", broken.address]]);
});

Deno.test("talosctl why tells a control plane node in maintenance mode from a dead one", async () => {
  await using cluster = await LyingCluster.start();
  const [reset, dead] = deadControlPlanes();
  const otherPki = await testPki();
  await using _ = await TestNode.start(otherPki, () => {}, reset.address, APID_PORT, "maintenance");
  await cluster.writeFolder([reset, dead]);
  const run = await inFolder(cluster, "why -o json");
  assert.deepEqual(causesOf(run), [
    ["node.unreachable", dead.address],
    ["node.untrusted", reset.address],
  ]);
  assert.doesNotMatch(run.stdout + run.stderr, /this computer's network|all control plane/i);
});

Deno.test("talosctl why fails without a diagnosis for another cluster's talosconfig", async () => {
  await using cluster = await LyingCluster.start();
  const run = await cluster.run([cluster.first, cluster.second], "why", await testPki());
  assert.match(run.stderr, /not signed by this context's CA/);
  assert.deepEqual([run.code, run.stdout], [1, ""]);
});

Deno.test("a worker can't hide a dead control plane from talosctl why", async () => {
  await using cluster = await LyingCluster.start();
  const { worker } = cluster;
  const dead = deadControlPlanes();
  await cluster.writeFolder([...dead, worker]);
  const outage = ["node.unreachable", ...addresses(dead)];
  cluster.lie();
  worker.says = { ...worker.says, addresses: addresses(dead), metadata: { hostname: "cp1" } };
  const run = await inFolder(cluster, "why -o json");
  assert.deepEqual(causesOf(run), [outage]);
  assert.match(run.stderr, new RegExp(`warning: ${worker.address} claims to be a control plane`));
  assert.deepEqual(worker.received.map(({ method, nodes }) => [method, nodes]), [["Problems", ""]]);

  worker.failsWith = Code.Unauthenticated;
  assert.deepEqual(causesOf(await inFolder(cluster, "why -o json"))[0], outage);
});
