/** Applies objects with server-side apply, and keeps what other clients have written to them. */
import { retry } from "$lib/clock/mod.ts";
import { sameValue } from "$lib/cosi/mod.ts";
import {
  conflictingFields,
  CREATED_ANNOTATION,
  describeObject,
  FIELD_MANAGER,
  fieldAt,
  hasReason,
  isCreatedFromManifest,
  type KubeCall,
  type KubeClient,
  type KubeObject,
  withoutField,
} from "$lib/kube/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { base64, limitedList, messageOf, printable } from "$lib/text/mod.ts";
import type { AppliedRecord, AppliedRecords } from "./applied_records.ts";
import { currentObject } from "./cluster.ts";
import { Ownership } from "./ownership.ts";
import { isLeftToTalos } from "./talos_objects.ts";

/** The timeout is long, because a starting API server is slow. */
const APPLY_TIMEOUT_MS = 30_000;
/** How often to start over when an object changes between our read and our write. */
const RACE_RETRIES = { times: 10, pauseMs: 100 } as const;
const MAX_NAMED_FIELDS = 10;

type Api = Pick<KubeClient, "apply" | "find" | "typeOf">;

/** No part of the object can be applied without changing what another client has written. */
export class BlockedError extends Error {
  constructor(fields: readonly string[]) {
    super(`other clients have changed ${fieldList(fields)}`);
  }
}

/** The request that applies a manifest's object. */
interface ApplyPlan {
  readonly object: KubeObject;
  readonly force: boolean;
  /** The manifest's fields that other clients have changed or deleted. */
  readonly kept: readonly string[];
}

/** The inputs of a plan, which the apply then records. */
interface PlanInputs {
  readonly wanted: KubeObject;
  readonly ownership: Ownership;
  readonly record: AppliedRecord | undefined;
}

export function fieldList(fields: readonly string[]): string {
  return printable(limitedList(fields, MAX_NAMED_FIELDS));
}

/**
 * Moves a Secret's `stringData` into `data`. The API server would do that only after it has checked
 * for conflicts, and so would replace another client's values without reporting one.
 */
export function withoutStringData(object: KubeObject): KubeObject {
  const { stringData, ...secret } = object;
  if (object.apiVersion !== "v1" || object.kind !== "Secret" || !stringData) return object;
  const entries = Object.entries(stringData).map(([key, value]) => [key, value ?? ""]);
  const isMap = typeof stringData === "object" && !Array.isArray(stringData);
  // The API server refuses anything else, and explains why.
  if (!isMap || entries.some(([, value]) => typeof value !== "string")) return object;
  return withData(secret, entries.map(([key, value]) => [key, base64(value)]));
}

function withData(secret: KubeObject, entries: readonly [string, unknown][]): KubeObject {
  if (entries.length === 0) return secret;
  return { ...secret, data: { ...secret["data"] as object, ...Object.fromEntries(entries) } };
}

function withMetadata(object: KubeObject, fields: object): KubeObject {
  return { ...object, metadata: { ...object.metadata, ...fields } };
}

/** Plans around the changes that the API server wouldn't report as conflicts. */
function firstPlan(wanted: KubeObject, ownership: Ownership): ApplyPlan {
  const deleted = ownership.deletedFields().filter((path) => fieldAt(wanted, path) !== undefined);
  const wantedValue = (key: string) => fieldAt(wanted, `.data.${key}`);
  // Omitting such a key would delete it if we own it, so we apply its current value.
  const theirValues = [...ownership.unownedSecretValues(wanted)];
  const replaced = theirValues.filter(([key, value]) => (wantedValue(key) ?? value) !== value)
    .map(([key]) => `.data.${key}`);
  const object = withData(deleted.reduce(withoutField, wanted), theirValues);
  return { object, force: false, kept: [...deleted, ...replaced] };
}

/**
 * Uses dry runs to find a request that changes nothing that other clients have written.
 *
 * @throws {BlockedError} if there is none
 */
async function planUpdate(
  api: Api,
  wanted: KubeObject,
  ownership: Ownership,
  call: KubeCall,
): Promise<ApplyPlan> {
  const dryRun = ({ object, force, kept }: ApplyPlan) =>
    api.apply(object, { ...call, manager: FIELD_MANAGER, force, dryRun: true }).catch((error) => {
      // Our other fields may not fit theirs, like `rollingUpdate` with the strategy Recreate.
      throw kept.length > 0 && hasReason(error, "Invalid") ? new BlockedError(kept) : error;
    });
  let plan = firstPlan(wanted, ownership);
  let preview: KubeObject;
  try {
    preview = await dryRun(plan);
  } catch (error) {
    const conflicts = conflictingFields(error);
    if (conflicts.length === 0) throw error;
    const theirs = conflicts.filter((path) => !ownership.isSetBack(path));
    // Forcing would overwrite any conflicting field that we fail to remove from the request.
    if (theirs.some((path) => fieldAt(wanted, path) === undefined)) throw new BlockedError(theirs);
    plan = {
      object: theirs.reduce(withoutField, plan.object),
      force: theirs.length < conflicts.length,
      kept: [...plan.kept, ...theirs],
    };
    preview = await dryRun(plan);
  }
  const lost = ownership.lostFields(preview);
  if (lost.length > 0) throw new BlockedError(lost);
  return plan;
}

/** Returns the object as the cluster has it, or undefined if it doesn't exist. */
export async function findLive(
  api: Pick<Api, "find" | "typeOf">,
  { apiVersion, kind, metadata: { name, namespace = "" } }: KubeObject,
  signal: AbortSignal,
): Promise<KubeObject | undefined> {
  const call = callWith(signal);
  const type = await api.typeOf(apiVersion, kind, call);
  return type && await api.find(type, { name, namespace }, call);
}

function callWith(signal: AbortSignal): KubeCall {
  return { signal, timeoutMs: APPLY_TIMEOUT_MS, isWhole: true };
}

/**
 * Plans the request that applies an object, and changes nothing.
 *
 * @throws {KubeError | BlockedError}
 */
export async function planApply(
  api: Api,
  object: KubeObject,
  live: KubeObject | undefined,
  records: AppliedRecords,
  signal: AbortSignal,
): Promise<ApplyPlan & PlanInputs> {
  const record = live && await records.read(recordName(live));
  const ownership = new Ownership(object, live, record, records.digest);
  const annotations = { ...object.metadata.annotations, [CREATED_ANNOTATION]: "true" };
  // An exported manifest has this annotation even if someone else creates the object.
  const unmarked = withoutField(object, `.metadata.annotations.${CREATED_ANNOTATION}`);
  const wanted = withMetadata(unmarked, {
    ...(!live || isCreatedFromManifest(live)) && { annotations },
    // The plan is only valid for this version of the object.
    resourceVersion: live?.metadata.resourceVersion,
    // A manifest that was exported from a cluster has that cluster's UID.
    uid: undefined,
  });
  const plan: ApplyPlan = live
    ? await planUpdate(api, wanted, ownership, callWith(signal))
    : { object: wanted, force: false, kept: [] };
  return { ...plan, wanted, ownership, record };
}

/**
 * Applies an object without the fields that other clients have changed, and returns their paths.
 * Skips Talos' objects.
 *
 * @throws {KubeError | BlockedError}
 */
export function applyOwnFields(
  api: Api,
  manifest: KubeObject,
  records: AppliedRecords,
  signal: AbortSignal,
): Promise<readonly string[]> {
  const object = withoutStringData(manifest);
  return retryRaces(signal, async () => {
    const live = await findLive(api, object, signal);
    if (await isLeftToTalos(api, object, live, callWith(signal))) return [];
    const plan = await planApply(api, object, live, records, signal);
    const options = { ...callWith(signal), manager: FIELD_MANAGER, force: plan.force };
    const applied = await api.apply(plan.object, options);
    const next = plan.ownership.nextRecord(plan.wanted, applied, plan.kept);
    if (!sameValue(next, plan.record)) await records.write(recordName(applied), next);
    return plan.kept;
  });
}

/** Repeats `work` if an object has changed between its read and its write. */
export function retryRaces<T>(signal: AbortSignal, work: () => Promise<T>): Promise<T> {
  const isRetriable = (error: unknown) => hasReason(error, "Conflict");
  return retry(work, { ...RACE_RETRIES, isRetriable, signal });
}

/** Unlike a UID, this name is reused when an object is recreated, so records don't pile up. */
export function recordName(object: KubeObject): string {
  const [, group = ""] = object.apiVersion.split("/").reverse();
  return `${group}/${describeObject(object)}`;
}

/**
 * Returns the DNS service of an IPv6 cluster under the name that Talos 0.9 gave it, if `error` says
 * that its address is already allocated. Undefined for other objects and errors.
 */
function formerDnsService(object: KubeObject, error: unknown): KubeObject | undefined {
  const { kind, metadata, spec } = object;
  const { clusterIP = "" } = (spec ?? {}) as { readonly clusterIP?: string };
  const isIpv6Dns = kind === "Service" && metadata.name === "kube-dns" && clusterIP.includes(":");
  const isTaken = hasReason(error, "Invalid") && messageOf(error).includes("already allocated");
  return isIpv6Dns && isTaken
    ? { ...object, metadata: { ...metadata, name: "kube-dns-v6" } }
    : undefined;
}

/**
 * Applies objects in order. Keeps fields that a user has changed, and skips kinds that Kubernetes
 * no longer has. Returns a line for each such object. Continues with the next object after an
 * error.
 *
 * @throws {Error} with all objects that failed
 */
export async function applyObjects(
  api: Api,
  objects: readonly KubeObject[],
  signal: AbortSignal,
  records: AppliedRecords,
): Promise<string[]> {
  const apply = (object: KubeObject) => applyOwnFields(api, object, records, signal);
  const kept: string[] = [];
  const faults: string[] = [];
  for (const object of objects) {
    signal.throwIfAborted();
    const current = currentObject(object);
    if (!current) {
      kept.push(
        `${describeObject(object)} was skipped: Kubernetes no longer serves ${object.apiVersion} ` +
          `${object.kind}; use a newer manifest`,
      );
      continue;
    }
    try {
      const fields = await apply(current).catch((error: unknown) => {
        const former = formerDnsService(current, error);
        if (!former) throw error;
        return apply(former);
      });
      if (fields.length > 0) {
        kept.push(
          `${describeObject(object)}: kept other clients' changes to ${fieldList(fields)}`,
        );
      }
    } catch (error) {
      signal.throwIfAborted();
      const reason = messageOf(error);
      if (!(error instanceof BlockedError)) faults.push(reason);
      else kept.push(`${describeObject(object)} was not updated: ${reason}`);
    }
  }
  if (faults.length === 0) return kept;
  throw new ProblemError({ code: "manifest.applyFailed", subject: "", detail: faults.join("; ") });
}
