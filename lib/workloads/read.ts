/** Reads the workloads of a cluster, and quotes why their pods are not ready. */
import { create } from "@bufbuild/protobuf";
import {
  eachObject,
  type KubeCall,
  type KubeClient,
  KubeError,
  selectorText,
  TYPES,
} from "$lib/kube/mod.ts";
import {
  type FailingPod,
  FailingPodSchema,
  type Workload,
  type WorkloadsRequest,
} from "$proto/cluster/cluster_pb.ts";
import { LOG_LINES, quoteOutput, repeatsItself } from "./output.ts";
import {
  conditionOf,
  isOver,
  lastCrashMs,
  ownerOf,
  type Pod,
  podFailure,
  quotable,
  readySinceMs,
  restartCount,
} from "./pods.ts";
import { CalledServices } from "./services.ts";
import {
  eachWorkload,
  lacksPods,
  secondsSince,
  summarize,
  workloadId,
  type WorkloadObject,
} from "./workload.ts";

type Kube = Pick<KubeClient, "list" | "find" | "text" | "create">;

/** How many workloads get reasons, how many pods each of them, and how many are read at once. */
const MAX_EXPLAINED = 200;
const MAX_PODS = 10;
const AT_ONCE = 4;

/**
 * Returns all workloads. Pods and Events are read only if the request needs them.
 *
 * @throws {KubeError | UnreachableError} if a list cannot be read
 */
export async function readWorkloads(
  kube: Kube,
  { restarts, reasons, admission }: Partial<Omit<WorkloadsRequest, "$typeName">>,
  call: KubeCall,
  nowMs: number = Date.now(),
): Promise<Workload[]> {
  const workloads = new Map<string, Workload>();
  const lacking: [WorkloadObject, Workload][] = [];
  for await (const object of eachWorkload(kube, call)) {
    const workload = summarize(object, nowMs);
    workloads.set(workloadId(workload), workload);
    if (admission && workload.ready > 0) Object.assign(workload, await tryPod(kube, object, call));
    // A Deployment keeps its old pods while the new ones fail.
    const canFail = lacksPods(workload) || workload.updating;
    const needsReasons = reasons && canFail && lacking.length < MAX_EXPLAINED;
    if (needsReasons) lacking.push([object, workload]);
  }
  if (restarts) {
    for await (const pod of eachObject<Pod>(kube, TYPES.pods, {}, call)) {
      const workload = workloads.get(ownerOf(pod));
      const crashMs = isOver(pod) ? undefined : lastCrashMs(pod);
      if (!workload || crashMs === undefined) continue;
      const seconds = secondsSince(crashMs, nowMs);
      workload.restartAgeSeconds = Math.min(seconds, workload.restartAgeSeconds ?? Infinity);
    }
  }
  const evidence = new Evidence(kube, call);
  const queue = lacking.values();
  await Promise.all(Array.from({ length: AT_ONCE }, async () => {
    for (const [object, workload] of queue) {
      Object.assign(workload, await explain(object, evidence, nowMs));
    }
  }));
  return [...workloads.values()];
}

/** Creates a pod of a workload in a dry run. */
async function tryPod(
  kube: Kube,
  { metadata: { namespace }, spec: { template, volumeClaimTemplates = [] } }: WorkloadObject,
  call: KubeCall,
): Promise<Partial<Pick<Workload, "admitted" | "refusal">>> {
  // A StatefulSet adds a volume for each of its claims.
  const claims = volumeClaimTemplates.map(({ metadata: { name } }) => ({ name, emptyDir: {} }));
  const pod = {
    metadata: { ...template.metadata, name: "talos-probe" },
    spec: { ...template.spec, volumes: [...template.spec?.volumes ?? [], ...claims] },
  };
  try {
    await kube.create(TYPES.pods, { namespace }, pod, { ...call, dryRun: true });
    return { admitted: true };
  } catch (error) {
    if (!(error instanceof KubeError)) throw error;
    // A quota that is used up has room again when a pod is replaced.
    if (error.message.includes("exceeded quota")) return {};
    return { refusal: quotable(error.message.replace(/^Cannot create in \S+ /, "")) };
  }
}

/** Returns where the pods of a workload fail and why, and where they work. */
async function explain(
  object: WorkloadObject,
  evidence: Evidence,
  nowMs: number,
): Promise<Pick<Workload, "failing" | "readyNodes">> {
  const { kube, call } = evidence;
  const { kind, metadata: { namespace, name }, spec } = object;
  const select = { namespace, labelSelector: selectorText(spec.selector) };
  const readyNodes = new Set<string>();
  const failing: FailingPod[] = [];
  for await (const pod of eachObject<Pod>(kube, TYPES.pods, select, call)) {
    if (ownerOf(pod) !== workloadId({ kind, namespace, name }) || isOver(pod)) continue;
    if (readySinceMs(pod) !== undefined) readyNodes.add(pod.spec?.nodeName ?? "");
    else if (failing.length < MAX_PODS) failing.push(await explainPod(pod, evidence, nowMs));
  }
  const refusal = await explainMissingPod(object, evidence, nowMs, failing.length > 0);
  return { failing: [...refusal, ...failing], readyNodes: [...readyNodes].slice(0, MAX_PODS) };
}

async function explainPod(pod: Pod, evidence: Evidence, nowMs: number): Promise<FailingPod> {
  const { name, namespace = "", uid = "", creationTimestamp = "" } = pod.metadata;
  const { reason, isStarting, isVague, log } = podFailure(pod);
  const restarts = restartCount(pod);
  const unreadyMs = Date.parse(conditionOf(pod, "Ready")?.lastTransitionTime ?? creationTimestamp);
  // A container that the kubelet has killed exits with a signal, and only a warning says why.
  const warning = isVague || restarts > 0 ? await evidence.warning(namespace, uid) : undefined;
  const isCurrent = warning !== undefined && warning.atMs >= unreadyMs - EARLIER_MS;
  // The output of a running container is quoted only for the system and for init containers.
  // That of others can be the record of their requests.
  const isInitializing = pod.status?.phase === "Pending";
  const isQuotable = !isVague || isInitializing || namespace === "kube-system";
  const lines = log && isQuotable ? await evidence.output(pod, log) : [];
  const output = quoteOutput(lines);
  const parts = [
    output ? `${reason}: ${output}` : reason,
    ...isCurrent ? [warning.message] : [],
    ...pod.spec?.nodeName ? [] : await claimWarnings(pod, evidence),
  ];
  const quote = quotable(parts.slice(isVague && isCurrent && !output ? 1 : 0).join("; "));
  const called = await evidence.services.explain(pod, quote);
  return create(FailingPodSchema, {
    name,
    node: pod.spec?.nodeName ?? "",
    reason: called ? `${quote}; ${quotable(called.text)}` : quote,
    service: called?.service ?? "",
    ageSeconds: secondsSince(unreadyMs, nowMs),
    // Probes often fail while a program starts.
    starting: isStarting && (!isCurrent || warning.reason === "Unhealthy"),
    retrying: isInitializing && repeatsItself(lines),
    restarts,
  });
}

/** The scheduler says only that a claim is not bound. The claim's own warning says why. */
async function claimWarnings({ metadata, spec }: Pod, evidence: Evidence): Promise<string[]> {
  const messages: string[] = [];
  for (const { persistentVolumeClaim: claim } of spec?.volumes ?? []) {
    if (!claim) continue;
    const key = `PersistentVolumeClaim/${claim.claimName}`;
    const warning = await evidence.warning(metadata.namespace ?? "", key);
    if (warning) messages.push(`claim ${claim.claimName}: ${warning.message}`);
  }
  return messages;
}

/** A probe fails several times before its pod is not ready, so its warning can be this old. */
const EARLIER_MS = 60_000;

/** Returns why a workload has fewer pods than specified, unless its failing pods explain that. */
async function explainMissingPod(
  { metadata, status }: WorkloadObject,
  evidence: Evidence,
  nowMs: number,
  hasFailing: boolean,
): Promise<FailingPod[]> {
  const refusal = status?.conditions?.find(({ type }) => type === "ReplicaFailure");
  if (!refusal && hasFailing) return [];
  const { namespace, name, uid } = metadata;
  let warning = refusal ? undefined : await evidence.warning(namespace, uid);
  // A DaemonSet deletes a pod that the kubelet has refused. Only the pod's warning has the reason.
  if (warning?.reason === "FailedDaemonPod") {
    warning = await evidence.warning(namespace, `${name}-`) ?? warning;
  }
  const reason = refusal?.message ?? warning?.message;
  const sinceMs = refusal ? Date.parse(refusal.lastTransitionTime ?? "") : warning?.firstMs;
  return [create(FailingPodSchema, {
    reason: quotable(reason ?? "a pod is missing, and Kubernetes gives no reason"),
    ageSeconds: secondsSince(sinceMs ?? nowMs, nowMs),
    starting: reason === undefined,
  })];
}

interface KubeEvent {
  readonly metadata: { readonly creationTimestamp: string };
  readonly involvedObject: {
    readonly kind?: string;
    readonly uid?: string;
    readonly name?: string;
  };
  readonly reason?: string;
  readonly message?: string;
  readonly lastTimestamp?: string | null;
}

interface Warning {
  readonly reason: string;
  readonly message: string;
  /** When it was first and last seen, in milliseconds since 1970. */
  readonly firstMs: number;
  readonly atMs: number;
}

const MAX_EVENTS = 5_000;
/** Each log is a call through the API server to a kubelet, which may be down. */
const MAX_LOGS = 12;
const LOG_MS = 2_000;

/** The Events, the logs and the Services that one request has read. */
class Evidence {
  readonly services: CalledServices;
  readonly #warnings = new Map<string, Promise<Map<string, Warning>>>();
  readonly #outputs = new Map<string, Promise<string[]>>();

  constructor(readonly kube: Kube, readonly call: KubeCall) {
    this.services = new CalledServices(kube, call);
  }

  /** Returns the newest warning for a UID, `Kind/name`, or a prefix of names such as `web-`. */
  async warning(namespace: string, key = ""): Promise<Warning | undefined> {
    const warnings = this.#warnings.get(namespace) ?? this.#readWarnings(namespace);
    this.#warnings.set(namespace, warnings);
    return (await warnings).get(key);
  }

  async #readWarnings(namespace: string): Promise<Map<string, Warning>> {
    const newest = new Map<string, Warning>();
    // "Back-off restarting failed container" is the newest warning of many pods, and says nothing.
    const select = { namespace, fieldSelector: "type=Warning,reason!=BackOff" };
    let count = 0;
    for await (const event of eachObject<KubeEvent>(this.kube, TYPES.events, select, this.call)) {
      const { metadata, involvedObject: { kind, uid = "", name = "" }, reason = "", message = "" } =
        event;
      const firstMs = Date.parse(metadata.creationTimestamp);
      const atMs = event.lastTimestamp ? Date.parse(event.lastTimestamp) : firstMs;
      for (const key of [uid, `${kind}/${name}`, name.replace(/[^-]*$/, "")]) {
        const isNewer = atMs >= (newest.get(key)?.atMs ?? 0);
        if (isNewer) newest.set(key, { reason, message: quotable(message), firstMs, atMs });
      }
      if (++count >= MAX_EVENTS) break;
    }
    return newest;
  }

  /** Returns the last lines in the output of a container. It reads one pod per workload. */
  output(pod: Pod, log: { container: string; isPrevious: boolean }): Promise<string[]> {
    const key = `${ownerOf(pod)} ${log.container}`;
    const known = this.#outputs.get(key);
    if (known || this.#outputs.size >= MAX_LOGS) return known ?? Promise.resolve([]);
    const { name, namespace = "" } = pod.metadata;
    const query = new URLSearchParams({
      container: log.container,
      previous: `${log.isPrevious}`,
      tailLines: `${LOG_LINES}`,
      limitBytes: "16384",
    });
    const place = { namespace, name, subresource: `log?${query}` };
    const output = this.kube.text(TYPES.pods, place, { ...this.call, timeoutMs: LOG_MS })
      .then((text) => text.trimEnd().split("\n").map(quotable), () => []);
    this.#outputs.set(key, output);
    return output;
  }
}
