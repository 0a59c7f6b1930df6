/** Applies objects with server-side apply, and keeps what users have changed in them. */
import {
  conflictingFields,
  describeObject,
  FIELD_MANAGER,
  hasReason,
  type KubeClient,
  type KubeObject,
  withoutField,
} from "$lib/kube/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { currentObject } from "./cluster.ts";

/** This time limit is long, because a starting API server is slow. */
const APPLY_TIMEOUT_MS = 30_000;

/**
 * Returns those of the conflicting `fields` that another client has really changed. A client also
 * owns a field if it has only put our `previous` value back, as `kubectl rollout undo` and an
 * undone upgrade do. Keeping such a field would stop every later change of it.
 */
async function changedFields(
  api: Pick<KubeClient, "apply">,
  fields: readonly string[],
  previous: KubeObject,
  signal: AbortSignal,
): Promise<string[]> {
  const options = { manager: FIELD_MANAGER, dryRun: true, signal, timeoutMs: APPLY_TIMEOUT_MS };
  const differing = await api.apply(previous, options).then(
    (): string[] => [],
    (error: unknown) => {
      const conflicts = conflictingFields(error);
      if (conflicts.length === 0) throw error;
      return conflicts;
    },
  );
  const isNew = (path: string) => withoutField(previous, path) === undefined;
  return fields.filter((path) => differing.includes(path) || isNew(path));
}

/**
 * Applies an object without the fields that other clients have changed. Returns the paths of these
 * fields.
 *
 * @throws {KubeError}
 */
async function applyOwnFields(
  api: Pick<KubeClient, "apply">,
  object: KubeObject,
  previous: KubeObject | undefined,
  signal: AbortSignal,
): Promise<string[]> {
  const options = { manager: FIELD_MANAGER, signal, timeoutMs: APPLY_TIMEOUT_MS };
  try {
    await api.apply(object, options);
    return [];
  } catch (error) {
    const conflicts = conflictingFields(error);
    if (conflicts.length === 0) throw error;
    const fields = previous ? await changedFields(api, conflicts, previous, signal) : conflicts;
    const force = fields.length < conflicts.length;
    const others = fields.reduce<unknown>((left, path) => withoutField(left, path) ?? left, object);
    await api.apply(others as KubeObject, { ...options, force }).catch((fault: unknown) => {
      // The other fields can be invalid with the changes, such as `rollingUpdate` with the strategy
      // Recreate.
      throw hasReason(fault, "Invalid") ? error : fault;
    });
    return fields;
  }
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
 * @param previous earlier versions of objects, whose values do not count as changes of a user
 * @throws {Error} with all objects that failed
 */
export async function applyObjects(
  api: Pick<KubeClient, "apply">,
  objects: readonly KubeObject[],
  signal: AbortSignal,
  previous: readonly KubeObject[] = [],
): Promise<string[]> {
  const kept: string[] = [];
  const faults: string[] = [];
  for (const object of objects) {
    signal.throwIfAborted();
    const current = currentObject(object);
    if (!current) {
      kept.push(
        `${describeObject(object)} is skipped: Kubernetes no longer has ${object.apiVersion} ` +
          `${object.kind}; use a newer manifest`,
      );
      continue;
    }
    const earlier = previous.find((one) => describeObject(one) === describeObject(object));
    try {
      const fields = await applyOwnFields(api, current, earlier, signal).catch((error: unknown) => {
        const former = formerDnsService(current, error);
        if (!former) throw error;
        return applyOwnFields(api, former, undefined, signal);
      });
      if (fields.length > 0) {
        kept.push(
          `${describeObject(object)}: kept the changes of other clients to ${fields.join(", ")}`,
        );
      }
    } catch (error) {
      signal.throwIfAborted();
      const reason = messageOf(error);
      if (!hasReason(error, "Conflict")) faults.push(reason);
      else kept.push(`${describeObject(object)} stays as it is: ${reason}`);
    }
  }
  if (faults.length === 0) return kept;
  throw new ProblemError({ code: "manifest.applyFailed", subject: "", detail: faults.join("; ") });
}
