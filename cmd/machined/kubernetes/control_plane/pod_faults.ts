/**
 * Finds out why a static pod of the control plane does not run. Without an API server, neither
 * Kubernetes nor the kubelet can report that.
 */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { type Cri, type CriImages, pullProblem } from "$lib/containerd/mod.ts";
import { find, type StateReader, weak } from "$lib/cosi/mod.ts";
import { type Advice, advice, explaining, type Problem } from "$lib/problems/mod.ts";
import {
  KubernetesControlPlaneConfig,
  type ProblemCheck,
  ProblemResource,
  StaticPod,
  StaticPodStatus,
} from "$lib/resources/mod.ts";
import { lastOutput } from "$lib/service/mod.ts";
import { type Container, ContainerState } from "$proto/runtime/runtime_pb.ts";
import { readLogFile } from "../../containers/inventory.ts";
import { readySandboxes } from "../../containers/stop_pods.ts";
import { flagInError } from "../kubelet/plan.ts";
import { imageOf } from "./controllers.ts";
import { sandboxesOf } from "./programs.ts";

export interface PodFaultsDeps {
  readonly state: StateReader;
  readonly cri: Pick<Cri, "listPodSandbox" | "listContainers" | "containerStatus">;
  readonly images: Pick<CriImages, "imageStatus" | "pullImage">;
  /** Rejects unless etcd has a majority now. */
  readonly checkEtcd: (signal: AbortSignal) => Promise<void>;
  /** Rejects unless the API server of this machine is ready now. */
  readonly checkApiServer: (signal: AbortSignal) => Promise<void>;
  /** Returns the advice if an error is about a port that a pod has taken. */
  readonly portRemedy?: (error: string) => Promise<Advice | undefined>;
  readonly clock?: Pick<Clock, "now" | "monotonic">;
}

/** How long a restarted container must run before the previous one's exit is no longer reported. */
const STABLE_MS = 60_000;
/** How long a pod may have no container: the kubelet may be pulling its image. */
const CREATION_MS = 60_000;
/** Time between two attempts to pull a missing image. */
const PULL_PERIOD_MS = 5 * 60_000;
/** Limit for one attempt. A pull that is only slow is no problem: the kubelet continues its own. */
const PULL_MS = 45_000;
/** How long the pods are checked often after one has changed, to find an early exit. */
const STARTING_MS = 3 * 60_000;
const STARTING_PERIOD_MS = 5_000;
/** Time for etcd or the API server to answer that it is ready. */
const READY_MS = 3_000;
/** Time for containerd to list the pods. */
const LIST_MS = 30_000;

/** The field of each component in `cluster` of the configuration. */
const FIELDS: Readonly<Record<string, string>> = {
  "kube-apiserver": "apiServer",
  "kube-controller-manager": "controllerManager",
  "kube-scheduler": "scheduler",
};

export function podCheck(deps: PodFaultsDeps): ProblemCheck {
  const { clock = systemClock } = deps;
  const faults = new PodFaults(deps);
  let changed = { versions: "", atMs: -Infinity };
  return {
    name: "k8s.StaticPodCheckController",
    inputs: [weak(StaticPod), weak(StaticPodStatus), weak(ProblemResource, "apiserver.notReady")],
    periodMs: { failing: 10_000, healthy: 60_000 },
    async find(pass) {
      const pods = await pass.list(StaticPod);
      const versions = pods.map(({ metadata }) => `${metadata.id} ${metadata.version}`).join();
      if (versions !== changed.versions) changed = { versions, atMs: clock.monotonic() };
      const isStarting = clock.monotonic() - changed.atMs < STARTING_MS;
      if (isStarting || await pass.find(ProblemResource, "apiserver.notReady")) {
        pass.requeueAfter(STARTING_PERIOD_MS);
      }
      // containerd may not respond. That is reported by its own service.
      return await faults.find().catch(() => []);
    },
  };
}

/** Finds the static pods of this node that do not run. */
export class PodFaults {
  /** When each pod was first seen without a container, in monotonic time. */
  readonly #missing = new Map<string, number>();
  /** The last attempts to pull an image. */
  readonly #pulls = new Map<string, { readonly atMs: number; readonly problem: Problem }>();
  /**
   * For each restarting pod: its sandbox, and the wall time since which its dependencies have been
   * ready.
   */
  readonly #ready = new Map<string, { readonly sandbox: string; readonly sinceMs: number }>();
  /**
   * For each pod, the last container that has exited although the program that it needs was ready.
   */
  readonly #ownFailures = new Map<string, string>();

  constructor(readonly deps: PodFaultsDeps) {}

  /** Returns why each of the pods does not run. None on a worker. */
  async find(): Promise<Problem[]> {
    const { state, cri } = this.deps;
    const pods = await state.list(StaticPod);
    if (pods.length === 0) return [];
    const sandboxes = await readySandboxes(cri, AbortSignal.timeout(LIST_MS));
    const { containers } = await cri.listContainers({});
    const found = await Promise.all(pods.map(async ({ metadata: { id }, spec }) => {
      const own = containers.filter((container) => isOf(id, container))
        .toSorted((a, b) => Number(b.createdAt - a.createdAt));
      if (own.length > 0) this.#missing.delete(id);
      const { current, stale } = sandboxesOf(id, spec, sandboxes);
      const runs = own.filter(({ podSandboxId }) => current.some((one) => one.id === podSandboxId));
      const problem = own.length > 0
        ? await this.#exitProblem(id, runs, { hasPredecessor: stale.length > 0 })
        : await this.#creationProblem(id, imageOf(spec));
      if (!problem) return [];
      const stopsApi = id === "kube-apiserver" && problem.code !== "pod.restarting";
      return [stopsApi ? explaining(problem, "apiserver.notReady") : problem];
    }));
    return found.flat();
  }

  /**
   * Returns why a container keeps exiting. Ignores a container that was never restarted, because
   * the kubelet may be replacing its pod. An exit is the fault of the program only if what it needs
   * was ready during its whole run. That includes its port: a kubelet that has just started runs a
   * new pod beside the previous one.
   */
  async #exitProblem(
    id: string,
    [newest, ...older]: readonly Container[],
    { hasPredecessor }: { readonly hasPredecessor: boolean },
  ): Promise<Problem | undefined> {
    const { clock = systemClock, cri } = this.deps;
    // Readiness is not watched while a pod runs, so it is unknown after the early returns.
    const ready = this.#ready.get(id);
    this.#ready.delete(id);
    if (!newest?.metadata?.attempt) return undefined;
    const ageMs = clock.now() - createdMs(newest);
    const hasExited = newest.state === ContainerState.CONTAINER_EXITED;
    if (newest.state === ContainerState.CONTAINER_RUNNING && ageMs >= STABLE_MS) return undefined;
    // A container from before this boot ended because of the shutdown.
    if (ageMs > clock.monotonic()) return undefined;
    const ended = [newest, ...older].find(({ state, podSandboxId }) =>
      state === ContainerState.CONTAINER_EXITED && podSandboxId === newest.podSandboxId
    );
    if (!ended) return undefined;
    const { status } = await cri.containerStatus({ containerId: ended.id });
    if (!status || status.exitCode === 0) return undefined;
    if (status.reason === "OOMKilled") {
      return { code: "pod.outOfMemory", subject: id, detail: `${id} keeps getting OOM-killed` };
    }
    const reason = status.message || await lastError(status.logPath);
    if (!hasPredecessor && await this.#isDependencyReady(id)) {
      const sandbox = ended.podSandboxId;
      const sinceMs = ready?.sandbox === sandbox ? ready.sinceMs : clock.now();
      this.#ready.set(id, { sandbox, sinceMs });
      if (createdMs(ended) > sinceMs) this.#ownFailures.set(id, ended.id);
    }
    const isOwnFailure = this.#ownFailures.get(id) === ended.id;
    if (!hasExited && !isOwnFailure) return undefined;
    const flag = isOwnFailure ? await this.#flagInError(id, reason) : undefined;
    const port = await this.deps.portRemedy?.(reason).catch(() => undefined);
    const container = `kube-system/${ended.labels["io.kubernetes.pod.name"]}:${id}`;
    const field = `cluster.${FIELDS[id]}.extraArgs`;
    const withLog = flag === undefined
      ? advice("program.seeLog", { container })
      : advice("program.correctFlag", { flag, field, container });
    return {
      code: isOwnFailure ? "pod.exited" : "pod.restarting",
      subject: id,
      detail: `${id} keeps exiting with code ${status.exitCode}${lastOutput(reason)}`,
      remedy: port ?? withLog,
    };
  }

  #isDependencyReady(id: string): Promise<boolean> {
    const check = id === "kube-apiserver" ? this.deps.checkEtcd : this.deps.checkApiServer;
    return check(AbortSignal.timeout(READY_MS)).then(() => true, () => false);
  }

  async #flagInError(id: string, reason: string): Promise<string | undefined> {
    const config = await find(this.deps.state, KubernetesControlPlaneConfig, id);
    if (!config || !("extraArgs" in config)) return undefined;
    return flagInError(reason, config.extraArgs);
  }

  /** Returns why a pod has no container yet. Most often, its image cannot be pulled. */
  async #creationProblem(id: string, image: string): Promise<Problem | undefined> {
    const { clock = systemClock, images } = this.deps;
    const nowMs = clock.monotonic();
    const sinceMs = this.#missing.get(id) ?? nowMs;
    this.#missing.set(id, sinceMs);
    if (nowMs - sinceMs < CREATION_MS) return undefined;
    const last = this.#pulls.get(image);
    if (last && nowMs - last.atMs < PULL_PERIOD_MS) return last.problem;
    let problem: Problem = {
      code: "pod.noContainer",
      subject: id,
      detail: `${id} has no container yet`,
    };
    const signal = AbortSignal.timeout(PULL_MS);
    try {
      const present = await images.imageStatus({ image: { image } });
      if (!present.image) {
        await images.pullImage({ image: { image } }, { signal, timeoutMs: 2 * PULL_MS });
      }
    } catch (error) {
      const what = `Cannot pull image "${image}" for ${id}`;
      if (!signal.aborted) problem = pullProblem(image, what, error);
    }
    this.#pulls.set(image, { atMs: clock.monotonic(), problem });
    return problem;
  }
}

function createdMs({ createdAt }: Container): number {
  return Number(createdAt / 1_000_000n);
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

/**
 * Returns the last line of a log that looks like an error, or the last line. Empty if there is no
 * log.
 */
export async function lastError(path: string): Promise<string> {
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
