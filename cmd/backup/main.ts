/**
 * Saves one backup, or looks at the bucket, and exits. It runs without privileges, so that PID 1
 * neither holds a snapshot nor parses what an S3 server sends.
 */
import { pipeline } from "node:stream";
import { createZstdCompress } from "node:zlib";
import { Encrypter } from "age-encryption";
import {
  type Backup,
  type BackupJob,
  backupName,
  type BackupResult,
  Bucket,
  BucketError,
  listBackups,
  SKEW_MS,
  SUFFIX,
} from "$lib/backup/mod.ts";
import { EtcdClient, snapshot, SnapshotCheck } from "$lib/etcd/mod.ts";
import { revokePermissions } from "$lib/role/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** The snapshot waits while a part is sent, which can take minutes on a slow line. */
const IDLE_MS = 10 * 60_000;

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
  const { settings: { s3, recipients, interval, keep }, folder, source } = job;
  let newest: Backup | undefined;
  try {
    const age = encrypter(recipients);
    using bucket = new Bucket(s3, job.http);
    newest = (await listBackups(bucket, folder)).find((one) => one.timeMs < Date.now() + SKEW_MS);
    if (source && (source.isForced || !newest || Date.now() >= newest.timeMs + interval)) {
      newest = await save(bucket, age, folder, source);
      log(`saved ${bucket}${newest.name}, ${newest.size} bytes`);
      // A bucket may forbid deletion on purpose.
      await prune(bucket, folder, newest, keep)
        .catch((error) => log(`old backups stay: ${error.detail ?? error}`));
    } else if (job.testsWrite) {
      const key = `write-test-${crypto.randomUUID()}`;
      await bucket.write(key, [await age.encrypt("test")]);
      await bucket.remove(key).catch(() => {});
    }
    return { newest };
  } catch (error) {
    if (!(error instanceof BucketError)) return { newest, fault: { detail: messageOf(error) } };
    return { newest, fault: { detail: error.detail, remedy: error.remedy } };
  }
}

function encrypter(recipients: readonly string[]): Encrypter {
  const age = new Encrypter();
  for (const recipient of recipients) {
    try {
      age.addRecipient(recipient);
    } catch {
      const field = `cluster.backup.recipients[${recipients.indexOf(recipient)}]`;
      throw new BucketError(`${field} is not a valid key`, 'copy it from "age-keygen -y FILE"');
    }
  }
  return age;
}

async function save(
  bucket: Bucket,
  age: Encrypter,
  folder: string,
  source: NonNullable<BackupJob["source"]>,
): Promise<Backup> {
  const timeMs = Math.floor(Date.now() / 1_000) * 1_000;
  const name = backupName(folder, source.clusterName, timeMs);
  using etcd = new EtcdClient(source.etcd);
  async function* checked() {
    const check = new SnapshotCheck();
    for await (const chunk of snapshot(etcd, undefined, IDLE_MS)) {
      check.push(chunk);
      yield chunk;
    }
    check.requireValid();
    // Before the upload of the snapshot ends, so that none is without its secrets.
    await bucket.write(name + SUFFIX.secrets, [await age.encrypt(source.secrets)]);
  }
  // The reader of the last stream gets the errors.
  const packed = ReadableStream.from<Uint8Array>(pipeline(checked, createZstdCompress(), () => {}));
  const size = await bucket.write(name + SUFFIX.snapshot, await age.encrypt(packed));
  return { name, timeMs, size };
}

/** Keeps `keep` backups up to `saved`, or all for 0. */
async function prune(bucket: Bucket, folder: string, saved: Backup, keep: number): Promise<void> {
  const all = await listBackups(bucket, folder);
  const oldestMs = all.filter(({ timeMs }) => timeMs <= saved.timeMs)[keep - 1]?.timeMs ?? 0;
  for (const suffix of [SUFFIX.snapshot, SUFFIX.secrets]) {
    for (const { name, timeMs } of await listBackups(bucket, folder, suffix)) {
      if (timeMs < oldestMs) await bucket.remove(name + suffix);
    }
  }
}
