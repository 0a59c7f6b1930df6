/**
 * Finds out whether the programs of Kubernetes run with the configuration that the node has now.
 */
import { configuredImages, type MachineConfig, pinnedKubelet } from "$lib/config/mod.ts";
import type { Containerd, Cri } from "$lib/containerd/mod.ts";
import { find, type StateReader } from "$lib/cosi/mod.ts";
import {
  KubernetesControlPlaneConfig,
  SecretStatus,
  STATIC_POD_SECRETS,
  StaticPod,
  type StaticPodSpec,
} from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { ContainerState, type PodSandbox } from "$proto/runtime/runtime_pb.ts";
import { isFrozen } from "../../containers/running.ts";
import { isStatic, readySandboxes } from "../../containers/stop_pods.ts";
import { type EtcdParts, localApiUrl } from "../../etcd/access.ts";
import { dialHealth } from "../../process/daemons.ts";
import { LAST_IMAGE } from "../kubelet/service.ts";
import { imageOf } from "./controllers.ts";
import { versionsOf } from "./pods.ts";

/** A program that does not run as configured. */
export interface ProgramFault {
  readonly text: string;
  /** Identifies the last time that it has exited with an error. */
  readonly exit?: string | undefined;
  /** Whether the program still runs its previous image, because the new one is being pulled. */
  readonly isPulling?: boolean;
}

export interface ProgramDeps {
  readonly state: StateReader;
  readonly cri: Pick<Cri, "listPodSandbox" | "listContainers" | "containerStatus">;
  /** Rejects unless the API server of this machine is ready on this port. */
  readonly checkApiServer: (port: number, signal: AbortSignal) => Promise<void>;
  /** Returns the image with which the kubelet has last started. */
  readonly kubeletImage: () => Promise<string>;
}

/** Returns the dependencies of `programFault()` on a real node. */
export function hostPrograms(
  machine: {
    readonly runtime: { readonly state: StateReader };
    readonly containers: Pick<ProgramDeps, "cri">;
    readonly etcd: Pick<EtcdParts, "access">;
  },
): ProgramDeps {
  return {
    state: machine.runtime.state,
    cri: machine.containers.cri,
    async checkApiServer(localPort, signal) {
      using kube = await machine.etcd.access.kube(localApiUrl({ localPort }));
      await kube.ready({ signal });
    },
    kubeletImage: () => Deno.readTextFile(LAST_IMAGE),
  };
}

/** The static pods of the control plane. The API server is first, because the others need it. */
export const PODS = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] as const;
/** All programs that `programFault` knows. */
export const PROGRAMS = [...PODS, "kubelet"] as const;

/**
 * How long a program must run to count as started. It can open its port and then refuse its
 * settings.
 */
export const STARTED_MS = 4_000;

/** Returns why a program does not run with the settings in `config`, or undefined if it does. */
export async function programFault(
  deps: ProgramDeps,
  { name, config }: { readonly name: string; readonly config: MachineConfig },
  signal: AbortSignal,
): Promise<ProgramFault | undefined> {
  const pulling = (image: string) => ({
    text: `${name} is waiting for the image ${image}`,
    isPulling: true,
  });
  try {
    if (name === "kubelet") {
      const image = pinnedKubelet(configuredImages(config).kubelet);
      return await deps.kubeletImage() === image ? undefined : pulling(image);
    }
    const pod = await find(deps.state, StaticPod, name);
    const settings = await find(deps.state, KubernetesControlPlaneConfig, name);
    if (!pod || !settings || !("image" in settings)) return { text: `${name} has no pod yet` };
    if (imageOf(pod) !== settings.image) return pulling(settings.image);
    if (await awaitsUpdate(deps.state, name, pod)) return { text: `${name} is starting` };
    const { isRunning, exit } = await containerOf(deps.cri, name, pod, signal);
    const serves = () =>
      "localPort" in settings
        ? deps.checkApiServer(settings.localPort, signal)
        : dialProbe(pod, signal);
    if (isRunning && await serves().then(() => true, () => false)) return undefined;
    if (exit) return { text: `${name} exited with code ${exit.code}`, exit: exit.id };
    return { text: `${name} is ${isRunning ? "not ready" : "starting"}` };
  } catch (error) {
    return { text: `${name} cannot be checked: ${messageOf(error)}` };
  }
}

/** Whether a pod lacks the newest settings or secrets, as it does during a handover. */
async function awaitsUpdate(
  state: StateReader,
  name: string,
  pod: StaticPodSpec,
): Promise<boolean> {
  const settings = await state.resource(KubernetesControlPlaneConfig, name);
  const files = await find(state, SecretStatus, STATIC_POD_SECRETS);
  const { config, secrets } = versionsOf(pod);
  return config !== String(settings?.metadata.version) ||
    secrets !== (files?.changedIn[name] ?? "0");
}

/** Returns the ID of the container in which the API server runs. Each restart changes it. */
export async function apiServerContainer(
  cri: ProgramDeps["cri"],
  signal: AbortSignal,
): Promise<string | undefined> {
  return (await findRunning(cri, "kube-apiserver", signal))?.id;
}

/** Returns whether a program of the control plane runs on this machine, but does not wake up. */
export async function isProgramFrozen(
  { cri, pods }: { readonly cri: ProgramDeps["cri"]; readonly pods: Containerd },
  program: string,
  signal: AbortSignal,
): Promise<boolean> {
  const container = await findRunning(cri, program, signal);
  return container !== undefined && await isFrozen(pods, container, signal);
}

async function findRunning(cri: ProgramDeps["cri"], program: string, signal: AbortSignal) {
  const sandboxes = (await readySandboxes(cri, signal))
    .filter((sandbox) => isStaticPodOf(program, sandbox));
  return (await cri.listContainers({}, { signal })).containers.find(({ state, podSandboxId }) =>
    state === ContainerState.CONTAINER_RUNNING && sandboxes.some(({ id }) => id === podSandboxId)
  );
}

/** Returns the sandboxes of this version of a control plane pod, and those of other versions. */
export function sandboxesOf(
  name: string,
  pod: StaticPodSpec,
  sandboxes: readonly PodSandbox[],
): { readonly current: PodSandbox[]; readonly stale: PodSandbox[] } {
  const { annotations } = pod.metadata as { readonly annotations: Record<string, string> };
  const keys = Object.keys(annotations);
  // A static pod of the user can have the same label.
  const own = sandboxes.filter((one) =>
    isStaticPodOf(name, one) && keys.every((key) => key in one.annotations)
  );
  const current = own.filter((one) =>
    keys.every((key) => one.annotations[key] === annotations[key])
  );
  return { current, stale: own.filter((one) => !current.includes(one)) };
}

function isStaticPodOf(program: string, sandbox: PodSandbox): boolean {
  return isStatic(sandbox) && sandbox.labels["k8s-app"] === program;
}

/**
 * Returns the state of this version of the pod. It has none while an earlier one holds the port.
 */
async function containerOf(
  cri: ProgramDeps["cri"],
  name: string,
  pod: StaticPodSpec,
  signal: AbortSignal,
) {
  const { current, stale } = sandboxesOf(name, pod, await readySandboxes(cri, signal));
  if (stale.length > 0) return { isRunning: false, exit: undefined };
  const containers = (await cri.listContainers({}, { signal })).containers
    .filter(({ podSandboxId }) => current.some(({ id }) => id === podSandboxId))
    .toSorted((a, b) => Number(b.createdAt - a.createdAt));
  const [newest] = containers;
  const isRunning = newest?.state === ContainerState.CONTAINER_RUNNING &&
    Math.abs(Date.now() - Number(newest.createdAt / 1_000_000n)) >= STARTED_MS;
  const id = containers.find(({ state }) => state === ContainerState.CONTAINER_EXITED)?.id;
  const code = id && (await cri.containerStatus({ containerId: id }, { signal })).status?.exitCode;
  return { isRunning, exit: id && code ? { id, code } : undefined };
}

/** Rejects unless the port of the pod's probe accepts connections. Pods without one pass. */
async function dialProbe({ spec }: StaticPodSpec, signal: AbortSignal): Promise<void> {
  const { containers: [container] } = spec as {
    readonly containers: readonly { startupProbe?: { httpGet: { host: string; port: number } } }[];
  };
  const { host, port } = container?.startupProbe?.httpGet ?? {};
  if (host !== undefined && port !== undefined) await dialHealth({ host, port })(signal);
}

/** Returns the container of a program on a Node, as `talosctl restart -k` and `logs -k` take it. */
export function programContainer(program: string, node: string): string {
  return `kube-system/${program}-${node}:${program}`;
}
