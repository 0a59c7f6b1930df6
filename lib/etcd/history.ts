/**
 * The keys in which a cluster records its ID and its last restore. They are in each snapshot, so a
 * restored cluster knows which ones it has replaced, even if no machine of those has survived.
 */
import { type EtcdCall, type EtcdClient, readLocalKeys, writeKey } from "./client.ts";

/** The start of all these keys. */
export const HISTORY_PREFIX = "talos:v1:history/";
/** This prefix is followed by the ID of each cluster that has had this data. */
const CLUSTER_PREFIX = `${HISTORY_PREFIX}cluster/`;
/** The value of this key is `<cluster ID> <revision>`. */
const RESTORE_KEY = `${HISTORY_PREFIX}restore`;
/** Exists from a restore until the credentials that the configuration has replaced are deleted. */
export const CLEANUP_KEY = `${HISTORY_PREFIX}cleanup`;

/** Where an etcd cluster comes from. */
export interface ClusterHistory {
  /** A decimal number. Each bootstrap and each restore makes a new one. */
  readonly id: string;
  /** The revision with which a restore has started it, or 0. A later restore has a higher one. */
  readonly restoreRevision: number;
  /** The IDs of the clusters that restores have replaced with this one. */
  readonly replaced: readonly string[];
}

/**
 * Returns whether `later` is a restore that has replaced `earlier`, or a cluster from which
 * `earlier` was restored. Of two clusters, at most one has replaced the other.
 */
export function hasReplaced(later: ClusterHistory, earlier: ClusterHistory): boolean {
  if (later.id === earlier.id || later.restoreRevision <= earlier.restoreRevision) return false;
  return [earlier.id, ...earlier.replaced].some((id) => later.replaced.includes(id));
}

/** Returns the IDs of all clusters that have had a database with these keys. */
export function clusterIdsIn(values: ReadonlyMap<string, string>): string[] {
  return [...values.keys()]
    .filter((key) => key.startsWith(CLUSTER_PREFIX))
    .map((key) => key.slice(CLUSTER_PREFIX.length));
}

/** Returns the revision of the last restore of a database with these keys, or 0. */
export function restoreRevisionIn(values: ReadonlyMap<string, string>): number {
  return Number(values.get(RESTORE_KEY)?.split(" ")[1]) || 0;
}

/**
 * Reads the history of the called member. This needs no quorum. `isRecorded` says whether its
 * snapshots already have the ID.
 */
export async function readHistory(
  etcd: EtcdClient,
  call: EtcdCall = {},
): Promise<ClusterHistory & { readonly isRecorded: boolean }> {
  const { clusterId: id, values } = await readLocalKeys(etcd, HISTORY_PREFIX, call);
  const ids = clusterIdsIn(values);
  const isRecorded = ids.includes(id);
  // The record can have come with the snapshot, and describe the restore of an earlier cluster.
  const isRestored = values.get(RESTORE_KEY)?.startsWith(`${id} `);
  if (!isRestored) return { id, restoreRevision: 0, replaced: [], isRecorded };
  const replaced = ids.filter((one) => one !== id);
  return { id, restoreRevision: restoreRevisionIn(values), replaced, isRecorded };
}

/** Adds the ID of a cluster to the history. */
export async function recordCluster(
  etcd: EtcdClient,
  id: string,
  call: EtcdCall = {},
): Promise<void> {
  await writeKey(etcd, CLUSTER_PREFIX + id, "", call);
}

/** Records that a restore has started the called cluster. It can be repeated after a failure. */
export async function recordRestore(
  etcd: EtcdClient,
  { restoreRevision, replaced }: Omit<ClusterHistory, "id">,
  call: EtcdCall = {},
): Promise<void> {
  const { id } = await readHistory(etcd, call);
  for (const one of [...replaced, id]) await recordCluster(etcd, one, call);
  await writeKey(etcd, CLEANUP_KEY, "", call);
  await writeKey(etcd, RESTORE_KEY, `${id} ${restoreRevision}`, call);
}
