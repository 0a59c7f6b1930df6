/**
 * Measures `talosctl why` with 5,000 pods in 500 Deployments, without and with 50 failing ones, and
 * how much machined grows. The pods are only objects in the API server of a container node, and
 * the benchmark writes their status. It needs root.
 *
 * @module
 */
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { describe, listCauses } from "../cluster/_cases.ts";
import { set } from "../cluster/_why.ts";
import { ContainerCluster, eventually } from "../cluster/containers.ts";
import { countersOf } from "./_counters.ts";
import { percentile } from "./_measure.ts";
import { print } from "./_process.ts";

const WORKLOADS = 500;
const REPLICAS = 10;
const FAILING = 50;
const CALLS = 7;
const AT_ONCE = 8;
/** Each poll of a node runs at least once in this time. */
const REST_MS = 125_000;
const namespace = "default";
const nodeName = "absent";

await using cluster = await ContainerCluster.create({
  patch: [set("/cluster/controllerManager/extraArgs", {
    // It would delete the pods of a Node that does not exist.
    "controllers": "-pod-garbage-collector-controller",
    "kube-api-qps": "500",
  })],
});
using kube = await cluster.kubeClient();

async function forWorkloads(count: number, work: (name: string) => Promise<void>): Promise<void> {
  const queue = Array.from({ length: count }, (_, at) => `app${at}`).values();
  await Promise.all(Array.from({ length: AT_ONCE }, async () => {
    for (const name of queue) await work(name);
  }));
}

async function setStatus(workload: string, isReady: boolean): Promise<void> {
  const waiting = { reason: "CreateContainerConfigError", message: 'secret "tls" not found' };
  const lastTransitionTime = new Date(Date.now() - 300_000).toISOString();
  const container = { name: "app", image: IMAGES.pause, imageID: "", restartCount: 0 };
  const status = {
    phase: "Running",
    conditions: [{ type: "Ready", status: isReady ? "True" : "False", lastTransitionTime }],
    containerStatuses: [{
      ...container,
      ready: isReady,
      state: isReady ? { running: {} } : { waiting },
    }],
  };
  const select = { namespace, labelSelector: `app=${workload}` };
  await eventually(async () => {
    const { items } = await kube.list<KubeObject>(TYPES.pods, select);
    assert.equal(items.length, REPLICAS);
    for (const { metadata: { name } } of items) {
      await kube.patch(TYPES.pods, { namespace, name, subresource: "status" }, { status });
    }
  });
}

async function createWorkload(name: string): Promise<void> {
  const labels = { app: name };
  const containers = [{ name: "app", image: IMAGES.pause }];
  const template = { metadata: { labels }, spec: { nodeName, containers } };
  const spec = { replicas: REPLICAS, selector: { matchLabels: labels }, template };
  await kube.create(TYPES.deployments, { namespace }, { metadata: { name }, spec });
}

/** Waits until the controllers have counted the pods. */
function untilLacking(count: number): Promise<void> {
  return eventually(async () => {
    const { items } = await kube
      .list<{ status: { readyReplicas?: number } }>(TYPES.deployments, { namespace });
    assert.equal(items.filter(({ status }) => status.readyReplicas !== REPLICAS).length, count);
  });
}

async function machinedKb(): Promise<number> {
  return (await countersOf(cluster)).get("machined")!.anonymousKb;
}

/** Returns the median time of `why`, and the most memory that machined has after a call. */
async function measure(expected: RegExp): Promise<{ ms: number; kb: number }> {
  const times: number[] = [];
  let kb = 0;
  for (let call = 0; call < CALLS; call++) {
    await systemClock.sleep(2_000);
    const startMs = performance.now();
    const causes = await listCauses(cluster);
    times.push(performance.now() - startMs);
    assert.match(causes.map(describe).join(), expected);
    kb = Math.max(kb, await machinedKb());
  }
  return { ms: Math.round(percentile(times, 0.5)), kb };
}

/** Returns how often clients have listed workloads or Events, and how many bytes of pods. */
async function countReads(): Promise<{ lists: number; podBytes: number }> {
  const lines = (await cluster.kubectl.print(["get", "--raw", "/metrics"])).split("\n");
  const sum = (pattern: RegExp) =>
    lines.filter((line) => pattern.test(line) && line.includes('verb="LIST"'))
      .reduce((total, line) => total + Number(line.split(" ").at(-1)), 0);
  return {
    lists: sum(/^apiserver_request_total.*resource="(deployments|statefulsets|daemonsets|events)"/),
    podBytes: sum(/^apiserver_response_sizes_sum.*resource="pods"/),
  };
}

const startKb = await machinedKb();
const empty = await measure(/^$/);
await forWorkloads(WORKLOADS, createWorkload);
await forWorkloads(WORKLOADS, (name) => setStatus(name, true));
await untilLacking(0);
const beforeKb = await machinedKb();
const healthy = await measure(/^$/);
await forWorkloads(FAILING, (name) => setStatus(name, false));
await untilLacking(FAILING);
const failing = await measure(new RegExp(`secret "tls" not found.* ${FAILING - 3} more`));
const before = await countReads();
await systemClock.sleep(REST_MS);
const after = await countReads();
print({
  emptyMs: empty.ms,
  healthyMs: healthy.ms,
  failingMs: failing.ms,
  ratio: Number((failing.ms / healthy.ms).toFixed(2)),
  // The calls leave this much garbage also without any workload.
  machinedGrowthEmptyKb: empty.kb - startKb,
  machinedGrowthKb: Math.max(healthy.kb, failing.kb) - beforeKb,
  machinedGrowthAtRestKb: await machinedKb() - beforeKb,
  listsAtRest: after.lists - before.lists,
  podBytesAtRest: after.podBytes - before.podBytes,
});
