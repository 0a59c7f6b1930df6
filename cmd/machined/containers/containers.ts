/** The node's two containerd instances and the registries that they use. */
import { dirname } from "node:path/posix";
import { makeFifo } from "$ffi/pipe.ts";
import type { FdPoller } from "$ffi/poller.ts";
import {
  Containerd,
  containerRunner,
  type ContainerRunnerOptions,
  type Cri,
  criClient,
  type CriImages,
  criImages,
  type ImageSource,
  type OutputPipes,
  type Registries,
  registryHosts,
} from "$lib/containerd/mod.ts";
import {
  CONTAINERD_CONFIG,
  CONTAINERD_NAMESPACES,
  CONTAINERD_SOCKETS,
  REGISTRY_HOSTS_DIRECTORY,
} from "$lib/paths/mod.ts";
import {
  type LogStore,
  type ProcessLauncher,
  processRunner,
  type Service,
  type ServiceHealthCheck,
} from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ConfigStore, RunningConfig } from "../config/store.ts";
import { ignoreAbsent } from "../init/files.ts";
import { METAL } from "../init/platform.ts";
import { HEALTH_TIMES } from "../process/daemons.ts";
import type { ProgramSpec } from "../process/program.ts";

/** Dependencies of services that run in containers. */
export interface ContainerHost {
  /** The containerd of Kubernetes, in the namespace of system services. */
  readonly containerd: Containerd;
  readonly images: ImageSource;
  readonly pipes: OutputPipes;
  /** Default: that of a machine. */
  readonly lowestOomScore?: number;
}

/** A container of a system service. */
export type NodeContainer = Pick<ContainerRunnerOptions, "id" | "image" | "spec">;

/** Returns a `run` function for a service that runs `container` and logs its output. */
export function runContainer(
  { containerd, images, pipes, lowestOomScore = METAL.lowestOomScore }: ContainerHost,
  logs: Pick<LogStore, "writer">,
  container: NodeContainer,
): Service["run"] {
  const log = logs.writer(container.id);
  const spec: NodeContainer["spec"] = async (...args) => {
    const wanted = await container.spec(...args);
    return { ...wanted, oomScoreAdj: Math.max(wanted.oomScoreAdj ?? 0, lowestOomScore) };
  };
  return containerRunner({ ...container, spec, containerd, images, pipes, log });
}

/** Clients of both containerd instances. */
export interface Containers extends ContainerHost {
  /** The system containerd, which Kubernetes does not use. */
  readonly system: Containerd;
  /** The containerd of Kubernetes, in the namespace of pods. */
  readonly pods: Containerd;
  readonly cri: Cri;
  readonly podImages: CriImages;
}

const PIPES_DIRECTORY = "/system/run/containers";

/** Creates clients of both containerd instances. They connect on first use. */
export function nodeContainers(poller: FdPoller, { lowestOomScore } = METAL): Containers {
  return {
    lowestOomScore,
    system: new Containerd(CONTAINERD_SOCKETS.system, CONTAINERD_NAMESPACES.system),
    pods: new Containerd(CONTAINERD_SOCKETS.cri, CONTAINERD_NAMESPACES.pods),
    cri: criClient(CONTAINERD_SOCKETS.cri),
    podImages: criImages(CONTAINERD_SOCKETS.cri),
    containerd: new Containerd(CONTAINERD_SOCKETS.cri, CONTAINERD_NAMESPACES.system),
    images: {
      hostsDirectory: REGISTRY_HOSTS_DIRECTORY,
      architecture: Deno.build.arch === "aarch64" ? "arm64" : "amd64",
    },
    pipes: outputPipes(PIPES_DIRECTORY, poller),
  };
}

/** Creates pipes for the output of containers in `directory`. */
export function outputPipes(directory: string, poller: FdPoller): OutputPipes {
  return {
    async open(name) {
      const path = `${directory}/${name}`;
      await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
      await Deno.remove(path).catch(ignoreAbsent);
      return makeFifo(path, poller);
    },
  };
}

/** Replaces the registry settings in `directory`. Logs settings that containerd does not support. */
export async function writeRegistryHosts(
  directory: string,
  registries: Registries,
  log: (line: string) => void,
): Promise<void> {
  const { files, faults } = registryHosts(registries, directory);
  for (const fault of faults) log(fault);
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  const written = new Set(files.map(({ path }) => path));
  for (const { path, text } of files) {
    await Deno.mkdir(dirname(path), { recursive: true, mode: 0o700 });
    // containerd reads the file at each pull, so replace it atomically.
    await Deno.writeTextFile(`${path}.new`, text, { mode: 0o600 });
    await Deno.rename(`${path}.new`, path);
  }
  for await (const { name } of Deno.readDir(directory)) {
    const path = `${directory}/${name}`;
    if (!written.has(`${path}/hosts.toml`)) await Deno.remove(path, { recursive: true });
  }
}

/** Dependencies of the containerd services. */
interface ContainerdDeps {
  readonly programs: ProcessLauncher<ProgramSpec>;
  readonly logs: LogStore;
}

const PROGRAM = "/bin/containerd";
/** The OOM killer should end the workload first, and the daemons of the node last. */
const OOM_SCORE_ADJ = -950;
/** Makes the Go runtime collect garbage earlier, to leave more memory for pods. */
const ENV = { GOGC: "50" } as const;

/** The system containerd. It runs containers that start before /var is mounted. */
export function containerdService({ programs, logs }: ContainerdDeps): Service {
  const address = CONTAINERD_SOCKETS.system;
  const args = ["--address", address, "--state", "/system/run/containerd"];
  return {
    id: "containerd",
    run: processRunner({
      launcher: programs,
      spec: {
        path: PROGRAM,
        args: [...args, "--root", "/system/var/lib/containerd"],
        env: ENV,
        cgroup: "/system/containerd",
        oomScoreAdj: OOM_SCORE_ADJ,
      },
      name: PROGRAM,
      log: logs.writer("containerd"),
    }),
    health: { ...HEALTH_TIMES, check: containerdHealth(address) },
  };
}

/**
 * The containerd of Kubernetes. It runs pods, the kubelet and etcd. Changes of the registry settings apply
 * without a restart.
 */
export function criService(
  { programs, logs, config }: ContainerdDeps & { readonly config: Pick<ConfigStore, "running"> },
): Service {
  const address = CONTAINERD_SOCKETS.cri;
  const log = logs.writer("cri");
  const writeHosts = async (running: RunningConfig | undefined) => {
    const registries = running?.config.machine.registries ?? {};
    await writeRegistryHosts(REGISTRY_HOSTS_DIRECTORY, registries, log);
  };
  const daemon = processRunner({
    launcher: programs,
    spec: {
      path: PROGRAM,
      args: ["--address", address, "--config", CONTAINERD_CONFIG],
      env: ENV,
      cgroup: "/podruntime/runtime",
      oomScoreAdj: OOM_SCORE_ADJ,
    },
    name: PROGRAM,
    log,
  });
  return {
    id: "cri",
    dependsOn: ["networkd"],
    prepare: () => writeHosts(config.running.value),
    async run(signal, report) {
      const over = new AbortController();
      const updating = (async () => {
        const changes = config.running.watch(AbortSignal.any([signal, over.signal]));
        for await (const running of changes) await writeHosts(running);
      })().catch((error: unknown) => log(`Cannot write registry settings: ${messageOf(error)}`));
      try {
        await daemon(signal, report);
      } finally {
        over.abort();
        await updating;
      }
    },
    health: { ...HEALTH_TIMES, check: containerdHealth(address) },
  };
}

/** Returns a check that succeeds if containerd responds. */
function containerdHealth(socket: string): ServiceHealthCheck["check"] {
  const containerd = new Containerd(socket, "system");
  return async (signal) => void await containerd.version.version({}, { signal });
}
