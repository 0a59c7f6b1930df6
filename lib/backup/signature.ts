/**
 * Ties a backup to its cluster. age does not do that: its recipients are public, so everybody who
 * can write to the bucket can encrypt for them.
 *
 * Both proofs rest on the key that encrypts the Secrets of Kubernetes. Only control planes have it,
 * no snapshot contains it, and `rotate-ca` keeps it.
 *
 * - The secrets file contains that key, and ends with a statement that names the backup and the
 *   hash of its snapshot. age prevents changes to the file. This proves the content.
 * - An empty object has an HMAC of the backup's name in its own name. This proves that the cluster
 *   has saved a backup of that name, also to a node, which can neither decrypt nor read objects.
 */
import { createHmac } from "node:crypto";
import type { Bucket } from "./bucket.ts";
import {
  type Backup,
  type BackupKind,
  backupObjects,
  KINDS,
  newestFirst,
  SUFFIX,
} from "./names.ts";

export interface SignedBackup extends Backup {
  readonly kind: BackupKind;
}

/**
 * The keys that encrypt Secrets. Both a `SecretsBundle` and the `cluster` section have this shape.
 */
export interface EncryptionKeys {
  readonly aescbcEncryptionSecret: string;
  readonly secretboxEncryptionSecret?: string | undefined;
}

function hmac(key: string, text: string): string {
  return createHmac("sha256", key).update(text).digest("hex");
}

/** Returns the key that signs the names of backups, or undefined if there is no encryption key. */
export function signingKey(keys: EncryptionKeys): string | undefined {
  // The key for aescbc takes precedence, so that the result stays the same: a cluster can add a key
  // for secretbox to one for aescbc, but not the other way round.
  const secret = keys.aescbcEncryptionSecret || keys.secretboxEncryptionSecret;
  return secret ? hmac(secret, "talos backup names") : undefined;
}

/** Returns the suffix of the empty object that signs the name of a backup. */
export function signatureSuffix(key: string, name: string, kind: BackupKind): string {
  return `.${kind}.${hmac(key, `${kind} ${name}`).slice(0, 32)}.sig`;
}

export function isSignatureSuffix(suffix: string): boolean {
  return /^\.[a-z]+\.[0-9a-f]{32}\.sig$/.test(suffix);
}

/** Returns the backups whose names are signed with `key`, the newest first. */
export async function listSignedBackups(
  bucket: Bucket,
  key: string,
  folder = "",
): Promise<SignedBackup[]> {
  // The bucket is listed twice, so that objects without a valid signature take no memory.
  const kinds = new Map<string, BackupKind>();
  for await (const { name, suffix } of backupObjects(bucket, folder)) {
    const kind = KINDS.find((kind) => suffix === signatureSuffix(key, name, kind));
    if (kind) kinds.set(name, kind);
  }
  const found: SignedBackup[] = [];
  for await (const { suffix, ...backup } of backupObjects(bucket, folder)) {
    const kind = kinds.get(backup.name);
    if (kind && suffix === SUFFIX.snapshot) found.push({ ...backup, kind });
  }
  return found.sort(newestFirst);
}

/** What the secrets file says about its snapshot. Size and hash are those before compression. */
export interface Statement {
  readonly name: string;
  readonly size: number;
  readonly sha256: string;
}

/** Appends the statement as a comment, so that the text remains a secrets file for all tools. */
export function withStatement(secrets: string, { name, size, sha256 }: Statement): string {
  return `${secrets}# backup ${name} size ${size} sha256 ${sha256}\n`;
}

const STATEMENT = /\n# backup ([\w./:-]+) size (\d+) sha256 ([0-9a-f]{64})\n$/;

/** Returns the statement at the end of a secrets file, if it has one. */
export function readStatement(secrets: string): Statement | undefined {
  const [, name, size, sha256] = STATEMENT.exec(secrets) ?? [];
  return name && sha256 ? { name, size: Number(size), sha256 } : undefined;
}
