/** Downloads, decrypts and checks a backup, or a snapshot in a file. */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { basename, join } from "node:path";
import { pipeline } from "node:stream";
import { createZstdDecompress } from "node:zlib";
import { Decrypter } from "age-encryption";
import {
  BucketError,
  listBackups,
  readStatement,
  type Statement,
  SUFFIX,
} from "$lib/backup/mod.ts";
import { UsageError } from "$lib/cli/mod.ts";
import { decodeSecrets, type SecretsBundle } from "$lib/config/mod.ts";
import {
  checkDatabase,
  type DatabaseContents,
  readContents,
  SnapshotCheck,
} from "$lib/etcd/mod.ts";
import { statIfPresent, tempDir } from "$lib/files/mod.ts";
import { keyFingerprints } from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { fileChunks, fileReason, readText, SECRET, writeAll } from "../files.ts";
import { humanBytes } from "../output/format.ts";
import { chooseBackup, signedBy } from "./choose.ts";
import type { Place } from "./place.ts";

type Chunks = AsyncIterable<Uint8Array>;

export interface Verified extends Disposable {
  readonly name: string;
  readonly revision: bigint;
  readonly hasHash: boolean;
  /** The secrets that were saved with the backup. A plain snapshot has none. */
  readonly secrets: SecretsBundle | undefined;
  /** Reads the snapshot from its start. */
  chunks(): Chunks;
  contents(): DatabaseContents;
}

export interface VerifyOptions {
  readonly identity: string;
  readonly skipHashCheck: boolean;
  /**
   * Whether the command changes the nodes of the talosconfig. Their secrets are then used to check
   * signatures, even with `--bucket`.
   */
  readonly changesNodes?: boolean;
}

interface Source {
  readonly name: string;
  readonly kind: "snapshot" | "download" | "bucket";
  read(suffix: string): Chunks;
}

/** The size limit of a secrets file. Real ones have a few kilobytes. */
const MAX_SECRETS_BYTES = 1 << 20;

/** Finds a backup. `wanted` is a file, the name of a backup, or empty for the newest backup. */
async function locate(place: Place, wanted: string, options: VerifyOptions): Promise<Source> {
  const { out } = place.session;
  const name = wanted.replace(SUFFIX.snapshot, "");
  if (wanted && await statIfPresent(wanted)) {
    const isPlain = name === wanted;
    const secrets = name + SUFFIX.secrets;
    if (!isPlain && !await statIfPresent(secrets)) {
      throw new Error(
        `Cannot find "${secrets}": download it to the same directory as the snapshot`,
      );
    }
    const kind = isPlain ? "snapshot" : "download";
    return { name, kind, read: (suffix) => fileChunks(name + suffix) };
  }
  const bucket = await place.bucket().catch((error) => {
    if (wanted) out.note(`"${wanted}" is not a local file; treating it as a backup name`);
    throw error;
  });
  const all = await listBackups(bucket);
  const signed = await signedBy(bucket, (await place.secrets(options.changesNodes))?.secrets);
  const { found, warnings } = chooseBackup({ all, signed }, name, Date.now());
  if (!found) {
    const which = name && ` named "${name}", and no local file has that name; ` +
        'see "talosctl backup list"';
    throw new Error(`${bucket} has no backup${which}`);
  }
  for (const warning of warnings) out.note(`warning: ${warning}`);
  out.note(`downloading ${found.name} (${humanBytes(found.size)})`);
  return { name: found.name, kind: "bucket", read: (suffix) => bucket.read(found.name + suffix) };
}

async function decrypter(path: string): Promise<Decrypter> {
  if (!path) {
    throw new UsageError(
      "--identity is required: specify the age identity file that decrypts the backup",
    );
  }
  const keys = (await readText(path)).match(/^AGE-SECRET-KEY-\S+/gm) ?? [""];
  const age = new Decrypter();
  try {
    for (const key of keys) age.addIdentity(key);
  } catch {
    // Drop the error of the library, because it would quote the private key.
    throw new Error(
      `"${path}" does not contain a valid AGE-SECRET-KEY-... line; ` +
        "use the identity file created by age-keygen",
    );
  }
  return age;
}

/** Returns a file without a name, so that not even a crash leaves decrypted data behind. */
async function unnamedFile(): Promise<Deno.FsFile> {
  await using directory = await tempDir();
  const options = { read: true, write: true, createNew: true, mode: SECRET };
  return await Deno.open(join(directory.path, "snapshot"), options);
}

function damaged(name: string, why: string): Error {
  return new Error(`${name} is truncated or corrupted: ${why}; use another backup`);
}

function forged(name: string, why: string): Error {
  return new Error(
    `${name} may have been tampered with: ${why}; use another backup, ` +
      "and check who has write access to the bucket",
  );
}

/** Yields the plain content of one object of a backup. */
async function* decrypted(place: Place, source: Source, suffix: string, identity: string): Chunks {
  const age = await decrypter(identity);
  try {
    const plain = (await age.decrypt(ReadableStream.from(source.read(suffix)))).values();
    yield* suffix === SUFFIX.snapshot ? pipeline(plain, createZstdDecompress(), () => {}) : plain;
  } catch (error) {
    place.session.signal.throwIfAborted();
    if (error instanceof BucketError) throw error;
    const { name } = source;
    if (!/no identity matched/.test(messageOf(error))) throw damaged(name, messageOf(error));
    throw new Error(
      `Cannot decrypt ${name}: it was not encrypted for any of the keys in "${identity}"`,
    );
  }
}

/** Reads the secrets file of a backup, and checks that it was written for this name. */
async function readSecrets(place: Place, source: Source, options: VerifyOptions) {
  const { out } = place.session;
  const { name } = source;
  let bytes = Buffer.alloc(0);
  for await (const chunk of decrypted(place, source, SUFFIX.secrets, options.identity)) {
    bytes = Buffer.concat([bytes, chunk]);
    if (bytes.length > MAX_SECRETS_BYTES) throw damaged(name, "its secrets file is too large");
  }
  let secrets: SecretsBundle;
  try {
    secrets = decodeSecrets(bytes.toString());
  } catch (error) {
    throw damaged(name, messageOf(error));
  }
  const statement = readStatement(bytes.toString());
  if (!statement) throw forged(name, "it is not signed");
  if (isRenamed(source, statement)) throw forged(name, `it is a copy of ${statement.name}`);
  if (source.kind === "download") out.note(`"${name}" was originally saved as ${statement.name}`);
  return { secrets, statement };
}

/**
 * Returns whether a backup has another name than the one it was saved under. Users may give a
 * downloaded file any name, except one with another time in it.
 */
function isRenamed({ name, kind }: Source, statement: Statement): boolean {
  if (kind === "bucket") return name !== statement.name;
  const timeIn = (path: string) =>
    /\d{4}-\d\d-\d\dT\d\d.?\d\d.?\d\dZ$/.exec(basename(path))?.[0].replace(/\D/g, "");
  const time = timeIn(name);
  return time !== undefined && time !== timeIn(statement.name);
}

/**
 * Checks that a backup is complete and intact, and that its snapshot and its name are those for
 * which its secrets file was written. `refuseForeign()` checks who wrote that file.
 */
export async function verify(
  place: Place,
  wanted: string,
  options: VerifyOptions,
): Promise<Verified> {
  const { signal, out } = place.session;
  const { identity, skipHashCheck } = options;
  const source = await locate(place, wanted, options);
  const { name } = source;
  const isPlain = source.kind === "snapshot";
  if (isPlain && identity) {
    out.note(`ignoring --identity, which only applies to *${SUFFIX.snapshot} files`);
  }
  const { secrets, statement } = isPlain ? {} : await readSecrets(place, source, options);
  const snapshot = isPlain ? source.read("") : decrypted(place, source, SUFFIX.snapshot, identity);
  using failed = new DisposableStack();
  const file = failed.use(await unnamedFile());
  const check = new SnapshotCheck();
  const hash = createHash("sha256");
  for await (const chunk of snapshot) {
    signal.throwIfAborted();
    check.push(chunk);
    hash.update(chunk);
    if (statement && check.size > statement.size) throw forged(name, "its snapshot was replaced");
    await writeAll(file, chunk).catch((error) => {
      throw new Error(`Cannot write to the temporary directory (TMPDIR): ${fileReason(error)}`);
    });
  }
  const { hasHash, size } = check;
  if ((size % 512 > 0 || !isPlain) && check.fault()) throw damaged(name, "checksum mismatch");
  if (statement && hash.digest("hex") !== statement.sha256) {
    throw forged(name, "its snapshot was replaced");
  }
  const found = checkDatabase(file, size);
  if ("fault" in found) throw damaged(name, found.fault);
  if (!hasHash && !skipHashCheck) {
    throw new Error(
      `${name} has no checksum; if it is a raw copy of the etcd database, add --skip-hash-check`,
    );
  }
  async function* chunks(): Chunks {
    await file.seek(0, Deno.SeekMode.Start);
    for (;;) {
      const bytes = new Uint8Array(64 << 10);
      const count = await file.read(bytes);
      if (!count) return;
      yield bytes.subarray(0, count);
    }
  }
  failed.move();
  const contents = () => readContents(file, size);
  const close = () => file.close();
  return { name, ...found, hasHash, secrets, chunks, contents, [Symbol.dispose]: close };
}

const CAS = { ca: "machine.ca", kubernetesCa: "cluster.ca", etcdCa: "cluster.etcd.ca" } as const;

/**
 * Checks that a backup belongs to the cluster with the secrets `own`. Only that cluster can write a
 * secrets file that contains its encryption key, so no flag skips the comparison of that key.
 *
 * @throws {Error} if the backup belongs to another cluster
 */
export async function refuseForeign(
  backup: Verified,
  own: SecretsBundle,
  { owner, allowOtherCas }: { readonly owner: string; readonly allowOtherCas: boolean },
): Promise<void> {
  const { name, secrets = own } = backup;
  const keys = ["aescbcEncryptionSecret", "secretboxEncryptionSecret"] as const;
  const key = keys.find((key) => secrets[key] && secrets[key] !== own[key]);
  if (key) {
    throw new Error(
      `${name} is from another cluster or has been forged: ${owner} has a different ` +
        `cluster.${key}; use another backup, or install the nodes with the secrets from the ` +
        "cluster that created this backup",
    );
  }
  if (allowOtherCas) return;
  let ca = (Object.keys(CAS) as (keyof typeof CAS)[])
    .find((ca) => keyFingerprints(secrets[ca].crt)[0] !== keyFingerprints(own[ca].crt)[0]);
  // Kubernetes stores its CA in a ConfigMap, except in its first seconds. Search the snapshot for
  // one line of the CA's PEM text, from the signature at its end.
  const line = secrets.kubernetesCa.crt.split("-----END")[0]!.trim().split(/\s+/).at(-2)!;
  if (!ca && !await contains(backup, line)) {
    if (!backup.secrets || await contains(backup, "/kube-root-ca.crt")) ca = "kubernetesCa";
  }
  if (!ca) return;
  throw new Error(
    `${name} does not contain the ${CAS[ca]} that ${owner} uses, so it may be from another ` +
      "cluster; if you have rotated the CAs since it was taken, add --allow-other-cas",
  );
}

async function contains(backup: Verified, text: string): Promise<boolean> {
  let window = Buffer.alloc(0);
  for await (const chunk of backup.chunks()) {
    window = Buffer.concat([window.subarray(-text.length), chunk]);
    if (window.includes(text)) return true;
  }
  return false;
}
