/** Chooses the backup to restore from a bucket, to which attackers may have written, too. */
import {
  type Backup,
  type Bucket,
  type EncryptionKeys,
  listSignedBackups,
  signingKey,
  SKEW_MS,
} from "$lib/backup/mod.ts";

/** The backups of a bucket, the newest first. */
interface Listing {
  readonly all: readonly Backup[];
  readonly signed: readonly Backup[];
}

interface Choice {
  readonly found: Backup | undefined;
  readonly warnings: readonly string[];
}

/** Returns the backups that the cluster with these keys has signed. Without keys, returns none. */
export async function signedBy(
  bucket: Bucket,
  keys: EncryptionKeys | undefined,
): Promise<Backup[]> {
  const key = keys && signingKey(keys);
  return key ? await listSignedBackups(bucket, key) : [];
}

function etcdId({ name }: Backup): string | undefined {
  return name.split("/")[0];
}

/**
 * Returns the backup with this name, or the newest if the name is empty. Signed backups take
 * precedence. If none is signed, the caller must check the content of the chosen backup.
 *
 * @throws {Error} if the newest one is dated in the future
 */
export function chooseBackup({ all, signed }: Listing, name: string, nowMs: number): Choice {
  const preferred = [...signed, ...all];
  if (name) {
    return { found: preferred.find((one) => `/${one.name}`.endsWith(`/${name}`)), warnings: [] };
  }
  const [found] = preferred;
  if (!found) return { found, warnings: [] };
  if (found.timeMs > nowMs + SKEW_MS) {
    throw new Error(
      `Backup ${found.name} is dated in the future; specify a backup from "talosctl backup list"`,
    );
  }
  const warnings: string[] = [];
  const [ignored, ...more] = all.filter(({ timeMs }) => timeMs > found.timeMs);
  if (ignored) {
    const which = more.length > 0 ? `${ignored.name} and ${more.length} more` : ignored.name;
    warnings.push(
      `ignoring ${which} (newer, but not signed by this cluster); ` +
        "check who has write access to the bucket",
    );
  }
  const earlier = preferred.find((one) =>
    etcdId(one) !== etcdId(found) && one.timeMs <= found.timeMs
  );
  if (earlier) {
    warnings.push(
      `etcd was bootstrapped or restored after backup ${earlier.name} was taken. ` +
        "If that was unintended, specify that backup instead",
    );
  }
  return { found, warnings };
}
