// @size ci
// @isolated The Talos double uses node:http2.
/** talosctl recognizes Talos nodes, judges them by Kubernetes and etcd, and never changes them. */
import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import type { Diagnosis } from "$lib/diagnosis/mod.ts";
import { createCa } from "$lib/pki/mod.ts";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";
import type { NodeStatus } from "../../cmd/talosctl/output/status.ts";
import { readStates, turnFault } from "../../cmd/talosctl/rollout/state.ts";
import { findMembers } from "../../cmd/talosctl/in_turn.ts";
import { clientOf } from "../../cmd/talosctl/testing/cluster.ts";
import { Machine } from "./lying_cluster.ts";
import { MixedCluster } from "./mixed_cluster.ts";
import type { Run } from "./spec.ts";

const RUNS_TALOS = /runs Talos v1\.12\.6/;
const USE_TALOS = /runs Talos v1\.12\.6; use Talos' own talosctl instead/;
const CHANGES = /^(Apply|Check|Try|Re(boot|set)|Upgrade|Shutdown|ServiceRe|Etcd(?!MemberList))/;

function assertRun(run: Run, code: number, pattern: RegExp): void {
  const output = run.stdout + run.stderr;
  assert.equal(run.code, code, output);
  assert.match(output, pattern);
}

function assertUnchanged(cluster: MixedCluster): void {
  const calls = [...cluster.apids.values()].flatMap(({ calls }) => calls);
  assert.deepEqual(
    calls.filter(({ method, nodes }) => CHANGES.test(method) || nodes.length > 0),
    [],
  );
}

/** Returns the host name, role, version and etcd state of each node. */
async function statusOf({ ours }: MixedCluster, endpoint: Machine): Promise<string[]> {
  const { stdout } = await ours.run([endpoint], "status -o json");
  const rows: NodeStatus[] = JSON.parse(`[${stdout.trim().replaceAll("}\n{", "},{")}]`);
  return rows.map((one) => `${one.hostname} ${one.role} ${one.version} ${one.etcd}`.trim()).sort();
}

async function causesOf({ ours }: MixedCluster, endpoint: Machine): Promise<string[]> {
  const { causes }: Diagnosis = JSON.parse((await ours.run([endpoint], "why -o json")).stdout);
  return causes.map(({ code, nodes }) => `${code} ${nodes}`).sort();
}

/** Leaves one node of ours in the cluster: a worker. */
function removeOurControlPlanes(cluster: MixedCluster): Promise<void> {
  return cluster.setNodes([cluster.talosControlPlane, cluster.talosWorker, cluster.ours.worker]);
}

Deno.test("why, status, health and plan pass at each stage of a migration", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  const { first, second, worker } = ours;
  const stages = [
    [talosControlPlane, talosWorker, worker],
    [talosControlPlane, first, second, talosWorker, worker],
    [first, second, talosWorker, worker],
  ];
  for (const machines of stages) {
    await cluster.setNodes(machines);
    const rows = machines.map(({ name, role }) => {
      const version = name.startsWith("talos") ? "Talos v1.12.6" : "v1";
      return `${name} ${
        role === "worker" ? `worker ${version}` : `controlplane ${version} healthy`
      }`;
    });
    for (const endpoint of [talosControlPlane, first].filter((one) => machines.includes(one))) {
      const run = (args: string) => ours.run([endpoint], args);
      assertRun(await run("why"), 0, new RegExp(`No problems found on ${machines.length} nodes`));
      for (const { address } of machines) {
        assertRun(await run(`why -n ${address}`), 0, /No problems found/);
      }
      assertRun(await run(`why -n ${talosWorker.address}`), 0, RUNS_TALOS);
      assert.deepEqual(await statusOf(cluster, endpoint), rows.toSorted());
      if (ours.members.length === 1) continue;
      assertRun(await run("health --wait-timeout 0s"), 0, RUNS_TALOS);
    }
    const plan = await ours.home.run(["plan"]);
    assertRun(plan, 0, /talos-w runs Talos v1\.12\.6, so sync will not change it/);
    assertRun(await ours.home.run(["sync", "--yes"]), 0, /Talos nodes were not compared/);
  }
  assertUnchanged(cluster);
});

Deno.test("health checks the cluster from the client if all control planes run Talos", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  await cluster.setNodes([talosControlPlane, talosWorker]);
  const health = () => ours.run([talosControlPlane], "health --wait-timeout 0s");
  assertRun(await health(), 0, /runs Talos v1\.12\.6[^]*The cluster is healthy/);
  ours.unhealthy = [talosControlPlane];
  assertRun(await health(), 1, /"etcd" is not healthy/);
});

Deno.test("why reports a Talos node that Kubernetes or etcd finds unhealthy", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  const expected = [
    `etcd.talosMemberUnhealthy ${talosControlPlane.address}`,
    `node.talosNotReady ${talosWorker.address}`,
  ];
  const setNotReady = () => ours.nodes.find(({ name }) => name === talosWorker.name)!.ready = false;
  ours.unhealthy = [talosControlPlane];
  setNotReady();
  assert.deepEqual(await causesOf(cluster, ours.first), expected);
  await removeOurControlPlanes(cluster);
  setNotReady();
  assert.deepEqual(await causesOf(cluster, talosControlPlane), expected);
});

Deno.test("why says that it cannot check a Ready node that it has no route to", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane } = cluster;
  await cluster.setNodes([talosControlPlane, new Machine("private", "worker")]);
  const why = await ours.run([talosControlPlane], "why");
  assertRun(why, 1, /Not fully checked: \S+ is Ready in Kubernetes.*set --endpoints/);
  assert.equal(why.stdout, "");
});

Deno.test("other commands say to use Talos' own client, and send Talos no change", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  await Deno.writeTextFile("cp.yaml", ours.first.config);
  await Deno.writeTextFile("w.yaml", ours.worker.config);
  const commands = [
    "apply-config -f cp.yaml",
    "apply-config -f cp.yaml --promote",
    "apply-config -f w.yaml",
    "apply-config -f w.yaml --dry-run",
    'patch mc -p {"machine":{"sysctls":{"a.b":"1"}}}',
    "get members",
    "reboot",
    "reset",
    "shutdown",
    "upgrade -i a.example/i:v1",
    "service kubelet restart",
    "etcd snapshot db",
    "etcd remove-member cp1",
  ];
  for (const command of commands) {
    const withoutNodes = command === "reset" ? /needs --nodes/ : USE_TALOS;
    assertRun(await ours.run([talosControlPlane], command), 1, withoutNodes);
    for (const endpoint of [talosControlPlane, ours.first]) {
      for (const { address } of [talosControlPlane, talosWorker]) {
        assertRun(await ours.run([endpoint], `${command} -n ${address}`), 1, USE_TALOS);
      }
    }
  }
  assertRun(await ours.run([talosControlPlane], "backup now"), 0, /saved backup of-cp/);
  assertRun(await ours.run([talosControlPlane], "backup list"), 1, USE_TALOS);
  const both = `reboot -n ${ours.worker.address},${talosWorker.address}`;
  assertRun(await ours.run([ours.first], both), 1, USE_TALOS);
  assert.ok(!ours.worker.takeMethods().includes("Reboot"));
  assertUnchanged(cluster);
});

Deno.test("rotate-ca, a Kubernetes upgrade and sync refuse to involve a Talos node", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  const namesWorker = new RegExp(`${talosWorker.address} runs Talos v1.12.6.*does not modify`);
  for (const command of ["rotate-ca", "upgrade-k8s", "upgrade-k8s --dry-run"]) {
    assertRun(await ours.run([talosControlPlane], command), 1, namesWorker);
  }
  for (const flag of ["--new", "--remove"]) {
    const plan = await ours.home.run(["plan", flag, talosWorker.name]);
    assertRun(plan, 1, /talos-w runs Talos v1\.12\.6; reset it with Talos' own talosctl/);
  }
  const folder = JSON.parse(await Deno.readTextFile("topf.yaml"));
  folder.kubernetesVersion = folder.kubernetesVersion.replace(/\d+$/, "99");
  await Deno.writeTextFile("topf.yaml", JSON.stringify(folder));
  assertRun(await ours.home.run(["plan"]), 1, /kubernetesVersion \S+: talos-cp runs Talos/);
  assertUnchanged(cluster);
});

Deno.test("plan never bootstraps a second cluster next to a Talos node", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosWorker } = cluster;
  await cluster.setNodes([ours.first, talosWorker]);
  ours.first.says = { state: { etcd: 0, etcdCluster: undefined }, members: {} };
  assertRun(await ours.home.run(["plan"]), 2, /not bootstrap etcd: talos-w runs Talos/);
});

Deno.test("bootstrap refuses while a known control plane node runs etcd, unless forced", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  const { first, second, worker } = ours;
  first.says = { state: { etcd: 0, etcdCluster: undefined }, members: {} };
  // This ends a restore that passes the check.
  first.failingMethods = { EtcdRecover: Code.Aborted };
  await Deno.writeTextFile("db", "a snapshot");
  for (const member of [second, talosControlPlane]) {
    const refusal = new RegExp(`etcd is running on ${member.address}.*certSANs.*--force`);
    for (const flags of ["", " --recover-from db", ` -e ${first.address} -n ${first.address}`]) {
      assertRun(await ours.run([first, member], `bootstrap${flags}`), 1, refusal);
    }
  }
  assert.ok(!first.takeMethods().includes("Bootstrap"));
  assertRun(await ours.run([first, second], "bootstrap --force"), 0, /new, empty cluster/);

  // A member without quorum blocks an empty cluster, but not a restore.
  second.says = { state: { etcd: EtcdState.NO_QUORUM } };
  ours.unhealthy = [talosControlPlane];
  for (const member of [second, talosControlPlane]) {
    assertRun(await ours.run([first, member], "bootstrap"), 1, /etcd is running on/);
    assertRun(await ours.run([first, member], "bootstrap --recover-from db"), 1, /go away/);
  }

  // Neither unreachable nodes nor workers that claim to run etcd block it.
  ours.lie();
  const others = [new Machine("off", "control-plane"), worker, talosWorker];
  for (const command of ["bootstrap", `bootstrap -n ${first.address}`]) {
    assertRun(await ours.run([first, ...others], command), 0, /the cluster is starting/);
  }
  assertUnchanged(cluster);
});

Deno.test("plan --remove never advises losing quorum, and fails without etcd's members", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane } = cluster;
  const remove = () => ours.home.run(["plan", "--remove", talosControlPlane.name]);
  assertRun(await remove(), 1, /Talos' own talosctl or power it off/);
  ours.unhealthy = [ours.second];
  ours.second.says = { state: { etcd: EtcdState.NO_QUORUM } };
  assertRun(await remove(), 1, /Talos' own talosctl \(do not power it off/);
  await cluster.setNodes([talosControlPlane, ours.first]);
  assertRun(await remove(), 1, /Talos' own talosctl \(do not power it off/);

  await cluster.setNodes([ours.first]);
  ours.first.says = { state: { etcd: EtcdState.NO_QUORUM }, members: {} };
  const blind = await remove();
  assertRun(blind, 1, /Cannot remove talos-cp: etcd's members cannot be listed/);
  assert.doesNotMatch(blind.stdout + blind.stderr, /no such node/);
});

Deno.test("a Kubernetes upgrade is refused while a Talos worker is switched off", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane } = cluster;
  const off = new Machine("off", "worker");
  await cluster.setNodes([talosControlPlane, ours.first, off]);
  Object.assign(ours.nodes[2]!, { ready: false, osImage: "Talos (v1.12.6)" });
  const refusal = new RegExp(`${off.address} runs Talos v1.12.6.*does not modify`);
  for (const command of ["upgrade-k8s", "upgrade-k8s --dry-run"]) {
    assertRun(await ours.run([talosControlPlane], command), 1, refusal);
  }
});

Deno.test("plan and sync say when they cannot check for a takeover", async () => {
  await using cluster = await MixedCluster.start();
  const { first, worker, home } = cluster.ours;
  const unchecked = /cannot check for add-ons to take over from Talos: /;
  await cluster.setNodes([first, worker]);
  first.failingMethods = { TalosAddons: Code.FailedPrecondition };
  assertRun(await home.run(["plan"]), 2, unchecked);
  assertRun(await home.run(["sync", "--yes"]), 0, /no steps remain, but sync cannot check for/);
  // A Talos endpoint doesn't have the method.
  first.failingMethods = { TalosAddons: Code.Unimplemented };
  assertRun(await home.run(["plan"]), 0, /Nothing to do/);
  first.says = { members: { error: "timed out" } };
  await Deno.mkdir("all");
  await Deno.writeTextFile("all/a.yaml", "machine: {sysctls: {vm.swappiness: '1'}}");
  assertRun(await home.run(["plan"]), 2, /from Talos: Kubernetes is not responding/);
});

Deno.test("a restore is refused for a Talos control plane, but not for a Talos worker", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  const recover = () => ours.run([ours.first], "etcd recover");
  assertRun(await recover(), 1, new RegExp(`control plane node ${talosControlPlane.address} is`));
  assertRun(await recover(), 1, /etcd data; reset it with Talos' own talosctl first/);
  await cluster.setNodes([ours.first, ours.second, talosWorker]);
  assertRun(await recover(), 1, /Cannot recover: etcd still has quorum/);
});

Deno.test("a Talos node counts for quorum only as an etcd member", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  using client = clientOf(ours.pki, [talosControlPlane.address]);
  const faultOfFirst = async () => {
    const members = await findMembers(() => client, [ours.first.address]);
    return turnFault(ours.first.address, true, await readStates(members));
  };
  ours.unhealthy = [talosWorker];
  assert.equal(await faultOfFirst(), undefined);
  ours.unhealthy = [talosControlPlane];
  assert.equal(await faultOfFirst(), `control plane node ${talosControlPlane.address} is down`);
  // It keeps its label and its running etcd service after it has left.
  ours.members = [ours.first, ours.second];
  ours.unhealthy = [];
  assert.equal(await faultOfFirst(), undefined);
  assert.ok((await statusOf(cluster, ours.first)).includes("talos-cp worker Talos v1.12.6"));
});

Deno.test("only a Talos node that can issue an admin certificate gives a kubeconfig", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane, talosWorker } = cluster;
  await removeOurControlPlanes(cluster);
  for (const nodes of ["", ` -n ${talosControlPlane.address}`]) {
    assertRun(await ours.run([talosControlPlane], `kubeconfig -${nodes}`), 0, /admin@test/);
  }
  const otherCa = await createCa({ kind: "ed25519", subject: {}, now: new Date() });
  const reader = await cluster.issue("os:reader");
  const withoutKey = { crt: (await cluster.issue("os:admin")).crt, key: reader.key };
  for (const stolen of [undefined, reader, withoutKey, await cluster.issue("os:admin", otherCa)]) {
    cluster.stolen = stolen;
    assertRun(await ours.run([talosWorker], "kubeconfig -"), 1, USE_TALOS);
    assertRun(await ours.run([talosWorker], "why"), 1, /Not fully checked/);
    assertRun(await ours.run([talosWorker], "health --wait-timeout 0s"), 1, USE_TALOS);
  }
  const calls = cluster.apids.get(talosWorker)!.calls;
  assert.deepEqual(calls.filter(({ method }) => method === "Kubeconfig"), []);
  assertUnchanged(cluster);
});

Deno.test("a rollout of our nodes passes if all control planes run Talos", async () => {
  await using cluster = await MixedCluster.start();
  const { ours, talosControlPlane } = cluster;
  await removeOurControlPlanes(cluster);
  await Deno.mkdir("all");
  await Deno.writeTextFile("all/a.yaml", "machine: {sysctls: {vm.swappiness: '1'}}");
  const sync = await ours.home.run(["sync", "--yes"]);
  assertRun(sync, 0, /workloads will not be checked, because all control plane nodes run Talos/);
  assert.ok(ours.worker.takeMethods().includes("ApplyConfiguration"));
  assertRun(
    await ours.run([talosControlPlane], `reboot --wait=false -n ${ours.worker.address}`),
    0,
    /./,
  );
  assertUnchanged(cluster);
});
