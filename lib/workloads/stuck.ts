/** Finds the claims that are stuck, and the objects of any kind that keep getting warnings. */
import { eachObject, IDENTITY_FIELDS, type Metadata, TYPES } from "$lib/kube/mod.ts";
import { Workload_Symptom as Symptom } from "$proto/cluster/cluster_pb.ts";
import { EVENT_FIELDS, type KubeEvent, summarizeEvent } from "./evidence.ts";
import { terminatingReason } from "./explain_pod.ts";
import { isValidReference } from "./owners.ts";
import type { Scan } from "./scan.ts";
import { failingObject, STUCK_MS, type Suspect } from "./suspect.ts";

const MAX_MEMORY = 4 * 1024 * 1024;

interface Claim {
  readonly metadata: Metadata;
  readonly spec?: { readonly storageClassName?: string };
  readonly status?: { readonly phase?: string };
}

const CLAIM = "PersistentVolumeClaim";
/** The scheduler sets this annotation when a claim gets its first consumer. */
const SELECTED_NODE = "volume.kubernetes.io/selected-node";
const CLAIM_FIELDS = {
  metadata: { ...IDENTITY_FIELDS, finalizers: true, annotations: { [SELECTED_NODE]: true } },
  spec: { storageClassName: true },
  status: { phase: true },
} as const;

export async function stuckClaims(scan: Scan, nowMs: number): Promise<Suspect[]> {
  const suspects = scan.collector<Suspect>("claims", MAX_MEMORY);
  let delayedClasses: string[] | undefined;
  for await (const claim of scan.each<Claim>(TYPES.persistentVolumeClaims, CLAIM_FIELDS)) {
    const { metadata, spec: { storageClassName = "" } = {}, status: { phase } = {} } = claim;
    const { namespace = "", uid, creationTimestamp = "", deletionTimestamp } = metadata;
    const sinceMs = Date.parse(deletionTimestamp ?? creationTimestamp);
    if (deletionTimestamp) {
      const failure = { reason: terminatingReason(metadata), sinceMs };
      const workload = failingObject(CLAIM, metadata, Symptom.TERMINATING, failure, nowMs);
      if (nowMs - sinceMs >= STUCK_MS) suspects.add(namespace, { workload });
    } else if (phase !== "Bound") {
      delayedClasses ??= await classesThatWait(scan);
      const hasConsumer = metadata.annotations?.[SELECTED_NODE] !== undefined;
      if (!hasConsumer && delayedClasses.includes(storageClassName)) continue;
      const starting = nowMs - sinceMs < STUCK_MS;
      const failure = { reason: "no volume is bound to the claim", vague: true, starting, sinceMs };
      const workload = failingObject(CLAIM, metadata, Symptom.UNBOUND, failure, nowMs);
      suspects.add(namespace, { workload, eventsOf: uid });
    }
  }
  return suspects.items();
}

/** Returns the storage classes whose claims stay pending until a pod uses them. */
async function classesThatWait({ kube, call }: Scan): Promise<string[]> {
  type StorageClass = { readonly metadata: Metadata; readonly volumeBindingMode?: string };
  const fields = { metadata: { name: true }, volumeBindingMode: true } as const;
  const classes = eachObject<StorageClass>(kube, TYPES.storageClasses, {}, { ...call, fields });
  return (await Array.fromAsync(classes))
    .filter(({ volumeBindingMode }) => volumeBindingMode === "WaitForFirstConsumer")
    .map(({ metadata }) => metadata.name);
}

/** The current state of these kinds is checked, which is more reliable than their Events. */
const CHECKED_KINDS = "Pod Node Deployment StatefulSet DaemonSet Job Service Endpoints".split(" ");
/**
 * Clients record a repeated Event at least every five minutes. A controller that cannot create an
 * object retries at least every 1,000 seconds.
 */
const CURRENT_MS = { warning: 6 * 60_000, failedCreate: 20 * 60_000 } as const;

/** Returns the objects with a warning that has been repeated and is recent. */
export async function repeatedWarnings(scan: Scan, nowMs: number): Promise<Suspect[]> {
  const suspects = scan.collector<Suspect>("warnings", MAX_MEMORY);
  const ofOtherKinds = CHECKED_KINDS.map((kind) => `involvedObject.kind!=${kind}`);
  // A CronJob warns about each run that a user starts by hand.
  const terms = ["type=Warning", "reason!=UnexpectedJob", ...ofOtherKinds];
  for await (const event of scan.each<KubeEvent>(TYPES.events, EVENT_FIELDS, terms)) {
    const { metadata: { namespace = "" }, involvedObject: controller, count = 1, series } = event;
    const { reason, message, firstMs, atMs } = summarizeEvent(event);
    const currentMs = reason === "FailedCreate" ? CURRENT_MS.failedCreate : CURRENT_MS.warning;
    const isCurrent = (series?.count ?? count) > 1 && nowMs - atMs < currentMs;
    if (!isCurrent || !isValidReference(controller)) continue;
    const { kind, name } = controller;
    const failure = { reason: message, sinceMs: firstMs };
    const workload = failingObject(kind, { namespace, name }, Symptom.WARNINGS, failure, nowMs);
    suspects.add(namespace, { workload, controller, lastSeenMs: atMs });
  }
  return suspects.items();
}
