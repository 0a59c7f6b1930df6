/**
 * Finds out why a static pod of the control plane does not run. Without an API server, neither Kubernetes nor the
 * kubelet can report that.
 */
import { type Cri, type CriImages, pullFault } from "$lib/containerd/mod.ts";
import { find, type StateReader } from "$lib/cosi/mod.ts";
import {
  KubernetesControlPlaneConfig,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
  StaticPod,
} from "$lib/resources/mod.ts";
import { HttpError } from "$lib/secure_http/mod.ts";
import { type Clock, lastOutput, systemClock } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Container, ContainerState } from "$proto/runtime/runtime_pb.ts";
import { readLogFile } from "../containers/inventory.ts";
import { imageOf } from "./control_plane.ts";
import { checkBootstrapCredentials, ignoreBriefErrors } from "./kubelet.ts";
import { flagRemedy } from "./kubelet_plan.ts";

/** Dependencies of `PodFaults`. */
export interface PodFaultsDeps {
  readonly state: StateReader;
  readonly cri: Pick<Cri, "listContainers" | "containerStatus">;
  readonly images: Pick<CriImages, "imageStatus" | "pullImage">;
  /** Throws if no API server responds at the endpoint of the cluster. Default: `checkBootstrapCredentials` */
  readonly checkEndpoint?: typeof checkBootstrapCredentials;
  readonly clock?: Pick<Clock, "now" | "monotonic">;
}

/** How long a restarted container must run before the previous one's exit is no longer reported. */
const STABLE_MS = 60_000;
/** How long a pod may have no container: the kubelet may be pulling its image. */
const CREATION_MS = 60_000;
/** Time between two attempts to pull a missing image, and the limit for one. */
const PULL_PERIOD_MS = 5 * 60_000;

/** How long the endpoint may be unreachable, for example while a load balancer restarts. */
const ENDPOINT_MS = 3 * 60_000;
/** This pod is only created once the API server of this node is ready. */
const POD_AFTER_API_SERVER = "kube-scheduler";

/** The field of each component in `cluster` of the configuration. */
const FIELDS: Readonly<Record<string, string>> = {
  "kube-apiserver": "apiServer",
  "kube-controller-manager": "controllerManager",
  "kube-scheduler": "scheduler",
};

/** Checks the static pods of this node, and the endpoint through which its kubelet reaches the API server. */
export class PodFaults {
  readonly #withGracePeriod: ReturnType<typeof ignoreBriefErrors>;
  /** When each pod was first seen without a container, in monotonic time. */
  readonly #missing = new Map<string, number>();
  /** The last attempts to pull an image. */
  readonly #pulls = new Map<string, { readonly atMs: number; readonly fault: string }>();

  constructor(readonly deps: PodFaultsDeps) {
    const { clock = systemClock } = deps;
    this.#withGracePeriod = ignoreBriefErrors(ENDPOINT_MS, () => clock.monotonic());
  }

  /**
   * Returns the first pod that does not run, with the reason, or why the endpoint does not work. Undefined if there is
   * no problem, and on a worker.
   */
  async find(): Promise<string | undefined> {
    const { state, cri } = this.deps;
    const pods = await state.list(StaticPod);
    if (pods.length === 0) return undefined;
    const { containers } = await cri.listContainers({});
    for (const { metadata: { id }, spec } of pods) {
      const own = containers.filter((container) => isOf(id, container))
        .toSorted((a, b) => Number(b.createdAt - a.createdAt));
      const fault = own.length > 0
        ? await this.#exitFault(id, own)
        : await this.#creationFault(id, imageOf(spec));
      if (own.length > 0) this.#missing.delete(id);
      if (fault !== undefined) return fault;
    }
    const isReady = pods.some(({ metadata: { id } }) => id === POD_AFTER_API_SERVER);
    return isReady ? await this.#endpointFault() : undefined;
  }

  async #endpointFault(): Promise<string | undefined> {
    const { state, checkEndpoint = checkBootstrapCredentials } = this.deps;
    const root = await find(state, RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
    if (!root) return undefined;
    const { endpoint, acceptedCAs: ca, bootstrapTokenID, bootstrapTokenSecret } = root;
    try {
      await this.#withGracePeriod(async () => {
        const token = `${bootstrapTokenID}.${bootstrapTokenSecret}`;
        await checkEndpoint({ endpoint, ca, token }).catch((error: Error) => {
          // The token may have been deleted. This node does not need it.
          if (!(error.cause instanceof HttpError)) throw error;
        });
      });
      return undefined;
    } catch (error) {
      return messageOf(error);
    }
  }

  /**
   * Returns why a container keeps exiting. Ignores a container that was never restarted, because the kubelet may be
   * replacing its pod.
   */
  async #exitFault(
    id: string,
    [newest, ...older]: readonly Container[],
  ): Promise<string | undefined> {
    const { clock = systemClock, cri } = this.deps;
    if (!newest?.metadata?.attempt) return undefined;
    const ageMs = clock.now() - Number(newest.createdAt / 1_000_000n);
    const isRunning = newest.state === ContainerState.CONTAINER_RUNNING;
    if (isRunning && ageMs >= STABLE_MS) return undefined;
    // A container from before this boot ended because of the shutdown.
    if (ageMs > clock.monotonic()) return undefined;
    const ended = [newest, ...older].find(({ state, podSandboxId }) =>
      state === ContainerState.CONTAINER_EXITED && podSandboxId === newest.podSandboxId
    );
    if (!ended) return undefined;
    const { status } = await cri.containerStatus({ containerId: ended.id });
    if (!status || status.exitCode === 0) return undefined;
    if (status.reason === "OOMKilled") return `${id} keeps getting OOM-killed`;
    const reason = status.message || await lastError(status.logPath);
    const pod = ended.labels["io.kubernetes.pod.name"];
    const remedy = await this.#flagRemedy(id, reason);
    return `${id} keeps exiting with code ${status.exitCode}${lastOutput(reason)}${remedy}; see ` +
      `"talosctl logs -k kube-system/${pod}:${id}"`;
  }

  async #flagRemedy(id: string, reason: string): Promise<string> {
    const config = await find(this.deps.state, KubernetesControlPlaneConfig, id);
    if (!config || !("extraArgs" in config)) return "";
    return flagRemedy(reason, `cluster.${FIELDS[id]}.extraArgs`, config.extraArgs);
  }

  /** Returns why a pod has no container yet. Most often, its image cannot be pulled. */
  async #creationFault(id: string, image: string): Promise<string | undefined> {
    const { clock = systemClock, images } = this.deps;
    const nowMs = clock.monotonic();
    const sinceMs = this.#missing.get(id) ?? nowMs;
    this.#missing.set(id, sinceMs);
    if (nowMs - sinceMs < CREATION_MS) return undefined;
    const last = this.#pulls.get(image);
    if (last && nowMs - last.atMs < PULL_PERIOD_MS) return last.fault;
    let fault = `${id} has no container yet; see "talosctl logs kubelet"`;
    try {
      const present = await images.imageStatus({ image: { image } });
      if (!present.image) {
        await images.pullImage({ image: { image } }, { timeoutMs: PULL_PERIOD_MS });
      }
    } catch (error) {
      fault = `${id} does not start: Cannot pull image "${image}": ${pullFault(error)}`;
    }
    this.#pulls.set(image, { atMs: clock.monotonic(), fault });
    return fault;
  }
}

/** Returns whether a container belongs to the static pod of a component. */
function isOf(component: string, { metadata, labels }: Container): boolean {
  return metadata?.name === component && labels["io.kubernetes.pod.namespace"] === "kube-system" &&
    (labels["io.kubernetes.pod.name"]?.startsWith(`${component}-`) ?? false);
}

/** Number of lines at the end of a log in which to look for the error. */
const LINES = 20;
/** The time, stream and tag that containerd writes before each line. */
const CRI_PREFIX = /^\S+ std(?:out|err) [FP] /;
/** The header of log lines of Kubernetes. Its time and process ID differ with each start. */
const KLOG_HEADER = /^[IWEF]\d{4} [\d:.]+\s+\d+ [^\]]+\] /;
/** The API server writes these to the same log. They describe requests, not its own errors. */
const AUDIT_EVENT = / AUDIT: id=|"apiVersion":"audit\.k8s\.io/;
const ERROR = /error|failed|invalid|unknown|unable|cannot|panic|fatal|denied/i;

/** Returns the last line of a log that looks like an error, or the last line. Empty if there is no log. */
async function lastError(path: string): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  try {
    const range = { lines: LINES, follow: false };
    for await (const bytes of readLogFile(path, range, new AbortController().signal)) {
      text += decoder.decode(bytes, { stream: true });
    }
  } catch {
    // The kubelet has removed it.
  }
  const lines = text.trimEnd().split("\n").filter((line) => !AUDIT_EVENT.test(line))
    .map((line) => line.replace(CRI_PREFIX, "").replace(KLOG_HEADER, ""));
  return lines.findLast((line) => ERROR.test(line)) ?? lines.at(-1) ?? "";
}
