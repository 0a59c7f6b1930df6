/** Finds running containers of pods, so that advice can name them. */
import { isDeepStrictEqual } from "node:util";
import { systemClock } from "$lib/clock/mod.ts";
import type { Containerd, Cri } from "$lib/containerd/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import { parseProcessStat } from "$lib/procfs/mod.ts";
import { type Container, ContainerState } from "$proto/runtime/runtime_pb.ts";

/** Lists the running containers that have all of these labels. */
export async function runningContainers(
  cri: Pick<Cri, "listContainers">,
  signal: AbortSignal,
  labelSelector: Readonly<Record<string, string>> = {},
): Promise<Container[]> {
  const { containers } = await cri.listContainers({ filter: { labelSelector } }, { signal });
  return containers.filter(({ state }) => state === ContainerState.CONTAINER_RUNNING);
}

/** Returns `namespace/pod:container`, as `talosctl restart -k` and `logs -k` take it. */
export function containerName({ labels, metadata }: Container): string {
  const pod = `${labels["io.kubernetes.pod.namespace"]}/${labels["io.kubernetes.pod.name"]}`;
  return `${pod}:${metadata?.name}`;
}

/** Returns the ID of the first process of a container, or 0 if it has none. */
async function processId({ tasks }: Containerd, { id }: Container, signal: AbortSignal) {
  const found = await tasks.get({ containerId: id }, { signal }).catch(() => undefined);
  return found?.process?.pid ?? 0;
}

/** Returns whether a signal has stopped the first process of a container. */
export async function isStopped(
  pods: Containerd,
  container: Container,
  signal: AbortSignal,
): Promise<boolean> {
  const stat = await readIfPresent(`/proc/${await processId(pods, container, signal)}/stat`);
  return parseProcessStat(stat ?? "")?.state === "T";
}

/** The programs of Kubernetes have timers that wake them every second, even without any work. */
const FROZEN_MS = 1_500;

/** Returns whether the first process of a container is frozen. See `isProcessFrozen()`. */
export async function isFrozen(
  pods: Containerd,
  container: Container,
  signal: AbortSignal,
): Promise<boolean> {
  return await isProcessFrozen(await processId(pods, container, signal), signal);
}

/**
 * Returns whether a process is stopped, or none of its threads wakes up for a while. One that waits
 * for a CPU or a disk is only slow, and a restart would not help it.
 */
export async function isProcessFrozen(pid: number, signal: AbortSignal): Promise<boolean> {
  const before = await readThreads(pid);
  if (before.length === 0) return false;
  if (before.every(({ state }) => state === "T")) return true;
  await systemClock.sleep(FROZEN_MS, signal);
  signal.throwIfAborted();
  const after = await readThreads(pid);
  return after.every(({ state }) => state === "S") && isDeepStrictEqual(before, after);
}

/** Returns the state of each thread, and how often it has gone to sleep. */
async function readThreads(pid: number) {
  const directory = `/proc/${pid}/task`;
  const threads = await Array.fromAsync(Deno.readDir(directory)).catch(() => []);
  return await Promise.all(threads.map(async ({ name }) => {
    const status = await Deno.readTextFile(`${directory}/${name}/status`).catch(() => "");
    return {
      state: /^State:\s+(\w)/m.exec(status)?.[1],
      sleeps: /^voluntary_ctxt_switches:\s+(\d+)/m.exec(status)?.[1],
    };
  }));
}

/** The state of a listening socket in /proc/net/tcp: include/net/tcp_states.h. */
const LISTEN = "0A";

/** Returns the container that listens on a TCP port of the node. */
export async function findListener(
  { cri, pods }: { readonly cri: Cri; readonly pods: Containerd },
  port: number,
  signal: AbortSignal,
): Promise<Container | undefined> {
  const tables = await Promise.all(["/proc/net/tcp", "/proc/net/tcp6"].map(readIfPresent));
  const suffix = `:${port.toString(16).toUpperCase().padStart(4, "0")}`;
  const sockets = tables.join("").split("\n").map((row) => row.trim().split(/\s+/))
    .filter(([, local, , state]) => local?.endsWith(suffix) && state === LISTEN)
    .map((columns) => `socket:[${columns[9]}]`);
  const ownNetwork = await readLink("/proc/self/ns/net");
  for (const container of await runningContainers(cri, signal)) {
    const pid = await processId(pods, container, signal);
    if (await readLink(`/proc/${pid}/ns/net`) !== ownNetwork) continue;
    for (const one of await processesBeside(pid)) {
      if (await hasOpen(one, sockets)) return container;
    }
  }
  return undefined;
}

function readLink(path: string): Promise<string> {
  return Deno.readLink(path).catch(() => "");
}

/** Returns the IDs of all processes in the control group of this one. */
async function processesBeside(pid: number): Promise<string[]> {
  const group = /^0::(.*)$/m.exec(await readIfPresent(`/proc/${pid}/cgroup`) ?? "")?.[1];
  const ids = await readIfPresent(`/sys/fs/cgroup${group}/cgroup.procs`);
  return ids?.trim().split("\n") ?? [`${pid}`];
}

async function hasOpen(pid: string, files: readonly string[]): Promise<boolean> {
  const directory = `/proc/${pid}/fd`;
  for (const { name } of await Array.fromAsync(Deno.readDir(directory)).catch(() => [])) {
    if (files.includes(await readLink(`${directory}/${name}`))) return true;
  }
  return false;
}
