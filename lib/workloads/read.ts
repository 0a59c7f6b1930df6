/** Reads the workloads of a cluster. A failure with one of them concerns only that one. */
import { toBinary } from "@bufbuild/protobuf";
import { UnreachableError } from "$lib/http/mod.ts";
import {
  isOver,
  type KubeCall,
  type KubeClient,
  KubeError,
  lastCrashMs,
  NamespaceShares,
  NOT_ENDED,
  ownerOf,
  type Pod,
  podFields,
  quotable,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  type Workload,
  Workload_Symptom as Symptom,
  type Workloads,
  WorkloadSchema,
  type WorkloadsRequest,
  WorkloadsRequest_Changes as Changes,
} from "$proto/cluster/cluster_pb.ts";
import { ActingObjects } from "./changes.ts";
import { droppedFields } from "./dropped_fields.ts";
import { Evidence } from "./evidence.ts";
import { exemptNamespaces } from "./exempt.ts";
import { explain, toUnavailable } from "./explain.ts";
import { controllerOf, Owners } from "./owners.ts";
import { addProbeFailures } from "./probe_failures.ts";
import { Scan } from "./scan.ts";
import { references } from "./selection.ts";
import { interleave, type SkippedObjects } from "./skipped.ts";
import { Survey } from "./survey.ts";
import type { Suspect } from "./suspect.ts";
import {
  eachWorkload,
  hasUnavailableReplicas,
  secondsSince,
  summarize,
  type WorkloadObject,
} from "./workload.ts";

type Kube = Pick<KubeClient, "list" | "listMetadata" | "find" | "text" | "create" | "typeOf">;

type Request = Partial<Omit<WorkloadsRequest, "$typeName">>;

export type WorkloadList = Pick<Workloads, "workloads" | "skipped">;

/** How many workloads get reasons, and how many of them are read at once. */
const MAX_EXPLAINED = 200;
const AT_ONCE = 4;
const MAX_WEBHOOKS = 8;
/** The time for all reasons. `talosctl why` waits 20 seconds for the answer. */
const EXPLAIN_MS = 15_000;
const PROBES_MS = 4_000;
/** The size of all workloads in the answer. Clients accept messages of 4 MiB. */
const MAX_ANSWER_BYTES = 3 * 1024 * 1024;
/** The memory for the summaries of about 30,000 workloads, and for the details of failing ones. */
const MAX_MEMORY = { all: 64 * 1024 * 1024, unavailable: 8 * 1024 * 1024 } as const;

/**
 * Returns the workloads, and the objects that were left out. Pods and Events are read only if the
 * request needs them.
 *
 * @throws {Error} if a list of the whole cluster cannot be read
 */
export async function readWorkloads(
  kube: Kube,
  { restarts, probes, reasons, admission, withExempt, allKinds, changes = Changes.NEVER }: Request,
  call: KubeCall,
): Promise<WorkloadList & Pick<Workloads, "changes" | "checked">> {
  const nowMs = Date.now();
  const exempt = await exemptNamespaces(kube, call);
  const options = { exempt: withExempt ? [] : exempt };
  const scan = new Scan(kube, call, options);
  const { skipped } = scan;
  const survey = allKinds && reasons ? await Survey.start(scan, options.exempt, nowMs) : undefined;
  const summaries = scan.collector<Workload>("workloads", MAX_MEMORY.all);
  const details = new NamespaceShares<Suspect>(
    MAX_MEMORY.unavailable,
    (namespace) => skipped.add(namespace, `Namespace ${namespace}`, "too many failing workloads"),
  );
  const systemReferences = new Set<string>();
  for await (const object of eachWorkload(scan)) {
    const workload = summarize(object, nowMs);
    const { namespace } = workload;
    if (namespace === "kube-system") {
      for (const name of references(object.spec.template.spec)) systemReferences.add(name);
    }
    if (admission && workload.ready > 0) {
      if (object.isTruncated) skipped.addTruncated(namespace, workloadId(workload));
      else Object.assign(workload, await tryPod(kube, object, call));
    }
    summaries.add(namespace, workload);
    survey?.addWorkload(workload, object.spec.template);
    // A Deployment keeps its old pods while the new ones fail.
    const canFail = hasUnavailableReplicas(workload) || workload.updating ||
      survey?.hasRecurringFailure(workload);
    if (!reasons || !canFail) continue;
    const controller = survey && controllerOf(object.metadata);
    details.add(namespace, { workload, details: toUnavailable(object), controller });
  }
  const workloads = summaries.items();
  if (restarts) await addRestarts(workloads, scan, nowMs);
  if (probes) {
    // Events are only a hint, so a namespace with too many of them must not stop a rollout.
    const signal = AbortSignal.any([AbortSignal.timeout(PROBES_MS), call.signal ?? []].flat());
    const eventScan = new Scan(kube, { ...call, signal }, { exempt, slowMs: PROBES_MS / 4 });
    await addProbeFailures(workloads, eventScan, nowMs).catch(() => {});
  }
  const unavailable = details.items();
  const suspects = [...unavailable, ...await survey?.findOthers(unavailable) ?? []];
  const late = AbortSignal.timeout(EXPLAIN_MS);
  const limited = { ...call, signal: call.signal ? AbortSignal.any([call.signal, late]) : late };
  const evidence = new Evidence(kube, limited, skipped);
  const owners = new Owners(kube, limited);
  const explainOne = async (suspect: Suspect) => {
    const { workload, details } = suspect;
    if (survey) await survey.explain(suspect, evidence, owners);
    else if (details) Object.assign(workload, await explain(details, workload, evidence, nowMs));
  };
  const wantsChanges = changes === Changes.ALWAYS ||
    changes === Changes.ON_FAILURE && suspects.length > 0;
  const namespaces = suspects.map(({ workload }) => workload.namespace);
  const [acting] = await Promise.all([
    wantsChanges ? ActingObjects.read(kube, namespaces, limited, skipped) : undefined,
    addReasons(suspects, explainOne, skipped),
  ]);
  call.signal?.throwIfAborted();
  const explained = suspects.filter(({ workload }) => workload.failing.length > 0);
  if (acting) addWebhooks(explained, acting);
  const listed = withinAnswer([...workloads, ...survey?.failures() ?? []], skipped);
  const failing = explained.flatMap(({ workload, details }) => {
    const index = listed.indexOf(workload);
    return details && index >= 0 ? [[index, details.pods] as const] : [];
  });
  return {
    workloads: listed,
    skipped: skipped.list(exempt),
    changes: acting?.changes(failing, systemReferences, nowMs) ?? [],
    checked: survey?.checked ?? [],
  };
}

function addWebhooks(explained: readonly Suspect[], acting: ActingObjects): void {
  for (const { workload, details } of explained) {
    const missing = workload.failing.find(({ name }) => name === "");
    if (!missing || !details) continue;
    const configurations = acting.webhookConfigurations(details.pods, missing.reason);
    workload.webhookConfigurations = configurations.slice(0, MAX_WEBHOOKS);
  }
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

/** Explains the suspects, a few at a time. The namespaces take turns. */
async function addReasons(
  suspects: readonly Suspect[],
  explainOne: (suspect: Suspect) => Promise<void>,
  skipped: SkippedObjects,
): Promise<void> {
  const skip = ({ workload }: Suspect, why: string) => {
    const { namespace, ready, wanted } = workload;
    const reason = `${ready} of ${wanted} pods are ready, but the pods were not inspected: ${why}`;
    skipped.add(namespace, workloadId(workload), reason);
  };
  const namespaceOf = ({ workload }: Suspect) => workload.namespace;
  // The other symptoms are minor, so they must not displace a workload or change the exit status.
  const isMinor = ({ workload }: Suspect) => workload.symptom !== Symptom.UNAVAILABLE;
  const ordered = interleave(suspects.filter((one) => !isMinor(one)), namespaceOf);
  const minor = interleave(suspects.filter(isMinor), namespaceOf);
  const queue = [...ordered.slice(0, MAX_EXPLAINED), ...minor.slice(0, MAX_EXPLAINED)];
  const running = new Set<Suspect>();
  await Promise.all(Array.from({ length: AT_ONCE }, async () => {
    while (queue.length > 0) {
      // Other namespaces go first, so that one with slow lists cannot occupy all workers.
      const busy = [...running].map(namespaceOf);
      const index = Math.max(0, queue.findIndex((one) => !busy.includes(namespaceOf(one))));
      const suspect = queue.splice(index, 1)[0]!;
      running.add(suspect);
      await explainOne(suspect).catch((error) => {
        if (!isMinor(suspect)) skip(suspect, messageOf(error));
      });
      running.delete(suspect);
    }
  }));
  for (const suspect of ordered.slice(MAX_EXPLAINED)) {
    skip(
      suspect,
      "too many other workloads are failing",
    );
  }
}

/** Returns the workloads that fit into the answer, in their order. The namespaces take turns. */
export function withinAnswer(workloads: readonly Workload[], skipped: SkippedObjects): Workload[] {
  const skip = (workload: Workload, reason: string) =>
    skipped.addIncomplete(workload.namespace, workloadId(workload), reason);
  const encoded = workloads.flatMap((workload) => {
    try {
      // Its tag and its length take up to four bytes.
      return [{ workload, size: toBinary(WorkloadSchema, workload).length + 4 }];
    } catch (error) {
      skip(workload, messageOf(error));
      return [];
    }
  });
  const ordered = interleave(encoded, ({ workload }) => workload.namespace, ({ size }) => size);
  const fitting = new Set<Workload>();
  let bytes = 0;
  for (const { workload, size } of ordered) {
    bytes += size;
    if (bytes <= MAX_ANSWER_BYTES) fitting.add(workload);
    else skip(workload, "its namespace has too many workloads");
  }
  return workloads.filter((workload) => fitting.has(workload));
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
