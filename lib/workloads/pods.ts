/** Interprets the status of a pod. */
import type { LabelSelector, Oversized } from "$lib/kube/mod.ts";
import { printable } from "$lib/text/mod.ts";
import { quoteMessage } from "./output.ts";

interface Probe {
  readonly periodSeconds?: number;
  readonly timeoutSeconds?: number;
  readonly failureThreshold?: number;
}

export interface Toleration {
  readonly key?: string;
  readonly operator?: string;
  readonly value?: string;
  readonly effect?: string;
}

export interface Requirement {
  readonly key: string;
  readonly operator: string;
  readonly values?: readonly string[];
}

/** The parts of a pod's spec that are read here. */
export interface PodSpec {
  readonly nodeName?: string;
  readonly restartPolicy?: string;
  readonly hostNetwork?: boolean;
  readonly dnsPolicy?: string;
  readonly containers?: readonly {
    readonly name: string;
    readonly readinessProbe?: Probe;
    readonly livenessProbe?: Probe;
  }[];
  readonly volumes?: readonly { readonly persistentVolumeClaim?: { readonly claimName: string } }[];
  readonly nodeSelector?: Readonly<Record<string, string>>;
  readonly tolerations?: readonly Toleration[];
  readonly affinity?: {
    readonly podAntiAffinity?: {
      readonly requiredDuringSchedulingIgnoredDuringExecution?: readonly {
        readonly topologyKey: string;
        readonly labelSelector?: LabelSelector;
      }[];
    };
    readonly nodeAffinity?: {
      readonly requiredDuringSchedulingIgnoredDuringExecution?: {
        readonly nodeSelectorTerms: readonly {
          readonly matchExpressions?: readonly Requirement[];
          readonly matchFields?: readonly Requirement[];
        }[];
      };
    };
  };
}

interface Exit {
  readonly exitCode: number;
  readonly reason?: string;
  readonly message?: string;
  readonly finishedAt?: string;
}

export interface ContainerStatus {
  readonly name: string;
  readonly ready?: boolean;
  readonly containerID?: string;
  readonly restartCount?: number;
  readonly state?: {
    readonly running?: { readonly startedAt?: string };
    readonly waiting?: { readonly reason?: string; readonly message?: string };
    readonly terminated?: Exit;
  };
  readonly lastState?: { readonly terminated?: Exit };
}

export interface Condition {
  readonly type: string;
  readonly status: string;
  readonly reason?: string;
  readonly message?: string;
  readonly lastTransitionTime?: string;
}

/** The parts of a pod that are read here. */
export interface Pod extends Oversized {
  readonly metadata: {
    readonly name: string;
    readonly namespace?: string;
    readonly uid?: string;
    readonly generation?: number;
    readonly creationTimestamp?: string;
    readonly deletionTimestamp?: string;
    readonly labels?: Readonly<Record<string, string>>;
    readonly ownerReferences?: readonly { readonly kind: string; readonly name: string }[];
  };
  readonly spec?: PodSpec;
  readonly status?: {
    readonly phase?: string;
    readonly reason?: string;
    readonly message?: string;
    readonly conditions?: readonly Condition[];
    readonly initContainerStatuses?: readonly ContainerStatus[];
    readonly containerStatuses?: readonly ContainerStatus[];
  };
}

export function conditionOf({ status }: Pod, type: string): Condition | undefined {
  return status?.conditions?.find((one) => one.type === type);
}

/** Returns the statuses of all containers, those of init containers first. */
export function containersOf({ status }: Pod): ContainerStatus[] {
  return [...status?.initContainerStatuses ?? [], ...status?.containerStatuses ?? []];
}

/** Limits a count or an age to what the API can send. A kubelet can report any number or date. */
export function toUint32(value: number): number {
  return Math.min(Math.max(0, Math.floor(value)), 2 ** 32 - 1) || 0;
}

export function restartCount(pod: Pod): number {
  return toUint32(containersOf(pod).reduce((sum, { restartCount = 0 }) => sum + restartCount, 0));
}

/** Returns when the pod became ready, in milliseconds since 1970. Undefined if it is not ready. */
export function readySinceMs(pod: Pod): number | undefined {
  const ready = conditionOf(pod, "Ready");
  const isReady = ready?.status === "True" && pod.metadata.deletionTimestamp === undefined;
  return isReady ? Date.parse(ready.lastTransitionTime ?? "") : undefined;
}

/** Whether a pod has ended or is being deleted, so that its workload no longer counts it. */
export function isOver({ metadata, status }: Pod): boolean {
  return metadata.deletionTimestamp !== undefined ||
    ["Succeeded", "Failed"].includes(status?.phase ?? "");
}

/** The longest name of an object. Kubernetes does not check the names in references. */
export const MAX_NAME_LENGTH = 253;
const NAME = new RegExp(`^[\\w.:-]{1,${MAX_NAME_LENGTH}}$`);

/**
 * Returns the workload of a pod, such as `Deployment shop/web`. A pod without a valid owner gives
 * `Pod shop/debug`, and a static pod `Node shop/<node>`.
 */
export function ownerOf({ metadata }: Pod): string {
  const { namespace, labels, ownerReferences: [owner] = [] } = metadata;
  if (!owner || !NAME.test(owner.kind) || !NAME.test(owner.name)) {
    return `Pod ${namespace}/${metadata.name}`;
  }
  // A Deployment names each ReplicaSet after itself and the hash of the template.
  const suffix = `-${labels?.["pod-template-hash"]}`;
  const { kind, name } = owner;
  return kind === "ReplicaSet" && name.endsWith(suffix)
    ? `Deployment ${namespace}/${name.slice(0, -suffix.length)}`
    : `${kind} ${namespace}/${name}`;
}

/**
 * Returns the last exit of a container that has been or will be restarted. An exit from before the
 * pod's sandbox was ready does not count, because a reboot of the node has caused it.
 */
function lastCrash(pod: Pod, { state, lastState }: ContainerStatus): Exit | undefined {
  const hasFailed = (state?.terminated?.exitCode ?? 0) !== 0;
  const exit = hasFailed ? state?.terminated : lastState?.terminated;
  // containerd gives this reason to the containers that it no longer finds after a power failure.
  if (!exit || exit.reason === "Unknown") return undefined;
  const sandbox = conditionOf(pod, "PodReadyToStartContainers");
  const isEarlier = Date.parse(exit.finishedAt ?? "") <
    Date.parse(sandbox?.lastTransitionTime ?? "");
  return isEarlier ? undefined : exit;
}

/** Returns when a container last exited by itself, in milliseconds since 1970, or undefined. */
export function lastCrashMs(pod: Pod): number | undefined {
  const times = containersOf(pod).map((one) => Date.parse(lastCrash(pod, one)?.finishedAt ?? ""))
    .filter(Number.isFinite);
  return times.length > 0 ? Math.max(...times) : undefined;
}

/** Returns how long the slowest probe of a pod takes to notice a failure, or 0 without one. */
export function probeSeconds({ containers = [] }: PodSpec = {}): number {
  const times = containers.flatMap(({ readinessProbe, livenessProbe }) =>
    [readinessProbe, livenessProbe].filter((probe) => probe !== undefined)
  ).map(({ periodSeconds = 10, timeoutSeconds = 1, failureThreshold = 3 }) =>
    Math.max(periodSeconds, timeoutSeconds) * failureThreshold + timeoutSeconds
  );
  return Math.max(0, ...times);
}

/** Why a pod is not ready, as far as its status tells. */
export interface PodFailure {
  readonly reason: string;
  /** Whether nothing has failed so far. A warning in the Events can still show a failure. */
  readonly isStarting: boolean;
  /** Whether `reason` only describes the state, so that a warning in the Events says more. */
  readonly isVague: boolean;
  /** The container whose output can say more, and whether that is the output of its last run. */
  readonly log?: { readonly container: string; readonly isPrevious: boolean };
}

/** The reasons of waiting containers that are part of each start. */
const NORMAL_WAITS = ["ContainerCreating", "PodInitializing", "CrashLoopBackOff"];
/** A pod that became unready later than this after its containers started has been ready. */
const START_MS = 3_000;

/** Returns why a pod is not ready. The reason has no control characters, and is short. */
export function podFailure(pod: Pod): PodFailure {
  const failed = (reason: string) => (
    { reason: quotable(reason), isStarting: false, isVague: false }
  );
  const { reason, message } = pod.status ?? {};
  if (message) return failed(reason ? `${reason}: ${message}` : message);
  const scheduled = conditionOf(pod, "PodScheduled");
  if (!pod.spec?.nodeName) return failed(scheduled?.message ?? "no scheduler has looked at it");
  for (const container of containersOf(pod).filter(({ ready }) => !ready)) {
    const { name, state: { waiting, running, terminated } = {} } = container;
    if (waiting?.reason && !NORMAL_WAITS.includes(waiting.reason)) {
      return failed(`${waiting.reason}: ${waiting.message ?? ""}`);
    }
    const exit = running ? undefined : lastCrash(pod, container);
    if (!exit) continue;
    const log = { container: name, isPrevious: terminated === undefined };
    return { ...failed(exitReason(name, exit)), ...exit.message ? {} : { log } };
  }
  const init = pod.status?.initContainerStatuses?.find(({ ready, state }) =>
    !ready && state?.running
  );
  if (init && pod.status?.phase === "Pending") {
    const log = { container: init.name, isPrevious: false };
    return {
      reason: `init container ${init.name} still runs`,
      isStarting: true,
      isVague: true,
      log,
    };
  }
  const unready = pod.status?.containerStatuses?.find(({ ready }) => !ready);
  const startedMs = Date.parse(unready?.state?.running?.startedAt ?? "");
  if (!unready || Number.isNaN(startedMs)) {
    const gate = conditionOf(pod, "Ready")?.message;
    const isStarted = pod.status?.phase === "Running" && !unready;
    const state = isStarted
      ? gate ?? "its node does not report"
      : "its containers have not started";
    return { reason: quotable(state), isStarting: true, isVague: true };
  }
  const unreadyMs = Date.parse(conditionOf(pod, "Ready")?.lastTransitionTime ?? "");
  return {
    reason: `container ${unready.name} runs, but is not ready`,
    isStarting: unreadyMs < startedMs + START_MS && lastCrash(pod, unready) === undefined,
    isVague: true,
    log: { container: unready.name, isPrevious: false },
  };
}

/** Describes the exit of a container, with a line of its termination message. */
export function exitReason(container: string, { exitCode, reason, message }: Exit): string {
  const kind = reason === undefined || ["Error", "Completed"].includes(reason)
    ? ""
    : ` (${reason})`;
  const line = quoteMessage(message);
  return `container ${container} exits with code ${exitCode}${kind}${line ? `: ${line}` : ""}`;
}

const MAX_QUOTE_LENGTH = 400;

/** Makes one short line without control characters from a text that users or their pods wrote. */
export function quotable(text: string): string {
  const line = printable(text.slice(0, 4 * MAX_QUOTE_LENGTH).replace(/\s+/g, " ").trim());
  if (line.length <= MAX_QUOTE_LENGTH) return line;
  // Wrapped errors have their cause at the end.
  return `${line.slice(0, MAX_QUOTE_LENGTH / 2)} … ${line.slice(-MAX_QUOTE_LENGTH / 2)}`;
}
