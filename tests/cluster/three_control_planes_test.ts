/**
 * Tests changes and outages on three control planes with a virtual IP, and a worker. Each test
 * continues with the cluster of the previous one, and leaves it healthy.
 */
// @size long
import assert from "node:assert/strict";
import { say } from "../support/served_images.ts";
import { diagnoseDeadControlPlane, diagnoseStandbyScheduler } from "./_diagnosed_outages.ts";
import { measureGaps, startClients } from "./_gaps.ts";
import * as preflight from "./_preflight_cases.ts";
import type { Operator } from "./_sync.ts";
import { createThreeControlPlanes } from "./_three_control_planes.ts";
import { type ContainerCluster, containerTest } from "./containers.ts";

const LONG = { size: "long" } as const;

let cluster: ContainerCluster;
let operator: Operator;

Deno.test.afterAll(async () => {
  await cluster?.[Symbol.asyncDispose]();
});

containerTest("sync creates a cluster that matches its folder", async () => {
  operator = await createThreeControlPlanes();
  cluster = operator.cluster;
  await operator.expect(0, "plan");
}, { ...LONG, startsMachine: true });

/**
 * The target is three seconds, which `deno task bench gaps` measures on an idle host. This allows
 * for a busy one. Without a handover, the virtual IP moves after more than ten seconds.
 */
const MAX_GAP_MS = 6_000;

/** Returns what the nodes have logged about the virtual IP and etcd's leadership. */
async function handoverLog(): Promise<string> {
  const logs = await Promise.all(cluster.names.map(async (name) => {
    const lines = (await cluster.console(name)).match(/^.*(virtual IP|leadership).*$/gm) ?? [];
    return [`${name}:`, ...lines].join("\n");
  }));
  return logs.join("\n");
}

containerTest("new API server and etcd flags interrupt no client for long", async () => {
  const flags = {
    apiServer: { extraArgs: { "default-not-ready-toleration-seconds": "60" } },
    etcd: { extraArgs: { "snapshot-count": "20000" } },
  };
  await using _clients = await startClients(cluster);
  for (const [component, settings] of Object.entries(flags)) {
    operator.write(`control-plane/${component}.yaml`, { cluster: { [component]: settings } });
    const gaps = await measureGaps(cluster, () => operator.sync());
    say(`${component}: ${JSON.stringify(gaps)}`);
    const tooLong = gaps.filter(({ longestMs, lost }) => longestMs > MAX_GAP_MS || lost > 0);
    if (tooLong.length === 0) continue;
    assert.fail(`${component}: ${JSON.stringify(tooLong)}\n${await handoverLog()}`);
  }
}, LONG);

containerTest(
  "a standby's scheduler settings count as untested, and why finds them once they are in use",
  () => diagnoseStandbyScheduler(cluster),
  LONG,
);

containerTest(
  "why and status report on every node while all control plane nodes are down",
  () => diagnoseDeadControlPlane(operator),
  LONG,
);

containerTest("all commands refuse to cut a pod off from its local volume", async () => {
  await preflight.refuseStrandedVolume(operator);
}, LONG);

containerTest("plan warns about a disabled controller and a disabled API", async () => {
  await preflight.warnAboutDisabledParts(operator);
}, LONG);

containerTest("all commands refuse reservations that would evict running pods", async () => {
  await preflight.refuseReservation(operator);
}, LONG);

containerTest("all commands refuse a firewall that blocks a hostNetwork ingress", async () => {
  await preflight.refuseClosedIngress(operator);
}, LONG);

// This test comes last, because it removes test-master-1.
containerTest("sync replaces a node that died during a rollout, without --force", async () => {
  await preflight.replaceNodeThatDiesDuringSync(operator);
}, LONG);
