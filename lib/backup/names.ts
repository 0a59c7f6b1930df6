/** The names of the objects in a bucket. */
import { randomBytes } from "node:crypto";
import type { Bucket } from "./bucket.ts";

export const SUFFIX = { snapshot: ".snap.zst.age", secrets: ".secrets.yaml.age" } as const;

/** Why a backup was taken: on schedule, at a user's request, or by `sync` or `upgrade-k8s`. */
export const KINDS = ["scheduled", "requested", "sync"] as const;

export type BackupKind = typeof KINDS[number];

export interface Backup {
  /** `ETCD_CLUSTER_ID/NAME-TIME` if it was scheduled, or else `ETCD_CLUSTER_ID/KIND/NAME-TIME`. */
  readonly name: string;
  readonly timeMs: number;
  readonly size: number;
}

/** One object of a backup. Its key is the name of the backup, followed by `suffix`. */
export interface BackupObject extends Backup {
  readonly suffix: string;
}

/** Returns the name of a backup. Its time has whole seconds. */
export function backupName(
  folder: string,
  cluster: string,
  timeMs: number,
  kind: BackupKind = "scheduled",
): string {
  const time = new Date(timeMs).toISOString().replace(/\.\d+/, "");
  const label = cluster.replace(/[^\w.-]/g, "_") || "cluster";
  if (kind === "scheduled") return `${folder}${label}-${time}`;
  // Nodes with an older release prune all old backups in `folder`, but none in its subfolders. The
  // random part keeps a backup from overwriting another one that was taken in the same second.
  return `${folder}${kind}/${label}-${randomBytes(4).toString("hex")}-${time}`;
}

/** Returns the kind of backup that a name stands for. Only a signature proves it. */
export function kindOf(name: string): BackupKind {
  // Older releases give this label to every backup that isn't scheduled, including those of sync.
  if (/^\w+\/[^/]+-now-[0-9a-f]{8}-[\dT:-]{19}Z$/.test(name)) return "requested";
  return KINDS.find((kind) => name.includes(`/${kind}/`)) ?? "scheduled";
}

const KEY =
  /^([0-9a-f]{16}\/(?:requested\/|sync\/)?[\w.-]+-(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ))(\.[\w.-]+)$/;

/** Yields the objects that are named like a part of a backup, whoever wrote them. */
export async function* backupObjects(bucket: Bucket, folder = ""): AsyncGenerator<BackupObject> {
  for await (const { key, size } of bucket.list(folder)) {
    const [, name = "", time = "", suffix = ""] = KEY.exec(key) ?? [];
    const timeMs = Date.parse(time);
    if (timeMs > 0) yield { name, timeMs, size, suffix };
  }
}

/** Returns the snapshots that are named like a backup, signed or not, the newest first. */
export async function listBackups(bucket: Bucket, folder = ""): Promise<Backup[]> {
  const found: Backup[] = [];
  for await (const { suffix, ...backup } of backupObjects(bucket, folder)) {
    if (suffix === SUFFIX.snapshot) found.push(backup);
  }
  return found.sort(newestFirst);
}

export function newestFirst(a: Backup, b: Backup): number {
  return b.timeMs - a.timeMs;
}
