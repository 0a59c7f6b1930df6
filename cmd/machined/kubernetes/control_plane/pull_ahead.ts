/**
 * Pulls the images of the control plane in advance. The kubelet only pulls an image when it starts
 * a pod, and the pods of the control plane start one after the other. This pulls all images while
 * the node waits for the bootstrap or the pod network, but none while the API server starts.
 */
import { Code, ConnectError } from "@connectrpc/connect";
import { pollUntil } from "$lib/clock/mod.ts";
import { IMAGES, machineType } from "$lib/config/mod.ts";
import { find, type StateReader, until } from "$lib/cosi/mod.ts";
import { parseReference } from "$lib/containerd/mod.ts";
import {
  ACTIVE_CONFIG,
  type ApiServerConfig,
  type ControllerManagerConfig,
  KubernetesControlPlaneConfig,
  type SchedulerConfig,
  Service,
  StaticPodStatus,
  type SystemManifestsConfig,
} from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import type { Containers } from "../../containers/containers.ts";
import { isPodOf, isReady } from "../kubelet/pods.ts";

const POLL_MS = 2_000;
/** Time limit for one image. */
const PULL_MS = 30 * 60_000;

/** The images for the pods of the control plane. */
export interface PodImages {
  /** Returns whether the node has an image. */
  readonly has: (image: string) => Promise<boolean>;
  readonly pull: (image: string, signal: AbortSignal) => Promise<unknown>;
  /** Directory with the name of the last image of each component. */
  readonly records: string;
}

/** Returns the images of a real node. */
export function hostPodImages(
  { pods, podImages }: Pick<Containers, "pods" | "podImages">,
): PodImages {
  return {
    async has(image) {
      try {
        await pods.images.get({ name: parseReference(image).name }, { timeoutMs: 10_000 });
        return true;
      } catch (error) {
        // An invalid name is a SyntaxError. The error of its pull is logged.
        if (error instanceof SyntaxError) return false;
        if (ConnectError.from(error).code === Code.NotFound) return false;
        throw error;
      }
    },
    async pull(image, signal) {
      return await podImages.pullImage({ image: { image } }, { signal, timeoutMs: PULL_MS });
    },
    records: "/var/lib/kubelet",
  };
}

/**
 * Pulls the missing images once. The kubelet pulls those that failed. Starts when the kubelet is
 * healthy, because the image of the kubelet is needed first.
 */
export async function pullAhead(
  { state, images, log }: {
    readonly state: StateReader;
    readonly images: Pick<PodImages, "has" | "pull">;
    readonly log: (line: string) => void;
  },
  signal: AbortSignal,
): Promise<void> {
  await until(state, Service, "kubelet", signal, (service) => service?.healthy ?? false);
  const pull = async (image: string) => {
    try {
      if (!await images.has(image)) await images.pull(image, signal);
    } catch (error) {
      log(`Cannot pre-pull ${image}: ${messageOf(error)}`);
    }
  };
  const config = (await find(state, MachineConfigResource, ACTIVE_CONFIG))?.config;
  if (config && machineType(config) === "join") {
    // CoreDNS can move to this worker when the mirror is off, as `talosctl serve` mostly is.
    const image = config.cluster.coreDNS?.image ?? IMAGES.coreDns;
    const hasMirror = config.machine.registries?.mirrors?.[parseReference(image).registry];
    return hasMirror && !config.cluster.coreDNS?.disabled ? await pull(image) : undefined;
  }
  await until(state, KubernetesControlPlaneConfig, "system-manifests", signal);
  const [apiServer, ...others] = await imagesOf(state);
  if (apiServer !== undefined) await pull(apiServer);
  await waitForApiServer(state, signal);
  for (const image of others) await pull(image);
}

/**
 * Waits until the API server is ready. On a slow machine that unpacks images at the same time, the
 * first checks of the API server can take longer than a minute, and it then exits.
 */
async function waitForApiServer(state: StateReader, signal: AbortSignal): Promise<void> {
  signal.throwIfAborted();
  await pollUntil(async () => {
    const pods = await state.list(StaticPodStatus);
    return pods.some(({ metadata, spec }) =>
      isPodOf("kube-apiserver", metadata.id) && isReady(spec)
    );
  }, { pauseMs: POLL_MS, signal });
}

/** Returns the images in the order in which their pods start. */
async function imagesOf(state: StateReader): Promise<string[]> {
  const config = (id: string) => find<unknown>(state, KubernetesControlPlaneConfig, id);
  const pods = await Promise.all(
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler"].map(config),
  ) as (ApiServerConfig | ControllerManagerConfig | SchedulerConfig | undefined)[];
  const system = await config("system-manifests") as SystemManifestsConfig | undefined;
  return [
    ...pods.flatMap((pod) => pod?.image ?? []),
    ...(system?.flannelEnabled ? [system.flannelImage] : []),
    ...(system?.proxyEnabled ? [system.proxyImage] : []),
    ...(system ? [system.coreDNSImage] : []),
  ];
}
