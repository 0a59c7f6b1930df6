/**
 * Measures our daemons on a worker in a container while it starts and deletes 300 pods, twenty at a
 * time: their CPU time, the wake-ups of their main threads, and their anonymous memory before and
 * after. The baseline is its kubelet. It needs root.
 *
 * Optional arguments set the number of pods, and the directory of another image, such as dist/ of
 * an earlier commit.
 *
 * ```sh
 * deno run -A tests/bench/pods.ts [pods [directory]]
 * ```
 *
 * @module
 */
import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { REST_TIMES, systemClock } from "$lib/clock/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { DIST } from "../../mkimage/paths.ts";
import { ContainerCluster } from "../cluster/containers.ts";
import { type Counters, countersOf } from "./_counters.ts";
import { print } from "./_process.ts";

const PODS = Number(Deno.args[0] ?? 300);
const IMAGE = resolve(Deno.args[1] ?? DIST);
const AT_ONCE = 20;
const BASELINE = "kubelet";
/** The node comes to rest, and collects its garbage. */
const SETTLE_MS = REST_TIMES.quietMs + 40_000;

const flags = ["--initrd-path", join(IMAGE, "initramfs-amd64.xz")];
await using cluster = await ContainerCluster.create({ workers: 1, flags });
const { kubectl } = cluster;

function measure(): Promise<Map<string, Counters>> {
  return countersOf(cluster, { node: "test-worker-1", baseline: BASELINE });
}

async function startAndDeletePods(first: number): Promise<void> {
  const items = Array.from({ length: AT_ONCE }, (_, at) => ({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: `pod-${first + at}` },
    spec: { containers: [{ name: "pause", image: IMAGES.pause }] },
  }));
  await kubectl.apply(...items);
  await kubectl.print(["wait", "pods", "--all", "--for=condition=Ready", "--timeout=5m"]);
  await kubectl.print(["delete", "pods", "--all", "--timeout=5m"]);
}

await systemClock.sleep(SETTLE_MS);
const before = await measure();
for (let first = 0; first < PODS; first += AT_ONCE) await startAndDeletePods(first);
const busy = await measure();
await systemClock.sleep(SETTLE_MS);
const after = await measure();

const { [BASELINE]: baseline, ...daemons } = Object.fromEntries(
  [...before].map(([name, start]) => [name, {
    cpuMs: busy.get(name)!.cpuMs - start.cpuMs,
    mainWakeUps: busy.get(name)!.mainSleeps - start.mainSleeps,
    beforeKb: start.anonymousKb,
    busyKb: busy.get(name)!.anonymousKb,
    afterKb: after.get(name)!.anonymousKb,
  }]),
);
assert.ok(baseline && daemons["machined"], `found only ${[...before.keys()]}`);
const sum = (key: keyof typeof baseline) =>
  Object.values(daemons).reduce((total, one) => total + one[key], 0);
print({
  image: IMAGE,
  pods: PODS,
  cpuMs: sum("cpuMs"),
  machinedMainWakeUps: daemons["machined"].mainWakeUps,
  growthKb: sum("afterKb") - sum("beforeKb"),
  daemons,
  baseline: { name: BASELINE, ...baseline },
  ratio: Number((sum("cpuMs") / baseline.cpuMs).toFixed(3)),
});
