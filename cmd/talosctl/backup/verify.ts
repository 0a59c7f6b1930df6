/** Downloads, decrypts and checks a backup, or a snapshot in a file. */
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { createZstdDecompress } from "node:zlib";
import { Decrypter } from "age-encryption";
import { BucketError, listBackups, SKEW_MS, SUFFIX } from "$lib/backup/mod.ts";
import { UsageError } from "$lib/cli/mod.ts";
import { decodeSecrets, type SecretsBundle } from "$lib/config/mod.ts";
import { SnapshotCheck } from "$lib/etcd/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { keyFingerprints } from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { checkDatabase } from "../etcd_database.ts";
import { fileChunks, fileReason, readText, SECRET, statIfPresent, writeAll } from "../files.ts";
import { humanBytes } from "../output/format.ts";
import type { Place } from "./place.ts";

type Chunks = AsyncIterable<Uint8Array>;

export interface Verified extends Disposable {
  readonly name: string;
  readonly revision: bigint;
  readonly hasHash: boolean;
  /** A plain snapshot has none. */
  readonly secrets: SecretsBundle | undefined;
  /** Reads the snapshot from its start. */
  chunks(): Chunks;
}

/** `wanted` is a file, the name of a backup, or empty for the newest. */
async function locate(place: Place, wanted: string) {
  const { host: { files }, out } = place.session;
  const name = wanted.replace(SUFFIX.snapshot, "");
  if (wanted && await statIfPresent(files, wanted)) {
    const isPlain = name === wanted;
    const secrets = name + SUFFIX.secrets;
    if (!isPlain && !await statIfPresent(files, secrets)) {
      throw new Error(`Cannot read "${secrets}": download it next to the snapshot`);
    }
    return { name, isPlain, read: (suffix: string) => fileChunks(files, name + suffix) };
  }
  const bucket = await place.bucket().catch((error) => {
    if (wanted) out.note(`"${wanted}" is not a file, so it is taken for the name of a backup`);
    throw error;
  });
  const all = await listBackups(bucket);
  const found = all.find((one) => !name || `/${one.name}`.endsWith(`/${name}`));
  if (!found) {
    const which = name && ` "${name}", and no file has this name; see "talosctl backup list"`;
    throw new Error(`${bucket} has no backup${which}`);
  }
  if (!name && found.timeMs > Date.now() + SKEW_MS) {
    throw new Error(`${found.name} is dated in the future; name one of "talosctl backup list"`);
  }
  const earlier = all.find((one) => one.name.split("/")[0] !== found.name.split("/")[0]);
  if (earlier && !name) {
    out.note(
      `warning: etcd was bootstrapped or restored since ${earlier.name}. If that was a ` +
        "mistake, name that backup instead",
    );
  }
  out.note(`downloading ${found.name} (${humanBytes(found.size)})`);
  return { name: found.name, read: (suffix: string) => bucket.read(found.name + suffix) };
}

async function decrypter({ session: { host } }: Place, path: string): Promise<Decrypter> {
  if (!path) throw new UsageError("--identity is required: the file with the private key of age");
  const keys = (await readText(host.files, path)).match(/^AGE-SECRET-KEY-\S+/gm) ?? [""];
  const age = new Decrypter();
  try {
    for (const key of keys) age.addIdentity(key);
  } catch {
    // The error of the library would quote the key.
    throw new Error(`"${path}" has no valid line AGE-SECRET-KEY-...; use the file of age-keygen`);
  }
  return age;
}

/** Returns a file without a name, so that not even a crash leaves decrypted data behind. */
async function unnamedFile(): Promise<Deno.FsFile> {
  await using directory = await tempDir();
  const options = { read: true, write: true, createNew: true, mode: SECRET };
  return await Deno.open(join(directory.path, "snapshot"), options);
}

/** @throws {Error} unless the backup is complete and intact */
export async function verify(
  place: Place,
  wanted: string,
  { identity, skipHashCheck }: { readonly identity: string; readonly skipHashCheck: boolean },
): Promise<Verified> {
  const { signal, out } = place.session;
  const { name, isPlain, read } = await locate(place, wanted);
  if (isPlain && identity) out.note(`--identity is used only for files *${SUFFIX.snapshot}`);
  const age = isPlain ? undefined : await decrypter(place, identity);
  const damaged = (why: string) => new Error(`${name} is cut or damaged: ${why}; use another one`);
  let secrets: SecretsBundle | undefined;
  async function* decrypted(age: Decrypter): Chunks {
    const open = (suffix: string) => age.decrypt(ReadableStream.from(read(suffix)));
    try {
      secrets = decodeSecrets(await new Response(await open(SUFFIX.secrets)).text());
      yield* pipeline((await open(SUFFIX.snapshot)).values(), createZstdDecompress(), () => {});
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof BucketError) throw error;
      if (!/no identity matched/.test(messageOf(error))) throw damaged(messageOf(error));
      throw new Error(`Cannot decrypt ${name}: it is not encrypted for a key in "${identity}"`);
    }
  }
  using failed = new DisposableStack();
  const file = failed.use(await unnamedFile());
  const check = new SnapshotCheck();
  for await (const chunk of age ? decrypted(age) : read("")) {
    signal.throwIfAborted();
    check.push(chunk);
    await writeAll(file, chunk).catch((error) => {
      throw new Error(`Cannot write to the temporary directory, TMPDIR: ${fileReason(error)}`);
    });
  }
  const { hasHash, size } = check;
  if ((size % 512 > 0 || age) && check.fault()) throw damaged("its checksum is wrong");
  const found = checkDatabase(file, size);
  if ("fault" in found) throw damaged(found.fault);
  if (!hasHash && !skipHashCheck) {
    throw new Error(`${name} has no checksum; for a copy of a database, add --skip-hash-check`);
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
  return { name, ...found, hasHash, secrets, chunks, [Symbol.dispose]: () => file.close() };
}

const CAS = { ca: "machine.ca", kubernetesCa: "cluster.ca", etcdCa: "cluster.etcd.ca" } as const;

/** @throws {Error} if the backup is not one of the cluster that has the secrets `own` */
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
      `${name} belongs to another cluster: ${owner} has another cluster.${key}; use another ` +
        'backup, or install the nodes with the secrets of "talosctl backup verify --secrets-out"',
    );
  }
  if (allowOtherCas) return;
  let ca = (Object.keys(CAS) as (keyof typeof CAS)[])
    .find((ca) => keyFingerprints(secrets[ca].crt)[0] !== keyFingerprints(own[ca].crt)[0]);
  // Kubernetes has its CA in a ConfigMap, except in its first seconds. The line is of the signature.
  const line = secrets.kubernetesCa.crt.split("-----END")[0]!.trim().split(/\s+/).at(-2)!;
  if (!ca && !await contains(backup, line)) {
    if (!backup.secrets || await contains(backup, "/kube-root-ca.crt")) ca = "kubernetesCa";
  }
  if (!ca) return;
  throw new Error(
    `${name} does not have the ${CAS[ca]} of ${owner}, so it may belong to another cluster; if ` +
      "you have rotated the CAs since then, add --allow-other-cas",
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
