/** Reads what trials and rollouts act on: whether each workload is ready, and if not, why. */
import { UnreachableError } from "$lib/http/mod.ts";
import {
  excerptLine,
  isOver,
  type KubeCall,
  KubeError,
  lastCrashMs,
  NOT_ENDED,
  ownerOf,
  type Pod,
  podFields,
  quotable,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import type { FailingPod, Workload, Workloads } from "$proto/cluster/cluster_pb.ts";
import { droppedFields } from "./dropped_fields.ts";
import { Evidence } from "./evidence.ts";
import { exemptNamespaces } from "./exempt.ts";
import { explain, toUnavailable } from "./explain.ts";
import {
  collectors,
  EXPLAIN_MS,
  explainAll,
  type Kube,
  type Request,
  withinAnswer,
  withTimeout,
} from "./limits.ts";
import { addProbeFailures } from "./probe_failures.ts";
import { Scan } from "./scan.ts";
import type { Suspect } from "./suspect.ts";
import {
  eachWorkload,
  mayBeFailing,
  secondsSince,
  summarize,
  type WorkloadObject,
} from "./workload.ts";

export type WorkloadList = Pick<Workloads, "workloads" | "skipped">;

const PROBES_MS = 4_000;

/**
 * Returns the workloads, and the objects that were left out. Pods and Events are read only if the
 * request needs them.
 *
 * @throws {Error} if a list of the whole cluster cannot be read
 */
export async function readReadiness(
  kube: Kube,
  { restarts, probes, reasons, admission, withExempt }: Request,
  call: KubeCall,
): Promise<WorkloadList> {
  const nowMs = Date.now();
  const exempt = await exemptNamespaces(kube, call);
  const scan = new Scan(kube, call, { exempt: withExempt ? [] : exempt });
  const { skipped } = scan;
  const { summaries, suspects } = collectors(scan);
  for await (const object of eachWorkload(scan)) {
    const workload = summarize(object, nowMs);
    const { namespace } = workload;
    if (admission && workload.ready > 0) {
      if (object.isTruncated) skipped.addTruncated(namespace, workloadId(workload));
      else Object.assign(workload, await tryPod(kube, object, call));
    }
    summaries.add(namespace, workload);
    if (!reasons || !mayBeFailing(workload)) continue;
    suspects.add(namespace, { workload, details: toUnavailable(object) });
  }
  const workloads = summaries.items();
  if (restarts) await addRestarts(workloads, scan, nowMs);
  if (probes) {
    // Events are only a hint, so a namespace with too many of them must not stop a rollout.
    const options = { exempt, slowMs: PROBES_MS / 4 };
    const eventScan = new Scan(kube, withTimeout(call, PROBES_MS), options);
    await addProbeFailures(workloads, eventScan, nowMs).catch(() => {});
  }
  const evidence = new Evidence(kube, withTimeout(call, EXPLAIN_MS), skipped);
  const explainOne = async ({ workload, details }: Suspect) => {
    if (!details) return workload;
    const found = await explain(details, workload, evidence, nowMs);
    return { ...workload, ...found, failing: found.failing.map(inOneLine) };
  };
  const explained = await explainAll(suspects.items(), explainOne, skipped);
  call.signal?.throwIfAborted();
  const listed = withinAnswer(workloads.map((one) => explained.get(one) ?? one), skipped);
  return { workloads: listed, skipped: skipped.list(exempt) };
}

/** Trials and rollouts quote a pod within a sentence. */
function inOneLine(pod: FailingPod): FailingPod {
  const message = [pod.reason, excerptLine(pod.excerpt)].filter(Boolean).join(": ");
  const reason = quotable([message, pod.notes].filter(Boolean).join("; "));
  return { ...pod, reason, excerpt: [], notes: "" };
}

async function addRestarts(
  workloads: readonly Workload[],
  scan: Scan,
  nowMs: number,
): Promise<void> {
  const byId = new Map(workloads.map((workload) => [workloadId(workload), workload]));
  for await (const pod of scan.each<Pod>(TYPES.pods, podFields(), NOT_ENDED)) {
    const workload = byId.get(workloadId(ownerOf(pod)));
    if (!workload || isOver(pod)) continue;
    const { namespace = "", name } = pod.metadata;
    if (pod.isTruncated) scan.skipped.addTruncated(namespace, `Pod ${namespace}/${name}`);
    const crashMs = lastCrashMs(pod);
    if (crashMs === undefined) continue;
    const seconds = secondsSince(crashMs, nowMs);
    workload.restartAgeSeconds = Math.min(seconds, workload.restartAgeSeconds ?? Infinity);
  }
}

/** Creates a pod of a workload in a dry run. */
async function tryPod(
  kube: Kube,
  { metadata: { namespace }, spec: { template, volumeClaimTemplates = [] } }: WorkloadObject,
  call: KubeCall,
): Promise<Partial<Pick<Workload, "admitted" | "refusal" | "droppedFields">>> {
  // A StatefulSet adds a volume for each of its claims.
  const claims = volumeClaimTemplates.map(({ metadata: { name } }) => ({ name, emptyDir: {} }));
  const pod = {
    metadata: { ...template.metadata, name: TRIED_POD },
    spec: { ...template.spec, volumes: [...template.spec?.volumes ?? [], ...claims] },
  };
  try {
    const options = { ...call, dryRun: true, fields: { spec: true } as const };
    const stored = await kube.create<Pod>(TYPES.pods, { namespace }, pod, options);
    // A truncated pod lacks fields anyway.
    if (stored.isTruncated) return { admitted: true };
    return { admitted: true, droppedFields: droppedFields(template.spec, stored.spec) };
  } catch (error) {
    // A webhook that hangs for this pod keeps it from starting, too.
    const hasTimedOut = error instanceof UnreachableError && error.isTimeout;
    if (!(error instanceof KubeError) && !hasTimedOut) throw error;
    // A quota that is used up has room again when a pod is replaced.
    if (error.message.includes("exceeded quota")) return {};
    return { refusal: shortRefusal(error instanceof KubeError ? error.detail : error.message) };
  }
}

/** The name of the pod in a dry run. */
const TRIED_POD = "talos-probe";

/** Returns the reason in the error of a dry run, without the pod, which the user does not know. */
export function shortRefusal(message: string): string {
  const reason = message
    .replace(`pods "${TRIED_POD}" is forbidden: `, "")
    .replace(`Pod "${TRIED_POD}" is`, "the pod is");
  // Pod Security follows each violation with a long explanation in parentheses.
  const isLong = reason.startsWith("violates PodSecurity");
  return quotable(isLong ? reason.replace(/ \([^()]*\)/g, "") : reason);
}
