/** Restores a snapshot into the data directory of a new cluster's first member. */
import { join } from "node:path/posix";
import { writeFileDurable } from "$ffi/sync.ts";
import { oldEtcdFault } from "$lib/config/mod.ts";
import type { ContainerSpec } from "$lib/containerd/mod.ts";
import { type ClusterHistory, newestRevision, recordRestore } from "$lib/etcd/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import type { EtcdAccess } from "./access.ts";
import type { ClusterRecord } from "./cluster_record.ts";
import {
  type DataDirectory,
  ETCD_DATA_DIR,
  ETCD_SNAPSHOT,
  ETCD_UID,
  type MemberIdentity,
  peerUrl,
  RESTORED,
  type SnapshotFile,
  storageVersionOf,
} from "./data.ts";

/** The client's options, and what it knows about the cluster that is being replaced. */
export interface RestoreRequest {
  readonly skipHashCheck: boolean;
  readonly replacedClusters: readonly string[];
  readonly highestRevision: number;
}

export interface RestoreDeps {
  readonly data: DataDirectory;
  readonly snapshotFile: SnapshotFile;
  readonly clusterRecord: Pick<ClusterRecord, "last">;
  readonly identity: MemberIdentity;
  /** The etcd image that `run` and the member use. */
  readonly image: string;
  readonly nowMs: number;
  /** Runs a container from the etcd image, and waits for it to exit. */
  readonly run: (spec: ContainerSpec) => Promise<void>;
}

/**
 * How far above the highest known revision to start if the clock can't be used. It is more than a
 * cluster could have issued since then.
 */
const MARGIN = 1_000_000_000;
/** The highest revision that a client may report. Beyond it, adding the margin loses precision. */
export const MAX_REVISION = Number.MAX_SAFE_INTEGER - 2 * MARGIN;

/**
 * Returns a restored cluster's starting revision. It must exceed every revision that clients have
 * seen, or they would keep stale caches. We use the time in microseconds, which grows faster than
 * any cluster can write and doesn't depend on a surviving member. If the clock is behind, the
 * highest known revision plus a margin is used instead.
 */
export function restoredRevision(nowMs: number, highestKnown: number): number {
  const fromClock = Math.floor(nowMs) * 1_000;
  return fromClock > highestKnown ? fromClock : highestKnown + MARGIN;
}

/** A restore not yet recorded in etcd. It's stored with the data to survive a power failure. */
const UNRECORDED = "member/restore.json";

/** Restores the uploaded snapshot into the empty data directory, and removes the snapshot. */
export async function restoreSnapshot(deps: RestoreDeps, request: RestoreRequest): Promise<void> {
  const { data, snapshotFile } = deps;
  const version = await storageVersionOf(snapshotFile.path);
  // An older etcdutl would restore the snapshot, but etcd could not open the result.
  const fault = oldEtcdFault(deps.image, { what: "the snapshot", version });
  if (fault) throw new Error(fault);
  const last = await deps.clusterRecord.last();
  const known = [last, last?.replacedBy].filter((one) => one !== undefined);
  const inSnapshot = await snapshotRevision(snapshotFile.path);
  const earlierRestores = known.map((one) => one.restoreRevision);
  const highest = Math.max(inSnapshot, request.highestRevision, ...earlierRestores);
  const knownIds = known.flatMap(({ id, replaced }) => [id, ...replaced]);
  const restore: Omit<ClusterHistory, "id"> = {
    restoreRevision: restoredRevision(deps.nowMs, highest),
    replaced: [...new Set([...request.replacedClusters, ...knownIds])],
  };
  const bump = restore.restoreRevision - inSnapshot;
  await data.make();
  try {
    await deps.run(restoreContainer(deps.identity, { skipHashCheck: request.skipHashCheck, bump }));
    await writeFileDurable(join(data.path, RESTORED, UNRECORDED), JSON.stringify(restore));
    await data.useRestored();
  } catch (error) {
    await data.wipe();
    throw error;
  }
  await snapshotFile.remove();
}

/** Returns 0 for a corrupted file, leaving it to etcdutl to explain what is wrong. */
async function snapshotRevision(path: string): Promise<number> {
  using file = await Deno.open(path);
  const { size } = await file.stat();
  try {
    return Number(newestRevision(file, size));
  } catch {
    return 0;
  }
}

/** If this data came from a restore, adds that to the cluster's history. Only does so once. */
export async function recordPendingRestore(
  data: Pick<DataDirectory, "path">,
  access: Pick<EtcdAccess, "local">,
  signal: AbortSignal,
): Promise<void> {
  const path = join(data.path, UNRECORDED);
  const text = await readIfPresent(path);
  if (text === undefined) return;
  using etcd = await access.local();
  await recordRestore(etcd, JSON.parse(text), { signal });
  await Deno.remove(path);
}

/**
 * Returns the container that restores the snapshot. It adds `bump` to the revision and marks all
 * earlier revisions as compacted, so every watch from before the restore fails. The random token
 * gives the cluster a new ID, so it ignores members that still have the old data.
 */
export function restoreContainer(
  { name, address }: MemberIdentity,
  { skipHashCheck, bump }: { readonly skipHashCheck: boolean; readonly bump: number },
): ContainerSpec {
  const url = peerUrl(address);
  return {
    args: [
      "/usr/local/bin/etcdutl",
      "snapshot",
      "restore",
      ETCD_SNAPSHOT,
      `--name=${name}`,
      `--data-dir=${ETCD_DATA_DIR}/${RESTORED}`,
      `--initial-cluster=${name}=${url}`,
      `--initial-cluster-token=${crypto.randomUUID()}`,
      `--initial-advertise-peer-urls=${url}`,
      `--bump-revision=${bump}`,
      "--mark-compacted",
      `--skip-hash-check=${skipHashCheck}`,
    ],
    user: { uid: ETCD_UID, gid: ETCD_UID },
    mounts: [
      { destination: ETCD_SNAPSHOT, source: ETCD_SNAPSHOT, options: ["bind", "ro"] },
      { destination: ETCD_DATA_DIR, source: ETCD_DATA_DIR, options: ["rbind", "rw"] },
    ],
    cgroup: "/podruntime/etcd",
  };
}
