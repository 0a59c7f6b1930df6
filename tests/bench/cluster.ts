/**
 * Measures the start and the restart of a cluster with one node.
 *
 * First it bootstraps a cluster on a machine that pulls all images. It prints the seconds from the
 * start of the machine to each milestone, and the memory of this project's processes. The baseline
 * is the time to the first response of the machine's API.
 *
 * Then it reboots the machine. The baseline is a shell script that starts the same programs from a
 * copy of the same disk. These times start at the first line of the kernel.
 *
 * ```sh
 * deno run -A tests/bench/cluster.ts
 * ```
 *
 * @module
 */
import { join } from "node:path";
import { run } from "../../mkimage/tools.ts";
import {
  bootstrap,
  type Cluster,
  NODE_NAME,
  startCluster,
  untilHealthy,
} from "../support/kubernetes.ts";
import { BOOT_MS } from "../support/node.ts";
import type { Vm } from "../support/vm.ts";
import { memoryByRole } from "./_memory.ts";
import { PLAIN_ETCD_SERVES, record, startPlainNode } from "./_plain_node.ts";
import { print } from "./_process.ts";

const LIMIT_MS = 45 * 60_000;
const POLL_MS = 500;
const KERNEL = /Linux version/;

/**
 * Returns whether a milestone was reached. Ignores heartbeats and containers from before `since`
 * (Unix time in milliseconds).
 */
type Reached = (cluster: Cluster, since: number) => Promise<boolean>;

const etcdHealthy: Reached = async ({ node }) => {
  const { messages } = await node.machine.serviceList({});
  return messages[0]?.services.find(({ id }) => id === "etcd")?.health?.healthy ?? false;
};

/** Milestones that Kubernetes reports, in order. */
const MARKS: readonly (readonly [string, Reached])[] = [
  ["apiserver", async ({ kubectl }) => await kubectl.print(["get", "--raw", "/readyz"]) === "ok"],
  ["nodeReady", async ({ kubectl }, since) => {
    const ready = conditionOf(await kubectl.get("node", NODE_NAME), "Ready");
    return ready?.status === "True" && Date.parse(ready.lastHeartbeatTime) >= since;
  }],
  ["coreDnsReady", async ({ kubectl }, since) => {
    const { items } = await kubectl.get("-n", "kube-system", "pods", "-l", "k8s-app=kube-dns");
    // deno-lint-ignore no-explicit-any
    return items.some((pod: any) => {
      const running = pod.status.containerStatuses?.[0]?.state.running;
      return conditionOf(pod, "Ready")?.status === "True" &&
        Date.parse(running?.startedAt) >= since;
    });
  }],
];

// deno-lint-ignore no-explicit-any
function conditionOf({ status }: any, wanted: string): any {
  // deno-lint-ignore no-explicit-any
  return status.conditions?.find(({ type }: any) => type === wanted);
}

/** Returns the seconds since `from`, a value of `performance.now()`. */
function seconds(from: number): number {
  return Math.round((performance.now() - from) / 100) / 10;
}

async function pollUntil(attempt: () => Promise<boolean>): Promise<void> {
  const end = performance.now() + LIMIT_MS;
  while (!await attempt().catch(() => false)) {
    if (performance.now() > end) throw new Error("The cluster did not come up in time");
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/** Returns the seconds from `start` to each milestone in Kubernetes. Calls `then` after each. */
async function marksOf(
  cluster: Cluster,
  start: number,
  then: (mark: string) => void | Promise<void> = () => {},
): Promise<Record<string, number>> {
  // Timestamps in Kubernetes have a resolution of one second.
  const since = Date.now() - (performance.now() - start) - 1000;
  const marks: Record<string, number> = {};
  for (const [name, reached] of MARKS) {
    await pollUntil(() => reached(cluster, since));
    marks[name] = seconds(start);
    await then(name);
  }
  return marks;
}

/** Bootstraps the cluster and prints the times. */
async function measureBootstrap(cluster: Cluster): Promise<void> {
  const start = cluster.startedAt;
  await cluster.node.ready(LIMIT_MS);
  const api = seconds(start);
  await bootstrap(cluster);
  const bootstrappedAt = performance.now();
  await pollUntil(() => etcdHealthy(cluster, 0));
  const etcd = seconds(start);
  let bootstrapToReady = 0;
  const marks = await marksOf(cluster, start, (mark) => {
    if (mark === "nodeReady") bootstrapToReady = seconds(bootstrappedAt);
  });
  const memory = await memoryByRole(cluster.node);
  print({
    case: "new cluster",
    secondsFromStart: { etcd, ...marks },
    bootstrapToNodeReady: bootstrapToReady,
    apiserverToCoreDns: Math.round((marks["coreDnsReady"]! - marks["apiserver"]!) * 10) / 10,
    memory,
    anonymousKb: Object.values(memory).reduce((sum, one) => sum + one.anonymousKb, 0),
    baseline: { name: "the API of the machine", seconds: api },
    ratio: Math.round(marks["nodeReady"]! / api * 100) / 100,
  });
}

/** Reboots the node and measures the restart. Calls `atKernel` while the machine is paused. */
async function reboot(
  cluster: Cluster,
  atKernel: () => Promise<void>,
): Promise<Record<string, number>> {
  const { vm } = cluster.node;
  const from = (await vm.console()).length;
  await cluster.talosctl.print(["reboot", "--wait=false"]);
  await vm.until(KERNEL, BOOT_MS, from);
  await vm.monitor("stop");
  await atKernel();
  const start = performance.now();
  await vm.monitor("cont");
  await pollUntil(() => etcdHealthy(cluster, 0));
  const etcd = seconds(start);
  return { etcd, ...await marksOf(cluster, start) };
}

/** Measures how long the script takes to start the node from `disk`. */
async function plain(
  cluster: Cluster,
  start: () => Promise<{ readonly vm: Vm; apiServerReady(): Promise<void> }>,
): Promise<Record<string, number>> {
  const { vm, apiServerReady } = await start();
  await using _ = vm;
  await vm.until(KERNEL, BOOT_MS);
  const began = performance.now();
  await vm.until(PLAIN_ETCD_SERVES, BOOT_MS);
  const etcd = seconds(began);
  const marks = await marksOf(cluster, began, async (mark) => {
    if (mark === "apiserver") await apiServerReady();
  });
  return { etcd, ...marks };
}

await using cluster = await startCluster({ pullsAll: true });
await measureBootstrap(cluster);
await untilHealthy(cluster);
const recording = await record(cluster.node);
const directory = await Deno.makeTempDir({ prefix: "bench-cluster-" });
try {
  const disk = join(directory, "var.img");
  const ours = await reboot(
    cluster,
    async () => void await run("cp", ["--sparse=always", cluster.disk, disk]),
  );
  await cluster.node.vm[Symbol.asyncDispose]();
  const script = await plain(
    cluster,
    () => startPlainNode(cluster, recording, disk, directory),
  );
  print({
    case: "restarted",
    secondsFromKernel: ours,
    baseline: { name: "a plain script", secondsFromKernel: script },
    ratio: Object.fromEntries(
      Object.entries(ours).map(([mark, at]) => [mark, Math.round(at / script[mark]! * 100) / 100]),
    ),
    goalRatio: 1.3,
  });
} finally {
  await Deno.remove(directory, { recursive: true });
}
