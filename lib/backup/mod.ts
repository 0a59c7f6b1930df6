/**
 * Backups in an S3 bucket. One consists of two objects, both encrypted with age:
 * `ETCD_CLUSTER_ID/NAME-TIME.snap.zst.age` and `ETCD_CLUSTER_ID/NAME-TIME.secrets.yaml.age`.
 *
 * @module
 */
import type { BackupConfig } from "$lib/config/mod.ts";
import type { EtcdTarget } from "$lib/etcd/mod.ts";
import type { Bucket } from "./bucket.ts";

export { Bucket, type BucketAccess, BucketError } from "./bucket.ts";

export const SUFFIX = { snapshot: ".snap.zst.age", secrets: ".secrets.yaml.age" } as const;

/** Clocks may differ by this much. A backup that is further ahead comes from a wrong clock. */
export const SKEW_MS = 5 * 60_000;

export interface Backup {
  /** `ETCD_CLUSTER_ID/NAME-TIME`. */
  readonly name: string;
  readonly timeMs: number;
  readonly size: number;
}

/** What machined asks of the role `backup`. */
export interface BackupJob {
  readonly settings: Required<BackupConfig>;
  readonly http: Deno.CreateHttpClientOptions;
  /** `ETCD_CLUSTER_ID/`. */
  readonly folder: string;
  /** Whether to write a small object if no backup is saved. */
  readonly testsWrite: boolean;
  /** Absent: no backup is saved. */
  readonly source?: {
    /** Whether to save one even if none is due. */
    readonly isForced: boolean;
    readonly clusterName: string;
    readonly etcd: EtcdTarget;
    readonly secrets: string;
  } | undefined;
}

export interface BackupResult {
  /** Absent if there is none, or if the bucket cannot be listed. */
  readonly newest?: Backup | undefined;
  readonly fault?: { readonly detail: string; readonly remedy?: string } | undefined;
}

/** Returns the name of a backup. Its time has whole seconds. */
export function backupName(folder: string, cluster: string, timeMs: number): string {
  const time = new Date(timeMs).toISOString().replace(/\.\d+/, "");
  return `${folder}${cluster.replace(/[^\w.-]/g, "_") || "cluster"}-${time}`;
}

const NAME = /^[0-9a-f]{16}\/[\w.-]+-(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ)$/;

/** Returns the backups that have an object with `suffix`, the newest first. Ignores other names. */
export async function listBackups(
  bucket: Bucket,
  folder = "",
  suffix: string = SUFFIX.snapshot,
): Promise<Backup[]> {
  const found: Backup[] = [];
  for await (const { key, size } of bucket.list(folder)) {
    const name = key.slice(0, -suffix.length);
    const timeMs = Date.parse(NAME.exec(name)?.[1] ?? "");
    if (key.endsWith(suffix) && timeMs > 0) found.push({ name, timeMs, size });
  }
  return found.sort((a, b) => b.timeMs - a.timeMs);
}
