/**
 * Measures the waits of an operator, on a control plane in a container: the start of the cluster,
 * `list -r`, and a reboot until all pods are ready again. It needs root.
 *
 * Arguments name the directories of other images, such as dist/ of an earlier commit. They are
 * measured afterwards, with the same talosctl.
 *
 * ```sh
 * deno run -A tests/bench/waits.ts [directory …]
 * ```
 *
 * @module
 */
import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { DIST } from "../../mkimage/paths.ts";
import { ContainerCluster, eventually } from "../cluster/containers.ts";
import { BASELINE, countersOf } from "./_counters.ts";
import { print } from "./_process.ts";

async function seconds(work: () => Promise<unknown>): Promise<number> {
  const began = performance.now();
  await work();
  return Math.round((performance.now() - began) / 10) / 100;
}

/** Kubernetes shows the old status of a pod for a while, so the start time has to be new. */
async function assertReadySince({ kubectl }: ContainerCluster, since: number): Promise<void> {
  const { items } = await kubectl.get("pods", "--all-namespaces");
  assert.ok(items.length > 0, "there are no pods");
  for (const { metadata, status } of items) {
    const [{ ready, state }] = status.containerStatuses;
    assert.ok(ready && Date.parse(state.running.startedAt) > since, metadata.name);
  }
}

async function measure(image: string): Promise<void> {
  const flags = ["--initrd-path", join(image, "initramfs-amd64.xz")];
  await using cluster = await ContainerCluster.create({ name: "waits", flags });
  const node = cluster.names[0]!;
  const counters = await countersOf(cluster);
  const [cpuMs = NaN, baseMs = NaN] = ["machined", BASELINE].map((one) => counters.get(one)?.cpuMs);
  const ratio = Number((cpuMs / baseMs).toFixed(2));
  print({ image, step: "start", cpuMs, baseline: { name: BASELINE, cpuMs: baseMs }, ratio });

  // The first has a directory for every three entries, the second mostly files.
  for (const path of ["/usr", "/sys/devices"]) {
    const list = () => cluster.talosctl(node, "list", "-r", path);
    const entries = (await list()).trimEnd().split("\n").length - 1;
    const baseline = {
      name: "list of one directory",
      seconds: await seconds(() => cluster.talosctl(node, "list", path)),
    };
    print({ image, step: `list -r ${path}`, entries, seconds: await seconds(list), baseline });
  }

  const since = Date.now();
  const reboot = async () => {
    await cluster.talosctl(node, "reboot", "--wait=false");
    await eventually(() => assertReadySince(cluster, since));
  };
  print({ image, step: "reboot", seconds: await seconds(reboot) });
}

for (const image of [DIST, ...Deno.args]) await measure(resolve(image));
