/** Runs rounds of faults on a cluster of containers while clients write to Kubernetes. */
import { join } from "node:path";
import { accessOf } from "$lib/kube/kubeconfig.ts";
import { messageOf } from "$lib/text/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster } from "../cluster/containers.ts";
import { inject } from "./inject.ts";
import { planRound } from "./plan.ts";
import { load, untilRecovered } from "./recovery.ts";
import { Writers } from "./writers.ts";

export interface FaultOptions {
  /** No round begins after this time. */
  readonly minutes: number;
  /** Decides the faults, but not the state of the cluster at the moment of each. */
  readonly seed: number;
}

const SERVICES = ["machined", "controller-runtime", "networkd", "apid", "etcd", "kubelet"];

/** Creates three control planes. One has the type `init`, which can start a cluster by itself. */
export function createCluster(workers = 0): Promise<ContainerCluster> {
  const flags = ["--with-init-node"];
  return ContainerCluster.create({ name: "faults", masters: 3, workers, vip: true, flags });
}

/** Starts to write to each control plane. */
export async function startWriters(cluster: ContainerCluster): Promise<Writers> {
  const access = accessOf(await Deno.readTextFile(cluster.kubectl.kubeconfig));
  return new Writers(access, cluster.masters.map((ip) => cluster.node(ip)));
}

/** @throws {Error} if a write is lost, or the cluster splits or does not recover */
export async function runFaults(
  cluster: ContainerCluster,
  writers: Writers,
  { minutes, seed }: FaultOptions,
): Promise<void> {
  const began = performance.now();
  const elapsed = () => (performance.now() - began) / 60_000;
  say(`faults for ${minutes} minutes with seed ${seed}`);
  try {
    await untilRecovered(cluster, writers);
    for (; elapsed() < minutes; writers.round++) {
      say(`round ${writers.round} at ${new Date().toISOString()}, minute ${elapsed().toFixed(1)}`);
      await inject(cluster, planRound(seed, writers.round, cluster.nodes.length));
      const ended = performance.now();
      await untilRecovered(cluster, writers);
      say(`  healthy after ${Math.round((performance.now() - ended) / 1_000)} s, ${load()}`);
      await writers.checkStored(writers.round - 1);
    }
    await writers.checkStored();
    writers.checkOrder();
  } catch (cause) {
    const logs = await saveLogs(cluster);
    throw new Error(
      `Round ${writers.round} of seed ${seed} failed: ${messageOf(cause)}; the logs are in ${logs}`,
      { cause },
    );
  }
  say(
    `${writers.round} rounds in ${elapsed().toFixed(1)} minutes; all ` +
      `${writers.acknowledged.length} acknowledged writes are kept, ${writers.failed} others failed`,
  );
}

/** Copies the console, the logs of services and those of pods. Returns their directory. */
async function saveLogs(cluster: ContainerCluster): Promise<string> {
  const directory = await Deno.makeTempDir({ prefix: "faults-logs-" });
  await Promise.all(cluster.nodes.map(async ({ name }) => {
    const to = join(directory, name);
    await Deno.mkdir(to);
    const files = [cluster.path(name, "console.log"), join(cluster.path(name, "var"), "log")];
    // A node that was reset has no /var/log.
    await run("cp", ["-r", ...files, to]).catch(() => {});
    for (const service of SERVICES) {
      const text = await cluster.talosctl(name, "logs", service).catch(messageOf);
      await Deno.writeTextFile(join(to, `${service}.log`), text);
    }
  }));
  return directory;
}
