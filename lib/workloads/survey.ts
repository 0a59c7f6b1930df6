/** Finds the failing objects of all kinds for `talosctl why`. No rollout depends on this. */
import { create } from "@bufbuild/protobuf";
import { type KubeCall, type Pod, quotable, workloadId } from "$lib/kube/mod.ts";
import {
  type FailingPod,
  OwnerSchema,
  type Workload,
  Workload_Symptom as Symptom,
  type Workloads,
  WorkloadsRequest_Changes as Changes,
} from "$proto/cluster/cluster_pb.ts";
import { ActingObjects } from "./changes.ts";
import { Dependencies } from "./dependencies.ts";
import { Evidence } from "./evidence.ts";
import { exemptNamespaces } from "./exempt.ts";
import { explain, toUnavailable, type Unavailable } from "./explain.ts";
import { workloadTimes } from "./history.ts";
import {
  collectors,
  EXPLAIN_MS,
  explainAll,
  type Kube,
  type Request,
  withinAnswer,
  withTimeout,
} from "./limits.ts";
import { controllerOf, type FoundOwner, Owners } from "./owners.ts";
import { readPodGroups } from "./pod_groups.ts";
import { Scan } from "./scan.ts";
import { type PodTraits, references } from "./selection.ts";
import { labeled, type LabeledWorkload, lacksAddress, readServices } from "./services.ts";
import { repeatedWarnings, stuckClaims } from "./stuck.ts";
import { MAX_ALIKE, type Suspect } from "./suspect.ts";
import { eachWorkload, mayBeFailing, secondsSince, summarize } from "./workload.ts";

export type Failures = Pick<Workloads, "workloads" | "skipped" | "changes" | "checked">;

/** The API server reads all Events to find the warnings, which a tenant can make slow. */
const WARNINGS_MS = 5_000;
const MAX_LABELS_MEMORY = 32 * 1024 * 1024;
/** How many webhook configurations and Secrets are named for a workload. */
const MAX_NAMED = 8;
/** An operator can take this long to create the first pod for a new object. */
const OPERATOR_MS = 600_000;

/** @throws {Error} if a list of the whole cluster cannot be read */
export async function readFailures(
  kube: Kube,
  { withExempt, changes }: Request,
  call: KubeCall,
): Promise<Failures> {
  const nowMs = Date.now();
  const exempt = await exemptNamespaces(kube, call);
  const options = { exempt: withExempt ? [] : exempt };
  const scan = new Scan(kube, call, options);
  const { skipped } = scan;
  const eventScan = new Scan(kube, withTimeout(call, WARNINGS_MS), options);
  const found = await findSuspects(scan, eventScan, nowMs);
  const suspects = [...found.unavailable, ...found.others];
  const dependencies = await Dependencies.find(scan, { ...found, suspects }, nowMs);

  const limited = withTimeout(call, EXPLAIN_MS);
  const evidence = new Evidence(kube, limited, skipped);
  const sources = { evidence, owners: new Owners(kube, limited), dependencies, nowMs };
  const namespaces = [...suspects.map(({ workload }) => workload), ...dependencies.brokenServices]
    .map(({ namespace }) => namespace);
  const wantsChanges = changes === Changes.ALWAYS ||
    changes === Changes.ON_FAILURE && namespaces.length > 0;
  const [acting, explained] = await Promise.all([
    wantsChanges ? ActingObjects.read(kube, namespaces, limited, skipped) : undefined,
    explainAll(suspects, (suspect) => explainSuspect(suspect, sources), skipped),
  ]);
  call.signal?.throwIfAborted();

  const latest = (workload: Workload) => explained.get(workload) ?? workload;
  const others = found.others.map(({ workload }) => latest(workload)).filter(isConfirmed);
  const all = dependencies.withCauses([...found.workloads.map(latest), ...others]);
  const traitsOf = failingTraits(suspects);
  const annotated = all.map((workload) => {
    const pods = traitsOf(workload);
    return pods && acting ? withActingObjects(workload, pods, acting) : workload;
  });
  const workloads = withinAnswer(annotated, skipped);
  const failing = workloads.flatMap((workload, index) => {
    const pods = traitsOf(workload);
    return pods ? [[index, pods] as const] : [];
  });
  return {
    workloads,
    skipped: skipped.list(exempt),
    changes: acting?.changes(failing, found.systemReferences, nowMs) ?? [],
    checked: found.checked,
  };
}

/** Returns a function that looks up the traits of a workload's pods, if any of them is failing. */
function failingTraits(suspects: readonly Suspect[]) {
  const byId = new Map(suspects.map(({ workload, details }) => [workloadId(workload), details]));
  return (workload: Workload): PodTraits | undefined =>
    workload.failing.length > 0 ? byId.get(workloadId(workload))?.pods : undefined;
}

/** Reads the objects. `others` are the suspects that aren't among `workloads`. */
async function findSuspects(scan: Scan, eventScan: Scan, nowMs: number) {
  // A warning alone is never a serious problem, so the request succeeds without them.
  const readingWarnings = repeatedWarnings(eventScan, nowMs).catch(() => undefined);
  const groups = await readPodGroups(scan, nowMs);
  const { summaries, suspects } = collectors(scan);
  const labels = scan.collector<LabeledWorkload>("workloads", MAX_LABELS_MEMORY);
  const systemReferences = new Set<string>();
  for await (const object of eachWorkload(scan)) {
    const workload = summarize(object, nowMs);
    const { namespace } = workload;
    if (namespace === "kube-system") {
      for (const name of references(object.spec.template.spec)) systemReferences.add(name);
    }
    summaries.add(namespace, workload);
    labels.add(namespace, labeled(workload, object.spec.template));
    if (!mayBeFailing(workload) && !groups.recurring.has(workloadId(workload))) continue;
    const controller = controllerOf(object.metadata);
    suspects.add(namespace, { workload, details: toUnavailable(object), controller });
  }
  const workloads = summaries.items();
  const services = await readServices(scan);
  const claims = await stuckClaims(scan, nowMs);
  const pending = services.flatMap((service) => lacksAddress(service, nowMs));
  const warnings = await readingWarnings;
  const hasAllWarnings = warnings !== undefined && eventScan.skipped.list().length === 0;
  return {
    workloads,
    unavailable: suspects.items(),
    others: distinct([...groups.suspects, ...claims, ...pending, ...warnings ?? []]),
    services,
    labeled: labels.items(),
    systemReferences,
    checked: [...groups.hasAllPods ? ["restarts"] : [], ...hasAllWarnings ? ["warnings"] : []],
  };
}

interface Sources {
  readonly evidence: Evidence;
  readonly owners: Owners;
  readonly dependencies: Dependencies;
  readonly nowMs: number;
}

/** Returns a suspect's entry with the reasons. Its `failing` is empty if it doesn't fail. */
async function explainSuspect(suspect: Suspect, sources: Sources): Promise<Workload> {
  const { evidence, owners } = sources;
  const { details, controller, eventsOf } = suspect;
  const { namespace, failing: [failure] } = suspect.workload;
  const chain = await owners.chain(namespace, controller);
  const top = chain.at(-1);
  const owner = top && { kind: top.kind, name: top.metadata.name, resource: top.resource };
  const workload = { ...suspect.workload, ...owner && { owner: create(OwnerSchema, owner) } };
  if (isOutdated(suspect, chain)) return { ...workload, failing: [] };
  if (details) return await explainPods(workload, details, top, sources);
  const event = eventsOf ? await evidence.event(namespace, eventsOf) : undefined;
  if (!failure || !event) return workload;
  const quotation = failure.vague ? { reason: event.message } : { notes: event.message };
  return { ...workload, failing: [{ ...failure, ...quotation, vague: false }] };
}

/** Returns a workload's entry with its failing pods. `top` is their top-level controller. */
async function explainPods(
  workload: Workload,
  details: Unavailable,
  top: FoundOwner | undefined,
  { evidence, dependencies, nowMs }: Sources,
): Promise<Workload> {
  const follow = (failure: FailingPod, pod?: Pod) => dependencies.link(details.pods, failure, pod);
  const dated = typeof details.source === "string" ? details : withTimesOf(top, details);
  const options = { withRecurring: true, follow };
  const explained = await explain(dated, workload, evidence, nowMs, options);
  const readyNodes = [...workload.readyNodes, ...explained.readyNodes];
  const isFailedRun = top?.kind === "CronJob" && workload.symptom === Symptom.RUN_FAILED;
  const seconds = isFailedRun ? secondsSince(await firstFailedRunMs(top, evidence), nowMs) : 0;
  const failing = explained.failing
    .map((pod) => ({ ...pod, ageSeconds: Math.max(pod.ageSeconds, seconds) }));
  return { ...workload, ...explained, failing, readyNodes };
}

/** A CronJob deletes its older failed Jobs, but its Events record when it started each one. */
async function firstFailedRunMs({ metadata, status }: FoundOwner, evidence: Evidence) {
  const succeededMs = Date.parse(status?.lastSuccessfulTime ?? "") || 0;
  const starts = (await evidence.search(metadata.namespace ?? "", metadata.uid))
    .filter(({ reason, firstMs }) => reason === "SuccessfulCreate" && firstMs > succeededMs);
  return Math.min(...starts.map(({ firstMs }) => firstMs));
}

function withActingObjects(workload: Workload, pods: PodTraits, acting: ActingObjects): Workload {
  const missing = workload.failing.find(({ name }) => name === "");
  const webhooks = missing ? acting.webhookConfigurations(pods, missing.reason) : [];
  const secrets = pods.references.filter((name) => name.startsWith("secret/"));
  return {
    ...workload,
    webhookConfigurations: webhooks.slice(0, MAX_NAMED),
    secrets: secrets.slice(0, MAX_NAMED).map(quotable),
  };
}

/** Without an owner, the object that a warning is about wasn't found. */
function isConfirmed({ failing, symptom, owner }: Workload): boolean {
  return failing.length > 0 && (symptom !== Symptom.WARNINGS || owner !== undefined);
}

/** Keeps one suspect for each object, and only the latest of those with the same minor symptom. */
function distinct(suspects: readonly Suspect[]): Suspect[] {
  const lastSeen = ({ lastSeenMs = Number.MAX_SAFE_INTEGER }: Suspect) => lastSeenMs;
  const latestFirst = suspects.toSorted((a, b) => lastSeen(b) - lastSeen(a));
  const firsts = [...Map.groupBy(latestFirst, ({ workload }) => workloadId(workload)).values()]
    .flatMap(([first]) => first ?? []);
  const alike = Map.groupBy(firsts, ({ workload }) => `${workload.namespace} ${workload.symptom}`);
  return [...alike.values()].flatMap((group) =>
    group.filter(({ workload }, at) => at < MAX_ALIKE || workload.symptom === Symptom.UNAVAILABLE)
  );
}

/** Whether the objects in `chain` show that a recorded failure no longer matters. */
function isOutdated({ workload, lastSeenMs }: Suspect, chain: readonly FoundOwner[]): boolean {
  if (lastSeenMs === undefined) return false;
  const isLater = (time = "") => Date.parse(time) > lastSeenMs;
  const isOver = ({ metadata, spec, status }: FoundOwner) =>
    metadata.deletionTimestamp || spec?.suspend === true || spec?.replicas === 0 ||
    isLater(status?.lastSuccessfulTime);
  if (chain.some(isOver)) return true;
  if (workload.symptom !== Symptom.WARNINGS) return false;
  // A controller writes a new status when it recovers. A Deployment reports for its ReplicaSets.
  const [object, parent] = chain;
  const writes = (object?.metadata.managedFields ?? []).filter(({ subresource }) => subresource);
  return parent?.kind === "Deployment" ||
    writes.some(({ time = "" }) => Date.parse(time) > lastSeenMs + STATUS_DELAY_MS);
}

/** A controller writes the status that belongs to a warning within this time. */
const STATUS_DELAY_MS = 2_000;

/** Takes the times of creation and of the last edit from the top-level controller of some pods. */
function withTimesOf(top: FoundOwner | undefined, details: Unavailable): Unavailable {
  if (!top) return details;
  const times = workloadTimes({ metadata: top.metadata });
  const isFirst = details.times.createdMs - times.createdMs < OPERATOR_MS;
  return isFirst ? details : { ...details, times };
}
