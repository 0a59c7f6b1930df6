/** Outages that need three control planes, and what `why` and `status` say about them. */
import assert from "node:assert/strict";
import { isSerious } from "$lib/diagnosis/mod.ts";
import { say } from "../support/served_images.ts";
import { describe, tryChange, untilRecovered } from "./_cases.ts";
import type { Operator } from "./_sync.ts";
import { why } from "./_why.ts";
import { type ContainerCluster, eventually } from "./containers.ts";

function controlPlaneNames({ nodes }: ContainerCluster): string[] {
  return nodes.filter(({ type }) => type !== "join").map(({ name }) => name);
}

async function schedulerLeader({ kubectl }: ContainerCluster): Promise<string> {
  const get = ["-n", "kube-system", "get", "lease/kube-scheduler"];
  const identity = await kubectl.print([...get, "-o", "jsonpath={.spec.holderIdentity}"]);
  const [host] = identity.split("_");
  assert.ok(host, "no scheduler holds the lease");
  return host;
}

/** Replaces the default scheduler's profile, so that it ignores all ordinary pods. */
async function renameScheduler(cluster: ContainerCluster, node: string) {
  const verdict = await tryChange(cluster, {
    title: "a renamed scheduler",
    node,
    field: "cluster.scheduler.config",
    value: { profiles: [{ schedulerName: "bin-packing" }] },
  });
  say(verdict.output);
  return verdict;
}

async function findSchedulingOutage(cluster: ContainerCluster) {
  const { causes } = await why(cluster);
  return causes.find(({ code }) => code === "pods.notScheduled");
}

/** Breaks the scheduler on each node in turn, standbys first, and follows the advice of `why`. */
export async function diagnoseStandbyScheduler(cluster: ContainerCluster): Promise<void> {
  const first = await schedulerLeader(cluster);
  const standbys = controlPlaneNames(cluster).filter((name) => name !== first);
  for (const standby of standbys) {
    const { result, output } = await renameScheduler(cluster, standby);
    assert.equal(result, "kept", output);
    assert.match(output, new RegExp(`warning: .*kube-scheduler settings are untested.*${first}`));
  }
  const { result, reason } = await renameScheduler(cluster, first);
  assert.equal(result, "rolled back", reason);

  // The rollback restarts the first leader's scheduler, which occasionally wins the lease back.
  await eventually(async () => {
    if (await schedulerLeader(cluster) !== first) return;
    const container = `kube-system/kube-scheduler-${first}:kube-scheduler`;
    await cluster.talosctl(first, "restart", "-k", container);
    throw new Error(`${first} still holds the lease`);
  });
  const leader = await schedulerLeader(cluster);
  const other = standbys.find((name) => name !== leader);

  // On a busy host, the probe may not finish in time for the first call.
  let cause = await findSchedulingOutage(cluster);
  cause ??= await findSchedulingOutage(cluster);
  assert.ok(cause, "why doesn't report that nothing is scheduled");
  say(describe(cause));
  assert.ok(isSerious(cause));
  assert.match(cause.detail, new RegExp(`on ${leader} holds the leader lease; .* on ${other}$`));

  const restores = [...cause.remedy.matchAll(/-n (\S+) config-history restore (\d+)/g)];
  assert.deepEqual(restores.map(([, node = ""]) => cluster.node(node).name), [leader, other]);
  for (const [, node = "", number = ""] of restores) {
    await cluster.talosctl(node, "config-history", "restore", number);
  }
  await untilRecovered(cluster);
}

/** Kills all control plane nodes, and asks about the cluster from its folder. */
export async function diagnoseDeadControlPlane(operator: Operator): Promise<void> {
  const { cluster } = operator;
  const dead = controlPlaneNames(cluster);
  const worker = cluster.node(cluster.workers[0]!).name;
  for (const name of dead) await cluster.kill(name);
  try {
    const status = await operator.expect(2, "status", "--folder", ".");
    for (const name of dead) {
      assert.match(status, new RegExp(`${name} +controlplane .*unreachable`));
    }
    // Only the worker itself knows its version.
    assert.match(status, new RegExp(`${worker} +worker +v\\d`));

    for (const selection of [[], ["-n", worker]]) {
      const text = await operator.expect(2, "why", "--folder", ".", ...selection);
      const headings = text.split("\n").filter((line) => line.endsWith("[node.unreachable]"));
      const blamed = cluster.names.filter((name) => headings.join().includes(`(${name})`));
      assert.deepEqual(blamed, dead.toSorted());
      assert.match(text, /all control plane nodes are unreachable/);
      assert.doesNotMatch(text, /\ufffd/);
    }
  } finally {
    await Promise.all(dead.map((name) => cluster.start(name)));
  }
  await untilRecovered(cluster);
}
