/** Reads the workloads of a cluster. A failure with one of them concerns only that one. */
import { toBinary } from "@bufbuild/protobuf";
import { UnreachableError } from "$lib/http/mod.ts";
import {
  isOver,
  type KubeCall,
  type KubeClient,
  KubeError,
  lastCrashMs,
  type Oversized,
  ownerOf,
  type Pod,
  quotable,
  TYPES,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  type Workload,
  type Workloads,
  WorkloadSchema,
  type WorkloadsRequest,
  WorkloadsRequest_Changes as Changes,
} from "$proto/cluster/cluster_pb.ts";
import { ActingObjects } from "./changes.ts";
import { droppedFields } from "./dropped_fields.ts";
import { Evidence } from "./evidence.ts";
import { eachOutside, exemptNamespaces } from "./exempt.ts";
import { explain, toUnavailable, type Unavailable } from "./explain.ts";
import { references } from "./selection.ts";
import { interleave, SkippedObjects } from "./skipped.ts";
import {
  eachWorkload,
  hasUnavailableReplicas,
  secondsSince,
  summarize,
  workloadId,
  type WorkloadObject,
} from "./workload.ts";

type Kube = Pick<KubeClient, "list" | "listMetadata" | "find" | "text" | "create">;

type Request = Partial<Omit<WorkloadsRequest, "$typeName">>;

export type WorkloadList = Pick<Workloads, "workloads" | "skipped">;

/** How many workloads get reasons, and how many of them are read at once. */
const MAX_EXPLAINED = 200;
const AT_ONCE = 4;
const MAX_WEBHOOKS = 8;
/** The time for all reasons. `talosctl why` waits 20 seconds for the answer. */
const EXPLAIN_MS = 15_000;
/** The size of all workloads in the answer. Clients accept messages of 4 MiB. */
const MAX_ANSWER_BYTES = 3 * 1024 * 1024;

/**
 * Returns the workloads, and the objects that were left out. Pods and Events are read only if the
 * request needs them.
 *
 * @throws {Error} if a list of the whole cluster cannot be read
 */
export async function readWorkloads(
  kube: Kube,
  request: Request,
  call: KubeCall,
): Promise<WorkloadList & Pick<Workloads, "changes">> {
  const skipped = new SkippedObjects();
  try {
    return { ...await readAll(kube, request, skipped, call), skipped: skipped.list() };
  } catch (cause) {
    // Many large objects are what makes a list slow.
    const [large] = skipped.list();
    const hint = large ? `; it had met large objects such as ${large.object}` : "";
    throw new Error(`${messageOf(cause)}${hint}`, { cause });
  }
}

async function readAll(
  kube: Kube,
  { restarts, reasons, admission, withExempt, changes = Changes.NEVER }: Request,
  skipped: SkippedObjects,
  call: KubeCall,
): Promise<Pick<Workloads, "workloads" | "changes">> {
  const nowMs = Date.now();
  const exempt = withExempt ? [] : await exemptNamespaces(kube, call);
  const workloads = new Map<string, Workload>();
  const unavailable: [Unavailable, Workload][] = [];
  const systemReferences = new Set<string>();
  for await (const object of eachWorkload(kube, exempt, call)) {
    const workload = summarize(object, nowMs);
    workloads.set(workloadId(workload), workload);
    skipped.addIfOversized(workload.namespace, workloadId(workload), object);
    if (workload.namespace === "kube-system") {
      for (const name of references(object.spec.template.spec)) systemReferences.add(name);
    }
    if (admission && workload.ready > 0) Object.assign(workload, await tryPod(kube, object, call));
    // A Deployment keeps its old pods while the new ones fail.
    const canFail = hasUnavailableReplicas(workload) || workload.updating;
    if (reasons && canFail) unavailable.push([toUnavailable(object), workload]);
  }
  if (restarts) {
    await addRestarts(workloads, eachOutside(exempt, kube, TYPES.pods, call), skipped, nowMs);
  }
  const late = AbortSignal.timeout(EXPLAIN_MS);
  const signal = call.signal ? AbortSignal.any([call.signal, late]) : late;
  const wantsChanges = changes === Changes.ALWAYS ||
    changes === Changes.ON_FAILURE && unavailable.length > 0;
  const namespaces = unavailable.map(([{ namespace }]) => namespace);
  const [acting] = await Promise.all([
    wantsChanges ? ActingObjects.read(kube, namespaces, { ...call, signal }, skipped) : undefined,
    addReasons(unavailable, new Evidence(kube, { ...call, signal }, skipped), nowMs),
  ]);
  call.signal?.throwIfAborted();
  const explained = unavailable.filter(([, workload]) => workload.failing.length > 0);
  if (acting) addWebhooks(explained, acting);
  const listed = withinAnswer([...workloads.values()], skipped);
  const failing = explained.map(([{ pods }, workload]) => [listed.indexOf(workload), pods] as const)
    .filter(([index]) => index >= 0);
  return { workloads: listed, changes: acting?.changes(failing, systemReferences, nowMs) ?? [] };
}

function addWebhooks(explained: readonly [Unavailable, Workload][], acting: ActingObjects): void {
  for (const [{ pods }, workload] of explained) {
    const missing = workload.failing.find(({ name }) => name === "");
    if (!missing) continue;
    const configurations = acting.webhookConfigurations(pods, missing.reason);
    workload.webhookConfigurations = configurations.slice(0, MAX_WEBHOOKS);
  }
}

async function addRestarts(
  workloads: ReadonlyMap<string, Workload>,
  pods: AsyncIterable<Pod>,
  skipped: SkippedObjects,
  nowMs: number,
): Promise<void> {
  for await (const pod of pods) {
    const { namespace = "", name } = pod.metadata;
    skipped.addIfOversized(namespace, `Pod ${namespace}/${name}`, pod);
    const workload = workloads.get(ownerOf(pod));
    const crashMs = isOver(pod) ? undefined : lastCrashMs(pod);
    if (!workload || crashMs === undefined) continue;
    const seconds = secondsSince(crashMs, nowMs);
    workload.restartAgeSeconds = Math.min(seconds, workload.restartAgeSeconds ?? Infinity);
  }
}

/** Adds their failing pods to the workloads. The namespaces take turns. */
async function addReasons(
  unavailable: readonly (readonly [Unavailable, Workload])[],
  evidence: Evidence,
  nowMs: number,
): Promise<void> {
  const skip = (workload: Workload, why: string) => {
    const { namespace, ready, wanted } = workload;
    const reason = `it has ${ready} of ${wanted} pods ready, which were not read: ${why}`;
    evidence.skipped.add(namespace, workloadId(workload), reason);
  };
  const ordered = interleave(unavailable, ([{ namespace }]) => namespace);
  const queue = ordered.slice(0, MAX_EXPLAINED).values();
  await Promise.all(Array.from({ length: AT_ONCE }, async () => {
    for (const [object, workload] of queue) {
      try {
        Object.assign(workload, await explain(object, workload, evidence, nowMs));
      } catch (error) {
        skip(workload, messageOf(error));
      }
    }
  }));
  for (const [, workload] of ordered.slice(MAX_EXPLAINED)) skip(workload, "too many others fail");
}

/** Returns the workloads that fit into the answer, in their order. The namespaces take turns. */
export function withinAnswer(workloads: readonly Workload[], skipped: SkippedObjects): Workload[] {
  const skip = (workload: Workload, reason: string) =>
    skipped.add(workload.namespace, workloadId(workload), reason);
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
    const options = { ...call, dryRun: true };
    const stored = await kube.create<Pod & Oversized>(TYPES.pods, { namespace }, pod, options);
    // A pod that was cut to the limits lacks fields anyway.
    if (stored.originalLength !== undefined) return { admitted: true };
    return { admitted: true, droppedFields: droppedFields(template.spec, stored.spec) };
  } catch (error) {
    // A webhook that hangs for this pod keeps it from starting, too.
    const hasTimedOut = error instanceof UnreachableError && error.isTimeout;
    if (!(error instanceof KubeError) && !hasTimedOut) throw error;
    // A quota that is used up has room again when a pod is replaced.
    if (error.message.includes("exceeded quota")) return {};
    return { refusal: shortRefusal(error.message) };
  }
}

/** The name of the pod in a dry run. */
const TRIED_POD = "talos-probe";

/** Returns the reason in the error of a dry run, without the pod, which the user does not know. */
export function shortRefusal(message: string): string {
  const reason = message.replace(/^Cannot create in \S+ /, "")
    .replace(`pods "${TRIED_POD}" is forbidden: `, "")
    .replace(`Pod "${TRIED_POD}" is`, "the pod is");
  // Pod Security follows each violation with a long explanation in parentheses.
  const isLong = reason.startsWith("violates PodSecurity");
  return quotable(isLong ? reason.replace(/ \([^()]*\)/g, "") : reason);
}
