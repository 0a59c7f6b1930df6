/**
 * Measures a control plane in a container while nothing happens: the CPU time, the wake-ups and the
 * anonymous memory of each of our daemons. The baseline is its kube-apiserver. It needs root.
 *
 * Arguments name the directories of other images, such as dist/ of an earlier commit. Their
 * clusters run at the same time as that of this one. A container has no timed.
 *
 * ```sh
 * deno run -A tests/bench/rest.ts [directory …]
 * ```
 *
 * @module
 */
import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { REST_TIMES, systemClock } from "$lib/clock/mod.ts";
import { DIST } from "../../mkimage/paths.ts";
import { ContainerCluster } from "../cluster/containers.ts";
import { BASELINE, type Counters, countersOf } from "./_counters.ts";
import { print } from "./_process.ts";

/** The node finishes its start, comes to rest, and collects the garbage of its start. */
const SETTLE_MS = REST_TIMES.quietMs + 40_000;
/** Each poll of a node at rest runs at least once in this time. */
const MEASURE_MS = 4 * REST_TIMES.tickMs;

/** Returns the use per minute. The wake-ups of threads that have ended meanwhile are missing. */
function usage(before: Counters, after: Counters) {
  const perMinute = (count: number) => Math.round(count * 60_000 / MEASURE_MS);
  const wakeUps = [...after.sleeps]
    .reduce((sum, [thread, count]) => sum + count - (before.sleeps.get(thread) ?? 0), 0);
  return {
    cpuMsPerMinute: perMinute(after.cpuMs - before.cpuMs),
    wakeUpsPerMinute: perMinute(wakeUps),
    anonymousKb: after.anonymousKb,
  };
}

function report(image: string, before: Map<string, Counters>, after: Map<string, Counters>): void {
  const { [BASELINE]: baseline, ...daemons } = Object.fromEntries(
    [...after].map(([name, counters]) => [name, usage(before.get(name)!, counters)]),
  );
  assert.ok(baseline && daemons["machined"], `found only ${[...after.keys()]}`);
  const sum = (key: keyof typeof baseline) =>
    Object.values(daemons).reduce((total, one) => total + one[key], 0);
  print({
    image,
    cpuMsPerMinute: sum("cpuMsPerMinute"),
    wakeUpsPerMinute: sum("wakeUpsPerMinute"),
    anonymousKb: sum("anonymousKb"),
    daemons,
    baseline: { name: BASELINE, ...baseline },
    ratio: Number((sum("cpuMsPerMinute") / baseline.cpuMsPerMinute).toFixed(3)),
  });
}

const images = [DIST, ...Deno.args.map((directory) => resolve(directory))];
await using stack = new AsyncDisposableStack();
const starts = images.map(async (image, index) => {
  const flags = ["--initrd-path", join(image, "initramfs-amd64.xz")];
  return stack.use(await ContainerCluster.create({ name: `rest${index}`, flags }));
});
// If one fails, the others have to be removed, too.
await Promise.allSettled(starts);
const clusters = await Promise.all(starts);
await systemClock.sleep(SETTLE_MS);
const before = await Promise.all(clusters.map((cluster) => countersOf(cluster)));
await systemClock.sleep(MEASURE_MS);
const after = await Promise.all(clusters.map((cluster) => countersOf(cluster)));
for (const [index, image] of images.entries()) report(image, before[index]!, after[index]!);
