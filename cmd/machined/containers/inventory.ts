/** Lists the containers and service processes of a node, with their usage and logs. */
import { Code, ConnectError } from "@connectrpc/connect";
import { constants } from "node:fs";
import { type FileHandle, lstat, open, readlink } from "node:fs/promises";
import { dirname } from "node:path/posix";
import { kill } from "$ffi/process.ts";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import type { Containerd, Cri } from "$lib/containerd/mod.ts";
import { CONTAINERD_NAMESPACES } from "$lib/role/paths.ts";
import { Status } from "$proto/containerd/task/task_pb.ts";
import { type Container, ContainerState, PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import type { Containers } from "./containers.ts";

/** A container, or a daemon of the node, which is listed like a container. */
export interface ContainerEntry {
  readonly namespace: string;
  /** The displayed id: a service id, `namespace/pod`, or `namespace/pod:container`. */
  readonly id: string;
  /** The id of its pod, or its own id if it belongs to no pod. */
  readonly podId: string;
  readonly name: string;
  readonly image: string;
  /** 0 if it is not running. */
  readonly pid: number;
  readonly status: string;
  /** The UID of its pod in Kubernetes. */
  readonly uid?: string;
  /** Sends SIGTERM to its process. */
  terminate(): Promise<void>;
  /** Returns the path of its log file. Only containers of pods have one. */
  logPath?(): Promise<string>;
}

const SIGTERM = 15;
const SIGCONT = 18;

/** Lists the containers in the namespace of a containerd client. */
export async function containersOf(containerd: Containerd): Promise<ContainerEntry[]> {
  const [{ containers }, { tasks }] = await Promise.all([
    containerd.containers.list({}),
    containerd.tasks.list({}),
  ]);
  const byId = new Map(tasks.map((task) => [task.id || task.containerId, task]));
  return containers.map(({ id, image }) => {
    const task = byId.get(id);
    return {
      namespace: containerd.namespace,
      id,
      podId: id,
      name: id,
      image,
      pid: task?.pid ?? 0,
      status: task ? Status[task.status] : "",
      terminate: () => terminate(containerd, id),
    };
  });
}

/** Lists the ready pods, each followed by its containers. A restarted container is listed once. */
async function podContainers(cri: Cri, pods: Containerd): Promise<ContainerEntry[]> {
  const [{ items }, { containers }, { tasks }, records] = await Promise.all([
    cri.listPodSandbox({}),
    cri.listContainers({}),
    pods.tasks.list({}),
    pods.containers.list({}),
  ]);
  const pids = new Map(tasks.map((task) => [task.id || task.containerId, task.pid]));
  const images = new Map(records.containers.map(({ id, image }) => [id, image]));
  const entry = (id: string) => ({
    namespace: CONTAINERD_NAMESPACES.pods,
    pid: pids.get(id) ?? 0,
    terminate: () => terminate(pods, id),
  });
  return items.filter(({ state }) => state === PodSandboxState.SANDBOX_READY).flatMap((pod) => {
    const podId = `${pod.metadata?.namespace}/${pod.metadata?.name}`;
    const sandbox: ContainerEntry = {
      ...entry(pod.id),
      id: podId,
      uid: pod.metadata?.uid ?? "",
      podId,
      name: pod.metadata?.name ?? "",
      image: images.get(pod.id) ?? "",
      status: PodSandboxState[pod.state],
    };
    const inside = newest(containers.filter(({ podSandboxId }) => podSandboxId === pod.id));
    return [
      sandbox,
      ...inside.map((container): ContainerEntry => ({
        ...entry(container.id),
        id: `${podId}:${container.metadata?.name}`,
        podId,
        uid: pod.metadata?.uid ?? "",
        name: container.metadata?.name ?? "",
        image: images.get(container.id) ?? container.image?.image ?? "",
        status: ContainerState[container.state],
        logPath: () => logPath(cri, container.id),
      })),
    ];
  });
}

/** Returns the newest container of each name. The others are from before a restart. */
function newest(containers: readonly Container[]): Container[] {
  const byName = new Map<string, Container>();
  for (const container of containers) {
    const name = container.metadata?.name ?? "";
    const other = byName.get(name);
    if (!other || other.createdAt < container.createdAt) byName.set(name, container);
  }
  return [...byName.values()];
}

async function terminate({ tasks }: Containerd, id: string): Promise<void> {
  try {
    await tasks.kill({ containerId: id, signal: SIGTERM });
  } catch (error) {
    if (ConnectError.from(error).code !== Code.NotFound) throw error;
    throw new ConnectError(`container "${id}" is not running`, Code.FailedPrecondition);
  }
  // A stopped process handles no signal until it continues. Any other may have ended by now.
  await tasks.kill({ containerId: id, signal: SIGCONT }).catch(() => {});
}

async function logPath(cri: Cri, containerId: string): Promise<string> {
  const path = (await cri.containerStatus({ containerId })).status?.logPath;
  if (!path) throw new ConnectError(`container "${containerId}" has no log`, Code.NotFound);
  return path;
}

/**
 * Returns the function that lists the containers of each namespace: services in `system`, pods in
 * `k8s.io`.
 */
export function nodeInventory(
  { containers, version }: { readonly containers: Containers; readonly version: string },
): ContainersDeps["inventory"] {
  return {
    async [CONTAINERD_NAMESPACES.system]() {
      const parts = await Promise.all([
        daemonProcesses(`talos:${version}`),
        containersIfRunning(containers.system),
        containersIfRunning(containers.containerd),
      ]);
      return parts.flat();
    },
    [CONTAINERD_NAMESPACES.pods]: () => podContainers(containers.cri, containers.pods),
  };
}

/** Lists containers, or none if this containerd is not running. */
async function containersIfRunning(containerd: Containerd): Promise<ContainerEntry[]> {
  try {
    return await containersOf(containerd);
  } catch (error) {
    if (ConnectError.from(error).code === Code.Unavailable) return [];
    throw error;
  }
}

/** The daemons of the node, with the names of their control groups. apid also runs routerd. */
const DAEMON_GROUPS = {
  apid: "apid",
  routerd: "apid",
  networkd: "networkd",
  timed: "timed",
  trustd: "trustd",
  metricsd: "metricsd",
} as const;

/** Lists the running daemons of the node, with `image` as the name of their image. */
async function daemonProcesses(image: string): Promise<ContainerEntry[]> {
  const entries: ContainerEntry[] = [];
  for (const [id, group] of Object.entries(DAEMON_GROUPS)) {
    const path = `/sys/fs/cgroup/system/${group}/cgroup.procs`;
    const pids = await Deno.readTextFile(path).catch(() => "");
    const pid = Number(pids.split("\n")[0]);
    if (pid === 0) continue;
    entries.push({
      namespace: CONTAINERD_NAMESPACES.system,
      id,
      podId: id,
      name: id,
      image,
      pid,
      status: "RUNNING",
      terminate: async () => kill(pid, SIGTERM),
    });
  }
  return entries;
}

/** Memory in bytes, and CPU time in nanoseconds since the start. */
export interface Usage {
  readonly memoryBytes: bigint;
  readonly cpuNs: bigint;
}

/** Directories of the kernel files, which tests replace. */
export interface UsagePaths {
  readonly proc: string;
  readonly cgroups: string;
}

const PATHS: UsagePaths = { proc: "/proc", cgroups: "/sys/fs/cgroup" };

/** Returns the usage of the control group of `pid`. Undefined if the process has exited. */
export async function usageOf(pid: number, paths: UsagePaths = PATHS): Promise<Usage | undefined> {
  try {
    const group = /^0::(.*)$/m.exec(await Deno.readTextFile(`${paths.proc}/${pid}/cgroup`))?.[1];
    if (group === undefined) return undefined;
    const read = (file: string) => Deno.readTextFile(`${paths.cgroups}${group}/${file}`);
    const cpu = await read("cpu.stat");
    // The file is missing in a container whose host gives it no memory controller.
    const memoryBytes = await read("memory.current").then(
      (text) => BigInt(text.trim()),
      async () => await residentBytes(await read("cgroup.procs"), paths),
    );
    const micros = /^usage_usec (\d+)$/m.exec(cpu)?.[1] ?? "0";
    return { memoryBytes, cpuNs: BigInt(micros) * 1000n };
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}

/** Returns the sum of the resident memory of the processes in the text of cgroup.procs. */
async function residentBytes(pids: string, { proc }: UsagePaths): Promise<bigint> {
  let kib = 0n;
  for (const pid of pids.match(/\d+/g) ?? []) {
    const status = await Deno.readTextFile(`${proc}/${pid}/status`).catch(() => "");
    kib += BigInt(/^VmRSS:\s+(\d+)/m.exec(status)?.[1] ?? 0);
  }
  return kib * 1024n;
}

const CHUNK_BYTES = 32 * 1024;
/** How often to check a followed file for new data. */
const POLL_MS = 250;
const LINE_FEED = 10;

/** The requested part of a log. */
export interface LogRange {
  /** Number of lines from the end. Negative: all lines. */
  readonly lines: number;
  readonly follow: boolean;
}

/**
 * Yields the bytes of the log at `path`. With `follow` it continues with new data until `signal` is
 * aborted, also after the file was rotated.
 */
export async function* readLogFile(
  path: string,
  { lines, follow }: LogRange,
  signal: AbortSignal,
  clock: Clock = systemClock,
): AsyncGenerator<Uint8Array<ArrayBuffer>, void> {
  let file = await openLog(path);
  try {
    const { size } = await file.stat();
    let at = lines < 0 ? 0 : await startOfLastLines(file, size, lines);
    while (!signal.aborted) {
      at = yield* readFrom(file, at);
      if (!follow) return;
      const next = await openRotated(path, file);
      if (!next) {
        await clock.sleep(POLL_MS, signal);
        continue;
      }
      // Data written between the last read and the rotation.
      yield* readFrom(file, at);
      await file.close();
      file = next;
      at = 0;
    }
  } finally {
    await file.close();
  }
}

/** The flags include O_NONBLOCK, because opening a FIFO would otherwise hang. */
const OPEN_FLAGS = constants.O_RDONLY | constants.O_NONBLOCK | constants.O_NOFOLLOW;

/**
 * Opens a log. Refuses symbolic links, also in the directories above: pods with access to /var/log
 * can replace a log by a link to a secret of this node.
 */
async function openLog(path: string): Promise<FileHandle> {
  const file = await open(path, OPEN_FLAGS);
  try {
    // A rotation can rename the file meanwhile.
    const directory = dirname(await readlink(`/proc/self/fd/${file.fd}`));
    if ((await file.stat()).isFile() && directory === dirname(path)) return file;
  } catch (error) {
    await file.close();
    throw error;
  }
  await file.close();
  throw new Error(
    `Cannot read log "${path}": it is not a regular file, or its path contains a symbolic link`,
  );
}

/** Opens the new file at `path` if `file` was rotated. */
async function openRotated(path: string, file: FileHandle): Promise<FileHandle | undefined> {
  const { ino } = await file.stat();
  const now = await lstat(path).catch(() => undefined);
  if (!now?.isFile() || now.ino === ino) return undefined;
  return await openLog(path);
}

/** Yields the data from the offset `at`, and returns the offset of its end. */
async function* readFrom(
  file: FileHandle,
  at: number,
): AsyncGenerator<Uint8Array<ArrayBuffer>, number> {
  for (;;) {
    const buffer = new Uint8Array(CHUNK_BYTES);
    const { bytesRead } = await file.read(buffer, 0, CHUNK_BYTES, at);
    if (bytesRead === 0) return at;
    at += bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}

/** Returns the offset of the last `lines` lines within the first `size` bytes. */
async function startOfLastLines(file: FileHandle, size: number, lines: number): Promise<number> {
  if (lines === 0) return size;
  let left = lines;
  const buffer = new Uint8Array(CHUNK_BYTES);
  for (let end = size; end > 0;) {
    const start = Math.max(0, end - CHUNK_BYTES);
    const { bytesRead } = await file.read(buffer, 0, end - start, start);
    for (let at = bytesRead - 1; at >= 0; at--) {
      // The line feed at the end of the file does not start a new line.
      if (buffer[at] === LINE_FEED && start + at < size - 1 && --left === 0) return start + at + 1;
    }
    end = start;
  }
  return 0;
}

export interface ContainersDeps {
  readonly inventory: Readonly<Record<string, () => Promise<readonly ContainerEntry[]>>>;
  /** Returns the usage of the control group of a process. Undefined if the process has exited. */
  readonly usage: (pid: number) => Promise<Usage | undefined>;
}
