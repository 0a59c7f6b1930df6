/**
 * Saves one backup, or only lists the backups in the bucket, and exits. It is a separate process
 * without privileges, so that PID 1 neither holds a snapshot nor parses what an S3 server sends.
 */
import { createHash } from "node:crypto";
import { pipeline } from "node:stream";
import { createZstdCompress } from "node:zlib";
import { Encrypter } from "age-encryption";
import {
  type Backup,
  type BackupJob,
  backupName,
  backupObjects,
  type BackupResult,
  Bucket,
  BucketError,
  isSignatureSuffix,
  kindOf,
  listSignedBackups,
  signatureSuffix,
  SKEW_MS,
  SUFFIX,
  withStatement,
} from "$lib/backup/mod.ts";
import { EtcdClient, snapshot, SnapshotCheck } from "$lib/etcd/mod.ts";
import { revokePermissions } from "$lib/role/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/**
 * How long the snapshot stream of etcd may be idle. It waits while a part is uploaded, which can
 * take minutes on a slow line.
 */
const IDLE_MS = 10 * 60_000;

/** How many of the backups that `sync` took are kept, however old they are. */
const KEPT_SYNC_BACKUPS = 5;

/** Reads a `BackupJob` from stdin, and writes a `BackupResult` to stdout. */
export async function main(): Promise<void> {
  await revokePermissions(Deno.permissions, ["run", "ffi", "sys", "env"]);
  const encoder = new TextEncoder();
  const log = (line: string) => Deno.stderr.writeSync(encoder.encode(`${line}\n`));
  const result = await runJob(await new Response(Deno.stdin.readable).json(), log);
  Deno.stdout.writeSync(encoder.encode(`${JSON.stringify(result)}\n`));
  Deno.exit();
}

export async function runJob(job: BackupJob, log: (line: string) => void): Promise<BackupResult> {
  const { settings: { s3, recipients, interval }, source } = job;
  let found: BackupResult = {};
  try {
    const age = encrypter(recipients);
    using bucket = new Bucket(s3, job.http);
    const signed = await listSignedBackups(bucket, job.signingKey, job.folder);
    const past = signed.filter(({ timeMs }) => timeMs < Date.now() + SKEW_MS);
    const scheduled = past.filter(({ kind }) => kind === "scheduled");
    found = { newest: past[0], scheduledMs: scheduled[0]?.timeMs };
    const isDue = Date.now() >= (found.scheduledMs ?? -Infinity) + interval;
    if (!source || source.kind === "scheduled" && !isDue) {
      if (job.testsWrite) await testWrite(bucket, age);
      return found;
    }
    const newest = await save(bucket, age, { ...job, source });
    log(`saved ${bucket}${newest.name}, ${newest.size} bytes`);
    // Only a scheduled backup deletes old ones. An operator can request any number of backups, and
    // they must not displace the scheduled ones.
    if (source.kind !== "scheduled") return { ...found, newest };
    const limitMs = oldestKeptMs(job.settings, newest, scheduled);
    const lastOfSync = past.filter(({ kind }) => kind === "sync").slice(0, KEPT_SYNC_BACKUPS);
    const isExpired = ({ name, timeMs }: Backup) =>
      timeMs < limitMs && kindOf(name) !== "requested" &&
      !lastOfSync.some((kept) => kept.name === name);
    // A failed deletion is only logged, because a bucket may forbid deletion on purpose.
    await prune(bucket, job.folder, isExpired)
      .catch((error) => log(`cannot delete old backups: ${error.detail ?? error}`));
    return { newest, scheduledMs: newest.timeMs };
  } catch (error) {
    if (!(error instanceof BucketError)) return { ...found, fault: { detail: messageOf(error) } };
    return { ...found, fault: { detail: error.detail, remedy: error.remedy } };
  }
}

async function testWrite(bucket: Bucket, age: Encrypter): Promise<void> {
  const key = `write-test-${crypto.randomUUID()}`;
  await bucket.write(key, [await age.encrypt("test")]);
  await bucket.remove(key).catch(() => {});
}

function encrypter(recipients: readonly string[]): Encrypter {
  const age = new Encrypter();
  for (const recipient of recipients) {
    try {
      age.addRecipient(recipient);
    } catch {
      const field = `cluster.backup.recipients[${recipients.indexOf(recipient)}]`;
      throw new BucketError(
        `${field} is not a valid key`,
        'copy the public key from the output of "age-keygen -y FILE"',
      );
    }
  }
  return age;
}

async function save(
  bucket: Bucket,
  age: Encrypter,
  { folder, signingKey, source }: BackupJob & { source: NonNullable<BackupJob["source"]> },
): Promise<Backup> {
  const timeMs = Math.floor(Date.now() / 1_000) * 1_000;
  const name = backupName(folder, source.clusterName, timeMs, source.kind);
  using etcd = new EtcdClient(source.etcd);
  async function* checked() {
    const check = new SnapshotCheck();
    const hash = createHash("sha256");
    for await (const chunk of snapshot(etcd, undefined, IDLE_MS)) {
      check.push(chunk);
      hash.update(chunk);
      yield chunk;
    }
    check.requireValid();
    // Upload the secrets before the upload of the snapshot ends, so that no snapshot is ever in the
    // bucket without its secrets.
    const statement = { name, size: check.size, sha256: hash.digest("hex") };
    const secrets = await age.encrypt(withStatement(source.secrets, statement));
    await bucket.write(name + SUFFIX.secrets, [secrets]);
  }
  // The callback can ignore errors, because the reader of the last stream gets them.
  const packed = ReadableStream.from<Uint8Array>(pipeline(checked, createZstdCompress(), () => {}));
  const size = await bucket.write(name + SUFFIX.snapshot, await age.encrypt(packed));
  // The signature comes last, so that nobody else can complete an interrupted backup.
  await bucket.write(name + signatureSuffix(signingKey, name, source.kind), []);
  return { name, timeMs, size };
}

/**
 * Returns the time of the oldest backup to keep. The newest `keep` scheduled backups stay, and so
 * do all backups that are younger than `keep` intervals.
 *
 * @param earlier the scheduled backups before `saved`, the newest first
 */
function oldestKeptMs(
  { keep, interval }: BackupJob["settings"],
  saved: Backup,
  earlier: readonly Backup[],
): number {
  const oldest = [saved, ...earlier][keep - 1];
  if (!oldest) return 0;
  return Math.min(oldest.timeMs, saved.timeMs - keep * interval + 1);
}

async function prune(
  bucket: Bucket,
  folder: string,
  isExpired: (backup: Backup) => boolean,
): Promise<void> {
  // Delete the snapshots first, so that no snapshot is ever in the bucket without its secrets.
  const rounds = [
    (suffix: string) => suffix === SUFFIX.snapshot,
    (suffix: string) => suffix === SUFFIX.secrets || isSignatureSuffix(suffix),
  ];
  for (const isRemoved of rounds) {
    for await (const { suffix, ...backup } of backupObjects(bucket, folder)) {
      if (isExpired(backup) && isRemoved(suffix)) await bucket.remove(backup.name + suffix);
    }
  }
}
