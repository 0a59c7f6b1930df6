/** The names of the objects in a bucket. */
import type { Bucket } from "./bucket.ts";

export const SUFFIX = { snapshot: ".snap.zst.age", secrets: ".secrets.yaml.age" } as const;

export interface Backup {
  /** The name has the form `ETCD_CLUSTER_ID/NAME-TIME`. */
  readonly name: string;
  readonly timeMs: number;
  readonly size: number;
}

/** One object of a backup. Its key is the name of the backup, followed by `suffix`. */
export interface BackupObject extends Backup {
  readonly suffix: string;
}

/** Returns the name of a backup. Its time has whole seconds. */
export function backupName(folder: string, cluster: string, timeMs: number): string {
  const time = new Date(timeMs).toISOString().replace(/\.\d+/, "");
  return `${folder}${cluster.replace(/[^\w.-]/g, "_") || "cluster"}-${time}`;
}

const KEY = /^([0-9a-f]{16}\/[\w.-]+-(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ))(\.[\w.-]+)$/;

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
