/**
 * Backups in an S3 bucket. A backup consists of two objects, both encrypted with age:
 * `NAME.snap.zst.age` and `NAME.secrets.yaml.age`. A third, empty object has the signature of the
 * backup's name in its own name.
 *
 * @module
 */
import type { BackupConfig } from "$lib/config/mod.ts";
import type { EtcdTarget } from "$lib/etcd/mod.ts";
import type { Backup, BackupKind } from "./names.ts";

export { Bucket, type BucketAccess, BucketError } from "./bucket.ts";
export {
  type Backup,
  type BackupKind,
  backupName,
  backupObjects,
  kindOf,
  listBackups,
  SUFFIX,
} from "./names.ts";
export {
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

/** Clocks may differ by this much. A backup that is further in the future has a wrong time. */
export const SKEW_MS = 5 * 60_000;

/** The job that machined gives to the process with the role `backup`. */
export interface BackupJob {
  readonly settings: Required<BackupConfig>;
  readonly http: Deno.CreateHttpClientOptions;
  /** The folder of this cluster's backups in the bucket: `ETCD_CLUSTER_ID/`. */
  readonly folder: string;
  /** The key that signs the names of backups. Backups without its signature are ignored. */
  readonly signingKey: string;
  /** Whether to test the access by writing a small object, if no backup is saved. */
  readonly testsWrite: boolean;
  /** What to back up. If it is absent, the job only looks at the bucket. */
  readonly source?: {
    /** A scheduled backup is only saved if it is due. */
    readonly kind: BackupKind;
    readonly clusterName: string;
    readonly etcd: EtcdTarget;
    readonly secrets: string;
  } | undefined;
}

export interface BackupResult {
  /** The newest backup. Absent if there is none, or if the bucket cannot be listed. */
  readonly newest?: Backup | undefined;
  /** The time of the newest scheduled backup. The next one is due one interval later. */
  readonly scheduledMs?: number | undefined;
  readonly fault?: { readonly detail: string; readonly remedy?: string } | undefined;
}
