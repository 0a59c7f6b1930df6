/**
 * Takes over flannel, kube-proxy and CoreDNS from Talos. A client runs the phases and checks the
 * cluster between them. The saved objects are in etcd, so any control plane can continue or undo a
 * takeover that was interrupted.
 */
import { sameValue } from "$lib/cosi/mod.ts";
import { deleteKey, type EtcdClient, readKey, withMutex, writeKey } from "$lib/etcd/mod.ts";
import {
  belongsToTalos,
  describeObject,
  fieldAt,
  type KubeClient,
  type KubeObject,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { findTalosMember, type IdentifyHost } from "../../etcd/talos_members.ts";
import { recordsInEtcd } from "./applied_records.ts";
import { APPLY_MUTEX } from "./apply.ts";
import { applyOwnFields, fieldList, findLive, recordName, retryRaces } from "./apply_objects.ts";
import { takeoverChanges } from "./takeover_changes.ts";
import { restoreObject, transferObject } from "./takeover_objects.ts";
import {
  advanceUpdate,
  nodesWithUnreadyPods,
  notReadyNodes,
  type UpdateProgress,
} from "./takeover_pods.ts";
import { sharedAddonOf } from "./talos_objects.ts";

const SAVED_KEY = "talos:v1:addonTakeover";

/** A control plane's view of its cluster. */
export interface AddonCluster {
  readonly kube: KubeClient;
  /** A client for this machine's member. */
  readonly etcd: EtcdClient;
  readonly digestKey: string;
  readonly identify: IdentifyHost;
  /** The objects in the system manifests, and those in the user's manifests. */
  readonly systemObjects: readonly KubeObject[];
  readonly userObjects: readonly KubeObject[];
}

interface ObjectPair {
  readonly wanted: KubeObject;
  /** Undefined if the object doesn't exist. */
  readonly live?: KubeObject | undefined;
}

/** The state before a takeover. */
interface Saved {
  /** The workloads come last, so that their new pods find all that they need. */
  readonly objects: readonly ObjectPair[];
  /** The nodes on which an add-on already didn't work. */
  readonly brokenNodes: readonly string[];
}

export interface TakeoverStatus {
  readonly names: string[];
  /** Why the takeover can't start, or an empty string. */
  readonly obstacle: string;
  readonly interrupted: boolean;
  /** What the takeover would change in the objects that still belong to Talos. */
  readonly changes: string[];
}

function isWorkload({ apiVersion }: KubeObject): boolean {
  return apiVersion === "apps/v1";
}

function workloadsOf(objects: readonly ObjectPair[]): KubeObject[] {
  return objects.map(({ wanted }) => wanted).filter(isWorkload);
}

/** Whether an object only has the name of ours, like the `flannel` binding of a custom CNI. */
function isNamesake({ wanted, live }: ObjectPair): boolean {
  if (!live) return false;
  const differs = (path: string) => !sameValue(fieldAt(wanted, path), fieldAt(live, path));
  if (isWorkload(wanted)) return differs(".spec.selector");
  if (wanted.kind !== "ClusterRoleBinding") return false;
  const [account] = wanted["subjects"] as object[];
  const subjects = (live["subjects"] ?? []) as object[];
  return differs(".roleRef") || !subjects.some((subject) => sameValue(subject, account));
}

/** Returns the objects of the enabled add-ons in which any object belongs to Talos. */
async function findPending(cluster: AddonCluster, signal: AbortSignal): Promise<ObjectPair[]> {
  const fromUser = new Set(cluster.userObjects.map(recordName));
  const shared = cluster.systemObjects
    .filter((object) => sharedAddonOf(object) && !fromUser.has(recordName(object)));
  const pairs = await Promise.all(
    shared.map(async (wanted) => ({ wanted, live: await findLive(cluster.kube, wanted, signal) })),
  );
  const addons = [...Map.groupBy(pairs, ({ wanted }) => sharedAddonOf(wanted)).values()];
  return addons.filter((objects) => workloadsOf(objects).length > 0 && !objects.some(isNamesake))
    .filter((objects) => objects.some(({ live }) => belongsToTalos(live))).flat();
}

async function readSaved({ etcd }: AddonCluster, signal: AbortSignal): Promise<Saved | undefined> {
  const { value } = await readKey(etcd, SAVED_KEY, { signal });
  return value === undefined ? undefined : JSON.parse(value);
}

export async function takeoverStatus(
  cluster: AddonCluster,
  signal: AbortSignal,
): Promise<TakeoverStatus> {
  const saved = await readSaved(cluster, signal);
  const pending = await findPending(cluster, signal);
  const objects = [...saved?.objects ?? [], ...pending];
  const names = [...new Set(workloadsOf(objects).map(({ metadata }) => metadata.name))];
  const member = names.length > 0
    ? await findTalosMember(cluster.etcd, cluster.identify, signal)
    : undefined;
  const changes = pending.flatMap(({ wanted, live }) =>
    live && belongsToTalos(live) ? takeoverChanges(wanted, live) : []
  );
  return { names, obstacle: member ?? "", interrupted: saved !== undefined, changes };
}

/** Saves the objects. After an interruption, it keeps the copies of those that are already ours. */
async function save(cluster: AddonCluster, signal: AbortSignal): Promise<Saved> {
  const earlier = await readSaved(cluster, signal);
  const pending = await findPending(cluster, signal);
  const copies = new Map(earlier?.objects.map((pair) => [recordName(pair.wanted), pair]));
  for (const pair of pending) {
    const name = recordName(pair.wanted);
    if (!copies.has(name) || belongsToTalos(pair.live)) copies.set(name, pair);
  }
  const rank = ({ wanted }: ObjectPair) => Number(isWorkload(wanted));
  const objects = [...copies.values()].sort((a, b) => rank(a) - rank(b));
  const unready = await Promise.all(
    workloadsOf(pending).map((workload) => nodesWithUnreadyPods(cluster.kube, workload, signal)),
  );
  const saved = { objects, brokenNodes: earlier?.brokenNodes ?? unready.flat() };
  await writeKey(cluster.etcd, SAVED_KEY, JSON.stringify(saved), { signal });
  return saved;
}

/**
 * Saves Talos' objects and replaces them with ours. Returns a line for each object with edits that
 * were kept. After an error, the caller has to restore the objects.
 */
export function applyTakeover(cluster: AddonCluster, stopped: AbortSignal): Promise<string[]> {
  const { kube, etcd } = cluster;
  return withMutex(etcd, { name: APPLY_MUTEX, signal: stopped }, async (signal) => {
    const member = await findTalosMember(etcd, cluster.identify, signal);
    if (member !== undefined) throw new Error(`Cannot take over the add-ons: ${member}`);
    const { objects } = await save(cluster, signal);
    // The configuration can have changed since an interruption.
    const current = new Map(cluster.systemObjects.map((object) => [recordName(object), object]));
    const manifest = objects.flatMap(({ wanted }) => current.get(recordName(wanted)) ?? []);
    const records = recordsInEtcd(etcd, cluster.digestKey, signal);
    // An add-on's missing objects are only created once its workload is ours.
    for (const wanted of manifest) {
      await retryRaces(signal, async () => {
        const live = await findLive(kube, wanted, signal);
        if (live && belongsToTalos(live)) {
          await transferObject(kube, { wanted, live }, records, signal);
        }
      });
    }
    const lines: string[] = [];
    for (const wanted of manifest) {
      const name = describeObject(wanted);
      const kept = await applyOwnFields(kube, wanted, records, signal).catch((cause) => {
        throw new Error(`Cannot take over ${name}: ${messageOf(cause)}`, { cause });
      });
      if (kept.length > 0) lines.push(`${name} keeps ${fieldList(kept)}`);
    }
    return lines;
  });
}

/** Puts the saved objects back. It tries all of them before it throws the first error. */
export function restoreTakeover(cluster: AddonCluster, stopped: AbortSignal): Promise<void> {
  return withMutex(cluster.etcd, { name: APPLY_MUTEX, signal: stopped }, async (signal) => {
    const { objects = [] } = await readSaved(cluster, signal) ?? {};
    const errors: unknown[] = [];
    for (const { wanted, live } of objects) {
      await restoreObject(cluster.kube, wanted, live, signal).catch((error) => errors.push(error));
    }
    if (errors.length > 0) throw errors[0];
  });
}

/** Returns the progress of an unfinished rolling update, preferably a failing one. */
export async function advanceTakeover(
  cluster: AddonCluster,
  signal: AbortSignal,
): Promise<UpdateProgress | undefined> {
  const saved = await readSaved(cluster, signal);
  if (!saved) return undefined;
  const ignored = [
    ...new Set([...saved.brokenNodes, ...await notReadyNodes(cluster.kube, signal)]),
  ];
  const updates = await Promise.all(
    workloadsOf(saved.objects).map((one) => advanceUpdate(cluster.kube, one, ignored, signal)),
  );
  return updates.find((update) => update?.failure) ?? updates.find((update) => update);
}

export function finishTakeover({ etcd }: AddonCluster, signal: AbortSignal): Promise<void> {
  return deleteKey(etcd, SAVED_KEY, { signal });
}
