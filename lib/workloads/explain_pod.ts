/** Quotes why one pod fails, from its status, its Events, its log and its claims. */
import { create } from "@bufbuild/protobuf";
import {
  conditionOf,
  exitReason,
  type Metadata,
  type Pod,
  type PodFailure,
  podFailure,
  podFields,
  quotable,
  restartCount,
} from "$lib/kube/mod.ts";
import { type FailingPod, FailingPodSchema } from "$proto/cluster/cluster_pb.ts";
import { type EventSummary, type Evidence, outputOf } from "./evidence.ts";
import { secondsSince } from "./workload.ts";

const CONTAINER_FIELDS = { name: true, resources: { limits: { memory: true } } } as const;

export const POD_FIELDS = podFields({
  restartPolicy: true,
  hostNetwork: true,
  dnsPolicy: true,
  initContainers: CONTAINER_FIELDS,
  containers: CONTAINER_FIELDS,
  volumes: { persistentVolumeClaim: { claimName: true } },
}, { labels: true, finalizers: true, ownerReferences: true });

/** A probe fails several times before its pod is not ready, so its warning can be this old. */
const EARLIER_MS = 60_000;
/** After this time, it is worth a search for the step that a starting pod has reached. */
export const SLOW_START_MS = 60_000;
const MAX_WARNINGS = 2;
/** The pod's status has the same information as these warnings. */
const IN_STATUS: readonly string[] = ["BackOff", "Failed", "FailedScheduling"];

/** Returns when a pod was last ready, or else when it was created. */
export function unreadySinceMs(pod: Pod): number {
  const { creationTimestamp = "" } = pod.metadata;
  return Date.parse(conditionOf(pod, "Ready")?.lastTransitionTime ?? creationTimestamp);
}

/** @param failure default: the reason why the pod isn't ready right now */
export async function explainPod(
  pod: Pod,
  evidence: Evidence,
  nowMs: number,
  failure: PodFailure = podFailure(pod),
): Promise<FailingPod> {
  const { name, namespace = "", uid = "" } = pod.metadata;
  const { stage, reason, isStarting, exit, log } = failure;
  const isVague = stage === "readiness";
  const unreadyMs = unreadySinceMs(pod);
  // Only a warning says that a probe has killed a container, or that a pull secret is missing.
  const needsWarnings = isVague || stage === "pull" || stage === "exit";
  const warnings = (needsWarnings ? await evidence.warnings(namespace, uid) : [])
    .filter(({ atMs }) => atMs >= unreadyMs - EARLIER_MS)
    .filter(({ reason }) => isVague ? reason !== "BackOff" : !IN_STATUS.includes(reason))
    .slice(0, MAX_WARNINGS);
  // The output of a running container is quoted only for the system and for init containers.
  // That of others can be the record of their requests.
  const isInitializing = pod.status?.phase === "Pending";
  const isQuotable = !isVague || isInitializing || namespace === "kube-system";
  const output = log && isQuotable
    ? await evidence.output(pod, log)
    : outputOf(exit?.message ?? "");
  const hasOutput = output.excerpt.length > 0;
  const isSlow = isVague && isInitializing && !log && nowMs - unreadyMs >= SLOW_START_MS;
  const step = isSlow && warnings.length === 0 ? await evidence.event(namespace, uid) : undefined;
  const fatalProbe = warnings.find((warning) => hasStopped(warning, failure));
  const events = [...warnings, ...step ? [step] : []].filter((event) => event !== fatalProbe);
  const state = exit ? exitReason(exit.container, { ...exit, message: "" }) : reason;
  const [onlyLine] = output.excerpt.length === 1 ? output.excerpt : [];
  const hasBetterMessage = isVague && warnings.length > 0 && !hasOutput;
  const [message = "", ...notes] = [
    ...fatalProbe ? [fatalProbe.message] : [],
    ...hasBetterMessage ? [] : [onlyLine ? `${state}: ${onlyLine}` : state],
    ...exceededLimit(pod, failure),
    ...events.map(({ message }) => message),
    ...pod.spec?.nodeName ? [] : await claimWarnings(pod, evidence),
  ];
  // The warning of a probe that has printed nothing ends with a colon.
  const hasWarning = warnings.some(({ message }) => !message.endsWith(":"));
  const isSilentExit = exit !== undefined && !exit.message && exit.reason !== "OOMKilled";
  return create(FailingPodSchema, {
    name,
    node: pod.spec?.nodeName ?? "",
    reason: quotable(message),
    excerpt: onlyLine ? [] : output.excerpt,
    notes: quotable(notes.join("; ")),
    container: quotable((exit ?? log)?.container ?? ""),
    exited: exit !== undefined,
    ageSeconds: secondsSince(unreadyMs, nowMs),
    // Probes often fail while a program starts.
    starting: isStarting && (warnings[0]?.reason ?? "Unhealthy") === "Unhealthy",
    retrying: isInitializing ? output.isLooping : output.repeatsError,
    restarts: restartCount(pod),
    vague: (isVague || isSilentExit) && !hasOutput && !hasWarning,
  });
}

/** The exit codes of a container that was stopped: by SIGKILL, by SIGTERM, or gracefully. */
const STOPPED_CODES = [137, 143, 0];

/** Whether a warning is about a probe that made the kubelet stop the container. */
function hasStopped({ message }: EventSummary, { exit }: PodFailure): boolean {
  if (!exit || exit.reason === "OOMKilled" || !STOPPED_CODES.includes(exit.exitCode)) return false;
  return /^(Liveness|Startup) probe failed/.test(message);
}

function exceededLimit({ spec = {} }: Pod, { exit }: PodFailure): string[] {
  if (exit?.reason !== "OOMKilled") return [];
  const containers = [...spec.initContainers ?? [], ...spec.containers ?? []];
  const limit = containers.find(({ name }) => name === exit.container)?.resources?.limits?.memory;
  return limit ? [`the container's memory limit is ${limit}`] : [];
}

export function claimNames({ spec }: Pod): string[] {
  return (spec?.volumes ?? []).flatMap((volume) => volume.persistentVolumeClaim?.claimName ?? []);
}

/** The scheduler says only that a claim is not bound. The claim's own warning says why. */
async function claimWarnings(pod: Pod, evidence: Evidence): Promise<string[]> {
  const messages: string[] = [];
  for (const claim of claimNames(pod)) {
    const key = `PersistentVolumeClaim/${claim}`;
    const [warning] = await evidence.warnings(pod.metadata.namespace ?? "", key);
    if (warning) messages.push(`claim ${claim}: ${warning.message}`);
  }
  return messages;
}

/** Says why an object that was deleted still exists. */
export function terminatingReason({ finalizers = [] }: Metadata): string {
  if (finalizers.length === 0) return "the node has not confirmed that the pod has stopped";
  return quotable(
    `deletion is blocked until these finalizers are removed: ${finalizers.join(", ")}`,
  );
}
