/** Causes the faults of a round, and ends them. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { say } from "../support/served_images.ts";
import { type ContainerCluster, eventually } from "../cluster/containers.ts";
import { describe, type Fault } from "./plan.ts";

/** Returns when all nodes are switched on and connected again, and have their configuration. */
export async function inject(cluster: ContainerCluster, faults: readonly Fault[]): Promise<void> {
  const last = new Map<number, Promise<void>>();
  for (const fault of faults) {
    const started = Promise.resolve(last.get(fault.node)).then(() => begin(cluster, fault));
    const ended = started.then((end) => end());
    // The error is thrown below.
    ended.catch(() => {});
    last.set(fault.node, ended);
    // A node refuses a graceful reset during other faults.
    if (fault.kind === "reset") await started;
  }
  await Promise.all(last.values());
}

/** Starts a fault. Returns a function that waits for its end. */
async function begin(cluster: ContainerCluster, fault: Fault): Promise<() => Promise<void>> {
  const { name } = cluster.nodes[fault.node]!;
  await systemClock.sleep(fault.delay * 1_000);
  say(`  ${name}: ${describe(fault)}`);
  if (fault.kind === "reboot") {
    return await restart(cluster, name, async () => {
      if (fault.force) return await cluster.talosctl(name, "reboot", "--wait=false", "--force");
      // A node may refuse if it cannot move its pods.
      await cluster.talosctl(name, "reboot", "--wait=false").catch((error) => {
        say(`  ${name}: ${messageOf(error).trim()}`);
        return cluster.talosctl(name, "reboot", "--wait=false", "--force");
      });
    });
  }
  if (fault.kind === "reset") {
    const labels = fault.keepsState ? ["--system-labels-to-wipe", "EPHEMERAL"] : [];
    const args = ["reset", "--wait=false", "--reboot", `--graceful=${fault.graceful}`, ...labels];
    const restarted = await restart(cluster, name, () => cluster.talosctl(name, ...args));
    return async () => {
      await restarted();
      // A node that cannot leave its cluster reboots, and erases nothing.
      const config = join(cluster.path(name, "state"), "config.yaml");
      if (await Deno.stat(config).then(() => true, () => false)) return;
      assert.ok(!fault.keepsState, `${name} has lost its configuration`);
      await cluster.configure(name);
    };
  }
  await (fault.kind === "kill" ? cluster.kill(name) : cluster.setLink(name, false));
  return async () => {
    await systemClock.sleep(fault.seconds * 1_000);
    await (fault.kind === "kill" ? cluster.start(name) : cluster.setLink(name, true));
  };
}

/** Repeats a request until a node accepts it. Returns a function that waits for the next boot. */
async function restart(
  cluster: ContainerCluster,
  name: string,
  request: () => Promise<unknown>,
): Promise<() => Promise<void>> {
  // After an earlier fault, the node may not have counted its start yet.
  await eventually(() => cluster.talosctl(name, "version"));
  const boots = await cluster.boots(name);
  const hasRestarted = async () => await cluster.boots(name) > boots;
  await eventually(async () => await hasRestarted() || await request());
  return () => eventually(async () => assert.ok(await hasRestarted(), `${name} does not reboot`));
}
