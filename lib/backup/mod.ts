/**
 * Backups in an S3 bucket. One consists of two objects, both encrypted with age:
 * `ETCD_CLUSTER_ID/NAME-TIME.snap.zst.age` and `ETCD_CLUSTER_ID/NAME-TIME.secrets.yaml.age`.
 * A third, empty object signs its name.
 *
 * @module
 */
import type { BackupConfig } from "$lib/config/mod.ts";
import type { EtcdTarget } from "$lib/etcd/mod.ts";
import type { Backup } from "./names.ts";

export { Bucket, type BucketAccess, BucketError } from "./bucket.ts";
export { type Backup, backupName, backupObjects, listBackups, SUFFIX } from "./names.ts";
export {
  type BackupKind,
  type EncryptionKeys,
  isSignatureSuffix,
  listSignedBackups,
  readStatement,
  signatureSuffix,
  type SignedBackup,
  signingKey,
  type Statement,
  withStatement,
} from "./signature.ts";

/** Clocks may differ by this much. A backup that is further ahead comes from a wrong clock. */
export const SKEW_MS = 5 * 60_000;

/** What machined asks of the role `backup`. */
export interface BackupJob {
  readonly settings: Required<BackupConfig>;
  readonly http: Deno.CreateHttpClientOptions;
  /** `ETCD_CLUSTER_ID/`. */
  readonly folder: string;
  /** Signs the names of backups. Those without its signature do not count. */
  readonly signingKey: string;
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
  /** The time of the newest backup that nobody has requested. The next one is due after it. */
  readonly scheduledMs?: number | undefined;
  readonly fault?: { readonly detail: string; readonly remedy?: string } | undefined;
}
