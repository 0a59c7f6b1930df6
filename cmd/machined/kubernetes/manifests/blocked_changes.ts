/** Finds changes to manifests that have no effect, because Talos or another client owns a field. */
import { sameValue } from "$lib/cosi/mod.ts";
import {
  belongsToTalos,
  describeObject,
  fieldAt,
  KubeError,
  type KubeObject,
} from "$lib/kube/mod.ts";
import { printable } from "$lib/text/mod.ts";
import { recordsInEtcd } from "./applied_records.ts";
import {
  BlockedError,
  fieldList,
  findLive,
  planApply,
  recordName,
  retryRaces,
  withoutStringData,
} from "./apply_objects.ts";
import { currentObject } from "./cluster.ts";
import { type AddonCluster, type TakeoverStatus, takeoverStatus } from "./takeover.ts";
import { sharedAddonOf } from "./talos_objects.ts";

/** The objects of some manifests, before and after a change. */
export interface ManifestChange {
  readonly before: readonly KubeObject[];
  readonly after: readonly KubeObject[];
}

interface BlockedChange {
  readonly object: KubeObject;
  readonly fields: readonly string[];
  readonly isTalos: boolean;
}

type Fields = Readonly<Record<string, unknown>>;

/** Manifests that were exported from a cluster have these fields, but an apply ignores them. */
const IGNORED = /^\.(status|metadata\.(uid|resourceVersion|generation|creationTimestamp))\b/;

function isMap(value: unknown): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function itemsOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : [];
}

/**
 * Returns the fields that change from `before` to `after`, and don't have their new value in
 * `live`. Other differences don't count, such as defaults or further flags in a command.
 */
export function missingChanges(
  before: unknown,
  after: unknown,
  live: unknown,
  path = "",
): string[] {
  if (sameValue(before, after) || IGNORED.test(path)) return [];
  if (isMap(after ?? before)) {
    const keys = Object.keys({ ...before as Fields, ...after as Fields });
    const child = (value: unknown, key: string) => isMap(value) ? value[key] : undefined;
    return keys.flatMap((key) =>
      missingChanges(child(before, key), child(after, key), child(live, key), `${path}.${key}`)
    );
  }
  // The API server omits empty values.
  if (!Array.isArray(after ?? before)) return sameValue(after || "", live || "") ? [] : [path];
  const items = [...itemsOf(before), ...itemsOf(after)];
  const names = items.map((item) => isMap(item) ? item["name"] : undefined);
  if (names.every((name) => name !== undefined)) {
    return [...new Set(names)].flatMap((name) => {
      const [was, now, found] = [before, after, live]
        .map((list) => itemsOf(list).find((item) => isMap(item) && item["name"] === name));
      return missingChanges(was, now, found, `${path}[name=${JSON.stringify(name)}]`);
    });
  }
  const has = (list: unknown, item: unknown) =>
    itemsOf(list).some((other) => missingChanges(undefined, item, other).length === 0);
  const changed = items.filter((item) => has(before, item) !== has(after, item));
  return changed.every((item) => has(live, item) === has(after, item)) ? [] : [path];
}

async function blockedChange(
  { kube, etcd, digestKey }: AddonCluster,
  before: KubeObject | undefined,
  object: KubeObject,
  signal: AbortSignal,
): Promise<BlockedChange | undefined> {
  const live = await findLive(kube, object, signal);
  if (!live) return undefined;
  const missingAt = (path: string) =>
    missingChanges(fieldAt(before, path), fieldAt(object, path), fieldAt(live, path), path);
  const isTalos = belongsToTalos(live);
  const records = recordsInEtcd(etcd, digestKey, signal);
  // The empty path stands for the whole object.
  const kept = isTalos ? [""] : await planApply(kube, object, live, records, signal).then(
    (plan) => plan.kept,
    (error) => error instanceof BlockedError ? [""] : Promise.reject(error),
  );
  const fields = kept.flatMap(missingAt);
  return fields.length > 0 ? { object, fields, isTalos } : undefined;
}

function explain({ object, fields, isTalos }: BlockedChange, takeover?: TakeoverStatus): string {
  const subject = `cannot change ${fieldList(fields)} in ${printable(describeObject(object))}`;
  const byHand = "make the same change with kubectl first, or delete the object so that the " +
    "node recreates it";
  if (!isTalos) return `${subject} because another client has edited the object; ${byHand}`;
  if (!takeover) return `${subject} because Talos created the object; ${byHand}`;
  if (takeover.obstacle === "") {
    return `${subject} because Talos still manages the object; run "talosctl takeover" first`;
  }
  return `${subject} because Talos manages the object and ${takeover.obstacle}; ` +
    "make the change with " +
    'Talos\' own client first, or run "talosctl takeover" once no control plane node runs Talos';
}

/**
 * Returns a line for each object in which a change doesn't take effect. The result is the same
 * before and after the node has applied the new manifests.
 *
 * @param afterTakeover whether to assume that a takeover happens first, if one is possible
 * @throws {Error} if Kubernetes or etcd doesn't respond
 */
export async function blockedChanges(
  cluster: AddonCluster,
  change: ManifestChange,
  signal: AbortSignal,
  afterTakeover = false,
): Promise<string[]> {
  const before = byName(change.before);
  const lines: string[] = [];
  let status: TakeoverStatus | undefined;
  for (const [name, object] of byName(change.after)) {
    const previous = before.get(name);
    if (sameValue(previous, object)) continue;
    const blocked = await retryRaces(signal, () => blockedChange(cluster, previous, object, signal))
      // The apply itself reports an object that the API server rejects.
      .catch((error) => isRejection(error) ? undefined : Promise.reject(error));
    if (!blocked) continue;
    const addon = blocked.isTalos ? sharedAddonOf(object)?.name : undefined;
    if (addon) status ??= await takeoverStatus(cluster, signal);
    const takeover = addon && status?.names.includes(addon) ? status : undefined;
    if (!afterTakeover || takeover?.obstacle !== "") lines.push(explain(blocked, takeover));
  }
  return lines;
}

/** Whether the API server objects to the request, as opposed to being overloaded or unavailable. */
function isRejection(error: unknown): boolean {
  return error instanceof KubeError && error.status < 500 && error.status !== 429;
}

/** Returns the objects as a node applies them. If two have the same name, the last one wins. */
function byName(objects: readonly KubeObject[]): Map<string, KubeObject> {
  const current = objects.flatMap((object) => currentObject(object) ?? []).map(withoutStringData);
  return new Map(current.map((object) => [recordName(object), object]));
}
