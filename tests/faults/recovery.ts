/** Waits until a cluster is healthy after faults, without helping it. */
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { TYPES } from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { say } from "../support/served_images.ts";
import type { ContainerCluster } from "../cluster/containers.ts";
import type { Writers } from "./writers.ts";

/** Recovery takes up to two minutes on an idle host. */
const LIMIT_MS = 15 * 60_000;
const POLL_MS = 3_000;
const REPORT_MS = 60_000;

/** Returns text that tells a busy host from a broken cluster. */
export function load(): string {
  return `load ${Deno.loadavg()[0]?.toFixed(1)} on ${navigator.hardwareConcurrency} CPUs`;
}

/** @throws {Error} with the last reason if the cluster does not recover, or at once if it splits */
export async function untilRecovered(cluster: ContainerCluster, writers: Writers): Promise<void> {
  const began = performance.now();
  const since = { time: Date.now(), writes: writers.acknowledged.length };
  for (let reports = 1;; await systemClock.sleep(POLL_MS)) {
    const reason = await check(cluster, writers, since).then(() => undefined, messageOf);
    writers.checkOrder();
    if (reason === undefined) return;
    const waitedMs = performance.now() - began;
    const text = `not healthy after ${Math.round(waitedMs / 1_000)} s, ${load()}: ${reason.trim()}`;
    if (waitedMs > LIMIT_MS) throw new Error(`the cluster is ${text}`);
    if (waitedMs < reports * REPORT_MS) continue;
    reports = Math.floor(waitedMs / REPORT_MS) + 1;
    say(`  ${text}`);
  }
}

/** The checks that start no process come first. */
async function check(
  cluster: ContainerCluster,
  writers: Writers,
  since: { readonly time: number; readonly writes: number },
): Promise<void> {
  const silent = writers.silentSince(since.writes);
  assert.ok(silent.length === 0, `no write succeeds through ${silent.join(", ")}`);
  // The status of a Node can be from before the fault. A new lease shows that its kubelet is back.
  const [kube] = writers.clients.values();
  const { items } = await kube!.list<{ metadata: { name: string }; spec: { renewTime: string } }>(
    TYPES.leases,
    { namespace: "kube-node-lease" },
  );
  const renewed = items.filter(({ spec }) => Date.parse(spec.renewTime) > since.time);
  const absent = cluster.names.filter((name) => !renewed.some((it) => it.metadata.name === name));
  assert.ok(absent.length === 0, `no kubelet renews the lease of ${absent.join(", ")}`);
  const { masters, workers } = cluster;
  await cluster.talosctl(
    masters[0]!,
    ...["health", "--wait-timeout", "1m", "--control-plane-nodes", masters.join()],
    ...workers.length > 0 ? ["--worker-nodes", workers.join()] : [],
  ).catch((error) => Promise.reject(new Error(messageOf(error).trim().split("\n").at(-1))));
  // A second etcd has a leader of its own, even if no API server uses it.
  await cluster.leader();
  assert.deepEqual(await cluster.memberNames(), masters.map((ip) => cluster.node(ip).name));
}
