import { createHash, createPublicKey } from "node:crypto";
import { join } from "node:path";
import { statIfPresent, writeAtomically } from "$lib/files/mod.ts";
import { encodePem, privateKey } from "$lib/pki/mod.ts";
import { CACHED_KEY_DIRS } from "./paths.ts";

/** Paths of a signing key pair in PEM format. Only the owner can read the private key. */
export interface KeyFiles {
  readonly privateKey: string;
  readonly publicKey: string;
}

function keyFiles(directory: string): KeyFiles {
  return {
    privateKey: join(directory, "signing.key"),
    publicKey: join(directory, "signing.pub"),
  };
}

/**
 * Creates an Ed25519 key pair in `directory`.
 *
 * @throws {Deno.errors.AlreadyExists} when there is a private key; keys are never overwritten
 */
export async function makeKeys(directory: string): Promise<KeyFiles> {
  const files = keyFiles(directory);
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  const pair = await crypto.subtle.generateKey("Ed25519", true, [
    "sign",
    "verify",
  ]) as CryptoKeyPair;
  const privateDer = await crypto.subtle.exportKey("pkcs8", pair.privateKey);
  const publicDer = await crypto.subtle.exportKey("spki", pair.publicKey);
  await writeNew(files.privateKey, encodePem("PRIVATE KEY", new Uint8Array(privateDer)));
  await writeAtomically(files.publicKey, encodePem("PUBLIC KEY", new Uint8Array(publicDer)));
  return files;
}

/** Creates a file with mode 0600 in one step, since another build may read it at any time. */
async function writeNew(path: string, text: string): Promise<void> {
  const temporary = `${path}.${crypto.randomUUID()}.tmp`;
  await Deno.writeTextFile(temporary, text, { createNew: true, mode: 0o600 });
  try {
    await Deno.link(temporary, path);
  } catch (cause) {
    if (!(cause instanceof Deno.errors.AlreadyExists)) throw cause;
    throw new Deno.errors.AlreadyExists(`Cannot create key: "${path}" already exists`, { cause });
  } finally {
    await Deno.remove(temporary);
  }
}

/** Like `writeNew()`, but returns false if the file exists. */
async function writeIfMissing(path: string, text: string): Promise<boolean> {
  try {
    await writeNew(path, text);
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.AlreadyExists) return false;
    throw error;
  }
}

/**
 * Copies the key from a cache, if it has one, and leaves the original for older checkouts. If
 * `directory` has a different key, the copy gets another name, so that neither key is lost.
 */
async function copyCachedKey(cached: string, directory: string): Promise<void> {
  const source = keyFiles(cached).privateKey;
  if (!await statIfPresent(source)) return;
  const text = await Deno.readTextFile(source);
  const target = keyFiles(directory).privateKey;
  if (await writeIfMissing(target, text) || await Deno.readTextFile(target) === text) return;
  const id = createHash("sha256").update(text).digest("hex").slice(0, 8);
  const other = join(directory, `signing-${id}.key`);
  if (!await writeIfMissing(other, text)) return;
  const note = `"${source}" differs from "${target}"; to sign with it, pass --key "${other}"\n`;
  await Deno.stderr.write(new TextEncoder().encode(note));
}

/**
 * Returns the key pair in `directory`. If there is none, takes the first key in the `cached`
 * directories, or else creates one.
 */
export async function developmentKeys(
  directory: string,
  cached = CACHED_KEY_DIRS,
): Promise<KeyFiles> {
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await Deno.chmod(directory, 0o700);
  for (const one of new Set(cached)) await copyCachedKey(one, directory);
  try {
    return await makeKeys(directory);
  } catch (error) {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
  }
  const files = keyFiles(directory);
  // The public key is missing if another build was interrupted, or has not written it yet.
  await writeAtomically(files.publicKey, await publicKeyOf(files.privateKey));
  return files;
}

/** Returns whether the path of a private key is the socket of `release/signer.ts`. */
export async function isSigner(path: string): Promise<boolean> {
  return (await Deno.stat(path)).isSocket === true;
}

async function askSigner(path: string, bytes: Uint8Array): Promise<Uint8Array<ArrayBuffer>> {
  const connection = await Deno.connect({ transport: "unix", path });
  for (let at = 0; at < bytes.length;) at += await connection.write(bytes.subarray(at));
  await connection.closeWrite();
  return await new Response(connection.readable).bytes();
}

/** Returns the public key of a private key file, as PEM. */
export async function publicKeyOf(path: string): Promise<string> {
  if (await isSigner(path)) {
    return new TextDecoder().decode(await askSigner(path, new Uint8Array()));
  }
  const key = createPublicKey(await Deno.readTextFile(path));
  return key.export({ type: "spki", format: "pem" }).toString();
}

/**
 * Signs bytes with a private key file. Returns 64 bytes. @throws {Error} when other users can read
 * the file.
 */
export async function signWith(
  path: string,
  bytes: Uint8Array<ArrayBuffer>,
): Promise<Uint8Array<ArrayBuffer>> {
  if (await isSigner(path)) return await askSigner(path, bytes);
  const { mode } = await Deno.stat(path);
  if (((mode ?? 0) & 0o077) !== 0) {
    throw new Error(
      `Cannot sign with "${path}": other users can read it; run: chmod 600 "${path}"`,
    );
  }
  const pkcs8 = privateKey(await Deno.readTextFile(path)).export({ format: "der", type: "pkcs8" });
  const key = await crypto.subtle.importKey("pkcs8", new Uint8Array(pkcs8), "Ed25519", false, [
    "sign",
  ]);
  return new Uint8Array(await crypto.subtle.sign("Ed25519", key, bytes));
}
