/** Deletes the objects that a rollout's manifests created, and reports what differs from before. */
import { pollUntil, retry } from "$lib/clock/mod.ts";
import type { KubeClient, KubeObject } from "$lib/kube/mod.ts";
import { messageOf, quoted } from "$lib/text/mod.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import {
  checkedName,
  type CheckedObject,
  checkObjects,
  deleteChecked,
  deleteCommand,
  type ObjectState,
  removeFieldsCommand,
} from "./manifest_objects.ts";
import { type ManifestSnapshot, objectKey } from "./manifest_snapshot.ts";
import { changesText } from "./object_fields.ts";
import { POLL_MS } from "./state.ts";

/** How long to wait for an API server. */
const WAIT_MS = 30_000;
/** How long the nodes get to restore the objects of their previous manifests. */
const RESTORE_MS = 15_000;

const DESCRIPTIONS: readonly (readonly [readonly ObjectState[], string])[] = [
  [["created", "data"], "These objects were created by the manifests and still exist"],
  [
    ["owner"],
    "These objects were created by the manifests and now own existing objects or volumes",
  ],
  [["changed"], "These objects existed before the rollout and have been changed"],
  [["deleted"], "These objects existed before the rollout and have been deleted"],
  [["foreign"], "These objects are new, but were kept because someone else may have created them"],
  [["unknown"], "These objects could not be compared with their state before the rollout"],
  [["unchanged"], "These objects existed before the rollout and are unchanged"],
];

/** The objects of manifests that an undo has not removed or restored. */
export interface Leftovers {
  /** Whether any of them differs from before the rollout, or might. */
  readonly needsUser: boolean;
  readonly lines: readonly string[];
  readonly commands: readonly string[];
}

/** A rollout's manifests, and the state of their objects before it. */
export interface ManifestChange {
  /** The objects of the previous configuration's manifests. The nodes restore these. */
  readonly previous: readonly KubeObject[];
  /** The objects of the manifests that the rollout added or changed. */
  readonly changed: readonly KubeObject[];
  /** Undefined if Kubernetes didn't respond before the rollout. */
  readonly snapshot: ManifestSnapshot | undefined;
}

/**
 * Deletes the objects that the nodes created. It never writes to an older object: only the nodes
 * do, when they apply their previous manifests.
 *
 * @throws {Error} if the API server doesn't respond
 */
export async function undoObjects(
  kube: KubeClient,
  change: ManifestChange,
  { signal, say }: Pick<WaitOptions, "signal" | "say">,
): Promise<Leftovers> {
  const added = addedObjects(change);
  const deleted = new Set<unknown>();
  for (const one of await check(kube, change, signal)) {
    if (one.state !== "created" || !one.found || !added.includes(one.manifest)) continue;
    try {
      await deleteChecked(kube, one.found, { signal });
      deleted.add(one.found.object.metadata["uid"]);
      say(`deleted ${checkedName(one)}`);
    } catch (error) {
      signal.throwIfAborted();
      say(`warning: ${checkedName(one)}: ${quoted(messageOf(error))}`);
    }
  }
  const isRestored = async () => {
    const checked = await checkObjects(kube, change.previous, change.snapshot, { signal });
    return !checked.some(({ state }) => isAltered(state));
  };
  const attempts = { pauseMs: POLL_MS, limitMs: RESTORE_MS, signal };
  await pollUntil(() => isRestored().catch(() => false), attempts);
  const touched = new Set(change.changed.map(objectKey));
  const left = (await check(kube, change, signal)).filter(({ manifest, state, found }) => {
    if (deleted.has(found?.object.metadata["uid"])) return false;
    if (state === "unchanged") return added.includes(manifest);
    return isAltered(state) || touched.has(objectKey(manifest));
  });
  return describe(left);
}

/** Lists the objects that giving the nodes their previous configuration would not restore. */
export async function listLeftovers(
  kube: KubeClient,
  change: ManifestChange,
  signal: AbortSignal,
): Promise<Leftovers> {
  const added = addedObjects(change);
  const checked = await check(kube, change, signal);
  return describe(checked.filter(({ manifest }) => added.includes(manifest)));
}

/** Returns the objects that only the rollout's manifests have. */
function addedObjects({ previous, changed }: ManifestChange): KubeObject[] {
  const known = new Set(previous.map(objectKey));
  return distinct(changed).filter((object) => !known.has(objectKey(object)));
}

function distinct(objects: readonly KubeObject[]): KubeObject[] {
  return [...new Map(objects.map((object) => [objectKey(object), object])).values()];
}

function check(kube: KubeClient, change: ManifestChange, signal: AbortSignal) {
  const objects = [...distinct(change.previous), ...addedObjects(change)];
  return retry(async () => {
    await change.snapshot?.capture(kube, objects, { signal });
    return await checkObjects(kube, objects, change.snapshot, { signal });
  }, { pauseMs: POLL_MS, limitMs: WAIT_MS, signal });
}

/** Whether an older object is no longer as it was. */
function isAltered(state: ObjectState): boolean {
  return state === "changed" || state === "deleted";
}

function nameWithChanges(object: CheckedObject): string {
  const { changes = [] } = object;
  return changes.length > 0
    ? `${checkedName(object)} (${changesText(changes)})`
    : checkedName(object);
}

function describe(objects: readonly CheckedObject[]): Leftovers {
  const lines = DESCRIPTIONS.flatMap(([states, text]) => {
    const names = objects.filter(({ state }) => states.includes(state)).map(nameWithChanges);
    return names.length > 0 ? [`${text}: ${names.join(", ")}`] : [];
  });
  const commands = objects.flatMap((object) =>
    deleteCommand(object) ?? removeFieldsCommand(object) ?? []
  );
  return {
    needsUser: objects.some(({ state }) => state !== "unchanged"),
    lines,
    commands,
  };
}
