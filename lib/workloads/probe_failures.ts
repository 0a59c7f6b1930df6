/**
 * Finds pods that are still ready although a probe is failing. With a long period or a high
 * failure threshold, minutes can pass before Kubernetes marks such a pod as not ready.
 */
import {
  NOT_ENDED,
  ownerOf,
  type Pod,
  podFields,
  podReady,
  readySinceMs,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import type { Scan } from "./scan.ts";

/** When each probe last failed, in milliseconds since 1970. `probeKey()` gives the keys. */
export type ProbeFailures = ReadonlyMap<string, number>;

/** A failing probe extends the watch of a trial or a rollout up to this length. */
export const MAX_EXTENDED_WATCH_MS = 180_000;
/** A probe is flapping if it has been passing for less than this when a change starts. */
export const FLAPPING_MS = 120_000;
/** Allows for a kubelet that runs a probe, or reports its result, a little late. */
const SLACK_MS = 5_000;
/**
 * A kubelet records 25 warnings about a pod, and then only one every five minutes (client-go,
 * tools/record/events_cache.go). The lower number allows for warnings that aren't about probes.
 */
const EVENT_BURST = 20;
const EVENT_REFILL_MS = 300_000;
const MAX_MEMORY = 4 * 1024 * 1024;

const TIMING = { periodSeconds: true, timeoutSeconds: true, failureThreshold: true } as const;
const CONTAINER_FIELDS = { name: true, readinessProbe: TIMING, livenessProbe: TIMING } as const;
/** The fields of a pod spec that `probesPassingMs()` needs. */
export const PROBE_FIELDS = { containers: CONTAINER_FIELDS, initContainers: CONTAINER_FIELDS };

/** @param type `Readiness` or `Liveness` */
export function probeKey(podUid: string, container: string, type: string): string {
  return `${podUid} ${container} ${type}`;
}

/**
 * Returns how long the probes of a ready pod have been passing: 0 if one is failing, and Infinity
 * if none has failed since the pod became ready. The kubelet reports only failures, so a probe
 * counts as passing once its next result is overdue.
 *
 * @param readyMs earlier failures are ignored
 */
export function probesPassingMs(
  pod: Pod,
  failures: ProbeFailures,
  nowMs: number,
  readyMs: number = readySinceMs(pod) ?? Infinity,
): number {
  const { containers = [], initContainers = [] } = pod.spec ?? {};
  let passingMs = Infinity;
  for (const { name, readinessProbe, livenessProbe } of [...containers, ...initContainers]) {
    const probes = { Readiness: readinessProbe, Liveness: livenessProbe };
    for (const [type, probe] of Object.entries(probes)) {
      const failedMs = failures.get(probeKey(pod.metadata.uid ?? "", name, type));
      if (failedMs === undefined || failedMs <= readyMs) continue;
      const { periodSeconds = 10, timeoutSeconds = 1 } = probe ?? {};
      const dueMs = failedMs + (Math.max(periodSeconds, timeoutSeconds) + timeoutSeconds) * 1_000;
      passingMs = Math.min(passingMs, Math.max(0, nowMs - dueMs - SLACK_MS));
    }
  }
  return passingMs;
}

interface ProbeEvent {
  readonly metadata: { readonly namespace?: string };
  readonly involvedObject: { readonly uid?: string; readonly fieldPath?: string };
  readonly message?: string;
  readonly count?: number;
  readonly firstTimestamp?: string | null;
  readonly lastTimestamp?: string | null;
}

const EVENT_FIELDS = {
  metadata: { namespace: true },
  involvedObject: { uid: true, fieldPath: true },
  message: true,
  count: true,
  firstTimestamp: true,
  lastTimestamp: true,
} as const;

interface ReportedFailure {
  readonly podUid: string;
  readonly key: string;
  readonly count: number;
  readonly firstMs: number;
  readonly lastMs: number;
}

/** Returns the failures that kubelets have recorded as Events, oldest first. */
async function readFailures(scan: Scan, nowMs: number): Promise<ReportedFailure[]> {
  const found = scan.collector<ReportedFailure>("Events", MAX_MEMORY);
  for await (
    const event of scan.each<ProbeEvent>(TYPES.events, EVENT_FIELDS, ["reason=Unhealthy"])
  ) {
    const { uid: podUid = "", fieldPath = "" } = event.involvedObject;
    const [, container = ""] = /\{([\w-]{1,63})\}$/.exec(fieldPath) ?? [];
    const [, type] = /^(?:\(combined[^)]*\): )?(Readiness|Liveness)/.exec(event.message ?? "") ??
      [];
    const lastMs = Date.parse(event.lastTimestamp ?? "");
    if (!type || !(lastMs <= nowMs + FLAPPING_MS)) continue;
    found.add(event.metadata.namespace ?? "", {
      podUid,
      key: probeKey(podUid, container, type),
      count: event.count ?? 1,
      firstMs: Date.parse(event.firstTimestamp ?? "") || lastMs,
      lastMs,
    });
  }
  return found.items().toSorted((a, b) => a.lastMs - b.lastMs);
}

/** Whether a pod's failures came so fast that its kubelet has probably stopped recording them. */
function isRateLimited(failures: readonly ReportedFailure[], nowMs: number): boolean {
  const recent = failures.filter(({ lastMs }) => nowMs - lastMs < EVENT_REFILL_MS);
  const excess = recent.reduce(
    (sum, { count, firstMs, lastMs }) => sum + count - (lastMs - firstMs) / EVENT_REFILL_MS,
    0,
  );
  return excess >= EVENT_BURST;
}

/** Sets `probesPassingSeconds` from the Events that kubelets record for failed probes. */
export async function addProbeFailures(
  workloads: readonly Workload[],
  scan: Scan,
  nowMs: number,
): Promise<void> {
  const reported = await readFailures(scan, nowMs);
  const byPod = Map.groupBy(reported, ({ podUid }) => podUid);
  // A probe has one Event for each distinct output, and the latest one counts.
  const failures = new Map(reported.map(({ key, lastMs }) => [key, lastMs]));
  if (failures.size === 0) return;
  const byId = new Map(workloads.map((workload) => [workloadId(workload), workload]));
  const readyCounts = new Map<Workload, number>();
  const withUnreadyPod = new Set<Workload>();
  for await (const pod of scan.each<Pod>(TYPES.pods, podFields(PROBE_FIELDS), NOT_ENDED)) {
    const workload = byId.get(workloadId(ownerOf(pod)));
    if (!workload) continue;
    if (!podReady(pod)) {
      if (probesPassingMs(pod, failures, nowMs, 0) === 0) withUnreadyPod.add(workload);
      continue;
    }
    readyCounts.set(workload, (readyCounts.get(workload) ?? 0) + 1);
    const silentMs = probesPassingMs(pod, failures, nowMs);
    const mayStillFail = silentMs < EVENT_REFILL_MS &&
      isRateLimited(byPod.get(pod.metadata.uid ?? "") ?? [], nowMs);
    const passingMs = mayStillFail ? 0 : silentMs;
    if (passingMs >= FLAPPING_MS) continue;
    const seconds = Math.floor(passingMs / 1_000);
    workload.probesPassingSeconds = Math.min(seconds, workload.probesPassingSeconds ?? Infinity);
  }
  // A workload's status lags behind its pods, so it can still count one that has turned unready.
  for (const workload of withUnreadyPod) {
    if ((readyCounts.get(workload) ?? 0) < workload.ready) workload.probesPassingSeconds = 0;
  }
}
