/** The node's two containerd instances and the registries that they use. */
import { isDeepStrictEqual } from "node:util";
import { HOST_ARCH } from "$lib/arch/mod.ts";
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
} from "$lib/containerd/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { advice, ProblemError } from "$lib/problems/mod.ts";
import { ignoreAbsent } from "$lib/files/mod.ts";
import {
  CONTAINERD_CONFIG,
  CONTAINERD_NAMESPACES,
  CONTAINERD_SOCKETS,
  CRI_DIRECTORIES,
  REGISTRY_HOSTS_DIRECTORY,
} from "$lib/role/paths.ts";
import {
  type LogStore,
  type ProcessLauncher,
  processRunner,
  type Service,
  type ServiceHealthCheck,
} from "$lib/service/mod.ts";
import { programEnvironment } from "../settings/environment.ts";
import type { ConfigStore } from "../config/store.ts";
import { CERTIFICATES, filesUnder } from "../settings/user_files.ts";
import { METAL } from "../process/platform.ts";
import { HEALTH_TIMES } from "../process/daemons.ts";
import type { ProgramSpec } from "../process/program.ts";
import { PodRegistries } from "./pod_registries.ts";

export interface ContainerHost {
  /** The containerd of Kubernetes, in the namespace of system services. */
  readonly containerd: Containerd;
  readonly images: ImageSource;
  readonly pipes: OutputPipes;
  /** Default: that of a machine. */
  readonly lowestOomScore?: number;
}

/** A container of a system service. */
export type NodeContainer = Pick<ContainerRunnerOptions, "id" | "image" | "spec" | "batches">;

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
  readonly podRegistries: PodRegistries;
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
    podRegistries: new PodRegistries(),
    containerd: new Containerd(CONTAINERD_SOCKETS.cri, CONTAINERD_NAMESPACES.system),
    images: {
      hostsDirectory: REGISTRY_HOSTS_DIRECTORY,
      architecture: HOST_ARCH.name,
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

interface ContainerdDeps {
  readonly programs: ProcessLauncher<ProgramSpec>;
  readonly logs: LogStore;
  readonly config: Pick<ConfigStore, "running">;
}

/** Returns the members of a service that reads the environment and these files when it starts. */
function readAtStart(
  { config }: ContainerdDeps,
  ...directories: string[]
): Pick<Service, "prepare" | "isOutdated"> {
  const current = () => {
    const running = config.running.value?.config;
    return [programEnvironment(running), filesUnder(running, CERTIFICATES, ...directories)];
  };
  let started: unknown;
  return {
    prepare: async () => void (started = current()),
    isOutdated: () => started !== undefined && !isDeepStrictEqual(started, current()),
  };
}

const PROGRAM = "/bin/containerd";
/** The OOM killer should end the workload first, and the daemons of the node last. */
const OOM_SCORE_ADJ = -950;
/** Makes the Go runtime collect garbage earlier, to leave more memory for pods. */
const ENV = { GOGC: "50" } as const;

/** The system containerd. It runs containers that start before /var is mounted. */
export function containerdService(deps: ContainerdDeps): Service {
  const { programs, logs } = deps;
  const address = CONTAINERD_SOCKETS.system;
  const args = ["--address", address, "--state", "/system/run/containerd"];
  return {
    id: "containerd",
    ...readAtStart(deps),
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
    health: { ...HEALTH_TIMES, check: containerdHealth("containerd", address) },
  };
}

/** The containerd of Kubernetes. It runs pods, the kubelet and etcd, which outlast its restarts. */
export function criService(deps: ContainerdDeps): Service {
  const { programs, logs } = deps;
  const address = CONTAINERD_SOCKETS.cri;
  const log = logs.writer("cri");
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
    batches: logs.batches,
  });
  return {
    id: "cri",
    dependsOn: ["networkd"],
    ...readAtStart(deps, ...CRI_DIRECTORIES),
    run: daemon,
    apiRestart: true,
    health: { ...HEALTH_TIMES, check: containerdHealth("cri", address) },
  };
}

/** Returns a check that succeeds if containerd responds. */
function containerdHealth(id: string, socket: string): ServiceHealthCheck["check"] {
  const containerd = new Containerd(socket, "system");
  return async (signal) => {
    await containerd.version.version({}, { signal });
    // This connection stays open without the file, but no other client gets one.
    if (await exists(socket)) return;
    throw new ProblemError({
      code: "service.hung",
      subject: id,
      detail: `${id} cannot accept new connections because its socket ${socket} no longer exists`,
      remedy: advice("service.restart", { service: id }),
      explains: id === "cri" ? ["service.exited/kubelet", "service.down/kubelet"] : [],
    });
  };
}
