/** The probes of the kubelet's and containerd's work on this node. */
import { type MachineConfig, parseQuantity } from "$lib/config/mod.ts";
import { parseReference, pullProblem } from "$lib/containerd/mod.ts";
import { type KubeNode, type Pod, PROBE_NAMESPACE, quotable } from "$lib/kube/mod.ts";
import { type Advice, advice, type Problem, problemType, pullAdvice } from "$lib/problems/mod.ts";
import { lastOutput } from "$lib/service/mod.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import { exemptNamespaces, skippedTextWithHint } from "$lib/workloads/mod.ts";
import { ContainerState } from "$proto/runtime/runtime_pb.ts";
import { isStatic, readySandboxes } from "../containers/stop_pods.ts";
import { lastError } from "../kubernetes/control_plane/pod_faults.ts";
import { STARTED_MS } from "../kubernetes/control_plane/programs.ts";
import { requested } from "../kubernetes/kubelet/allocatable.ts";
import { explainCniError } from "./cni_faults.ts";
import {
  failure,
  type ProbeContext,
  type ProbeProblem,
  type ProbeResult,
  quotingError,
} from "./context.ts";
import { hangingPlugin } from "./hanging_plugin.ts";
import { isRejected } from "./node_pods.ts";
import { hasRoom } from "./pod.ts";

/** Matches the kubelet's errors for a CNI plugin that has failed or has no configuration yet. */
const CNI_ERROR = /setup network|NetworkPluginNotReady/;

/** Returns the remedy for an error of the kubelet, if it says that an image cannot be pulled. */
function pullRemedy(error: string): Advice | undefined {
  const [, image] = /failed to pull (?:and unpack )?image "([^"]+)"/.exec(error) ?? [];
  return image === undefined ? undefined : pullAdvice(pullProblem(image, "", error));
}

export async function podStartProbe(context: ProbeContext): Promise<ProbeResult> {
  const state = await context.pod();
  if (!state) return undefined;
  if (state.isRunning) return [];
  if (state.error) {
    const detail = `a new pod fails to start: ${state.error}`;
    // A CNI plugin also fails while its agent restarts, so its errors count as silence.
    if (CNI_ERROR.test(state.error)) return await explainCniError(context, state.error);
    return failure("pods.notStarting", detail, pullRemedy(state.error)).map(quotingError);
  }
  const plugin = await hangingPlugin().catch(() => undefined);
  if (plugin) {
    const detail = `a new pod fails to start: the CNI plugin ${plugin} is hung`;
    return failure("pods.notStarting", detail, advice("cni.resetFiles"));
  }
  // The pod may only be slow. Only a trial knows how fast this machine has started one before.
  if (!context.isTrial) return undefined;
  return failure(
    "pods.notStarting",
    "a new pod fails to start, and the kubelet has not logged an error",
  );
}

/**
 * Checks that the node has room for its pods and for new ones. It runs only in trials: a full node
 * is not a problem by itself, and `node.pressure` reports evictions.
 */
export async function roomProbe(context: ProbeContext): Promise<ProbeResult> {
  const { kube, node, pods, isTrial, signal } = context;
  if (!isTrial) return undefined;
  const exempt = await exemptNamespaces(kube, { signal });
  const assigned = (await pods()).filter(({ metadata }) =>
    !exempt.includes(metadata.namespace ?? "")
  );
  const pressure = node.status?.conditions?.find(({ type, status }) =>
    type.endsWith("Pressure") && status === "True"
  );
  // Each refused pod is a problem of its own, because those of an earlier change stay in the list.
  const refused = assigned.filter(isRejected)
    .map(({ metadata: { name }, status }): ProbeProblem => {
      const detail = `the kubelet rejected pod ${name}: ${quotable(status?.message ?? "")}`;
      return { code: "pods.noRoom", subject: name, detail, certainty: "final" };
    });
  // With pods missing, the node as a whole (the empty subject) cannot be judged either.
  const unread = (await context.skippedPods?.() ?? []).flatMap((skipped) => {
    const detail = `cannot check that all pods fit on the node: ${skippedTextWithHint(skipped)}`;
    return [`the namespace ${skipped.namespace}`, ""]
      .map((subject): ProbeProblem => ({ code: "pods.noRoom", subject, detail }));
  });
  if (!pressure) return [...refused, ...unread, ...limitProblems(node, assigned)];
  const detail = `the kubelet is evicting pods: ${pressure.message}`;
  return [{ code: "pods.noRoom", subject: "", detail, certainty: "final" }, ...refused];
}

/** Returns a problem if the limits of the node leave no room for its pods and for new ones. */
function limitProblems(node: KubeNode, assigned: readonly Pod[]): Problem[] {
  const running = assigned.filter(({ status }) => status?.phase === "Running");
  for (const resource of ["cpu", "memory"] as const) {
    const left = node.status?.allocatable?.[resource] ?? "";
    if (parseQuantity(left) < Math.max(Number.MIN_VALUE, requested(running, resource))) {
      return failure("pods.noRoom", `allocatable ${resource} (${left}) is less than the pods need`);
    }
  }
  if (hasRoom(node, assigned)) return [];
  const limit = node.status?.allocatable?.pods;
  return failure("pods.noRoom", `the node is at or near its limit of ${limit} pods`);
}

const MAX_REGISTRIES = 8;
const REGISTRY_MS = 8_000;

/**
 * Returns one image for each registry. The images are named by digest, because a tag could point to
 * another image by now.
 */
export function samplesOf(images: readonly string[]): Map<string, string> {
  const pinned = images.filter((name) => name.includes("@sha256:")).toSorted().toReversed();
  return new Map(pinned.map((name) => [name.slice(0, name.indexOf("/")), name]));
}

/** Returns the registries of the images that pods cannot pull. */
function awaitedRegistries(pods: readonly Pod[]): Set<string> {
  const containers = pods.flatMap(({ status }) => [
    ...status?.initContainerStatuses ?? [],
    ...status?.containerStatuses ?? [],
  ]) as { readonly image?: string; readonly state?: { waiting?: { reason?: string } } }[];
  const failing = containers.filter(({ state }) => /ImagePull/.test(state?.waiting?.reason ?? ""));
  return new Set(failing.flatMap(({ image = "" }) => registryOf(image) ?? []));
}

/** Returns undefined for a name that is not valid, which any tenant can give to a pod. */
function registryOf(image: string): string | undefined {
  try {
    return parseReference(image).registry;
  } catch {
    return undefined;
  }
}

/**
 * Returns what an error of containerd leaves out, as the end of a detail. It reports the status 404
 * as "not found" without a URL, and never says that it has used a proxy.
 */
export function pullRoute({ machine }: MachineConfig, registry: string, error: string): string {
  const { mirrors = {} } = machine.registries ?? {};
  const endpoints = (mirrors[registry] ?? mirrors["*"])?.endpoints ?? [];
  const proxies = Object.keys(machine.env ?? {}).filter((name) => /^https?_proxy$/i.test(name));
  const notes: string[] = [];
  if (endpoints.length > 0 && error.endsWith("not found")) {
    notes.push(
      `the response was HTTP 404, and the registry's mirror is ${
        hideSecrets(endpoints.join(", "))
      }`,
    );
  }
  if (proxies.length > 0) notes.push(`machine.env sets ${proxies.join(" and ")}`);
  return notes.map((note) => `; ${note}`).join("");
}

/**
 * Checks each registry by pulling an image that the node already has, which fetches only the
 * manifest. A node may be offline on purpose, so outside of a trial this checks only the registries
 * from which a pod fails to pull.
 */
export async function registriesProbe(
  { machine: { containers }, config, pods, isTrial, signal }: ProbeContext,
): Promise<ProbeResult> {
  const awaited = isTrial ? undefined : awaitedRegistries(await pods());
  if (awaited?.size === 0) return undefined;
  const { images } = await containers.pods.images.list({}, { signal });
  const samples = [...samplesOf(images.map(({ name }) => name))]
    .filter(([registry]) => awaited?.has(registry) ?? true).slice(0, MAX_REGISTRIES);
  const found = await Promise.all(
    samples.map(async ([registry, image]): Promise<ProbeProblem[]> => {
      try {
        await containers.podImages.pullImage({ image: { image } }, {
          signal,
          timeoutMs: REGISTRY_MS,
        });
        return [];
      } catch (error) {
        const problem = pullProblem(registry, `images cannot be pulled from ${registry}`, error);
        // Only repetitions and digests are removed. The URL and the status show what is wrong.
        const detail = problem.detail
          .replace(/failed to pull and unpack .*?(request|image): (?=Head|\S+@)/, "")
          .replace(/@?sha256:\w+/g, "") + pullRoute(config, registry, problem.detail);
        // These errors do not prove that the registry is down: the image may need a pod's pull
        // secret, or may have been deleted. Another check reports a dead containerd.
        const hasOtherCause = problemType(problem.code).registryMayWork;
        return !isTrial && hasOtherCause ? [] : [quotingError({ ...problem, detail })];
      }
    }),
  );
  return found.flat();
}

/** A restarted container must run for this long before its last exit is no longer reported. */
const STABLE_MS = 30_000;

/**
 * Reports the user's static pods that keep exiting with an error. In a trial, one exit is enough.
 */
export async function staticPodsProbe(
  { machine: { containers: { cri } }, ...context }: ProbeContext,
): Promise<ProbeResult> {
  const { isTrial, signal } = context;
  const sandboxes = (await readySandboxes(cri, signal)).filter((one) =>
    isStatic(one) && one.metadata?.namespace !== PROBE_NAMESPACE &&
    !("talos.dev/config-version" in one.annotations)
  );
  const all = (await cri.listContainers({}, { signal })).containers
    .toSorted((a, b) => Number(b.createdAt - a.createdAt));
  const problems: Problem[] = [];
  for (const { id, metadata } of sandboxes) {
    const subject = `${metadata?.namespace}/${metadata?.name}`;
    const own = all.filter(({ podSandboxId }) => podSandboxId === id);
    for (const attempts of Map.groupBy(own, (one) => one.metadata?.name).values()) {
      const newest = attempts[0]!;
      const isRunning = newest.state === ContainerState.CONTAINER_RUNNING;
      const ageMs = Date.now() - Number(newest.createdAt / 1_000_000n);
      if (isRunning && ageMs >= (isTrial ? STARTED_MS : STABLE_MS)) continue;
      const ended = attempts.find(({ state }) => state === ContainerState.CONTAINER_EXITED);
      if (!ended || !isTrial && !newest.metadata?.attempt) continue;
      const { status } = await cri.containerStatus({ containerId: ended.id }, { signal });
      if (!status?.exitCode) continue;
      const output = lastOutput(status.message || await lastError(status.logPath));
      const detail = `static pod ${subject} exits with code ${status.exitCode}${output}`;
      problems.push({ code: "pods.staticExits", subject, detail });
      break;
    }
  }
  return problems;
}
