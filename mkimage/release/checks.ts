/** What must be true before a release is built. */
import { createPublicKey } from "node:crypto";
import { join } from "node:path";
import { limitedList, messageOf } from "$lib/text/mod.ts";
import { isSigner, publicKeyOf, signWith } from "../keys.ts";
import { run } from "../tools.ts";

const KEYGEN = 'create one with "deno run -A mkimage/main.ts keygen DIR"';

/** Returns the public key of a private one. @throws {Error} if it cannot sign */
export async function usableKey(path: string): Promise<string> {
  const key = await publicKeyOf(path).catch((cause) => {
    throw new Error(`Cannot sign with "${path}": ${messageOf(cause)}; ${KEYGEN}`, { cause });
  });
  const isPrivate = await isSigner(path) || (await Deno.readTextFile(path)).includes("PRIVATE KEY");
  if (!isPrivate || createPublicKey(key).asymmetricKeyType !== "ed25519") {
    throw new TypeError(`Cannot sign with "${path}": it is not a private Ed25519 key; ${KEYGEN}`);
  }
  await signWith(path, new Uint8Array(1));
  return key;
}

/**
 * Returns the path of the key for a release.
 *
 * @param keyDirectory has the development key, which every build and test of this user reads
 * @throws {Error} if there is none, or it is the development key or a copy of it
 */
export async function releaseKey(
  path: string | undefined,
  ...keyDirectories: readonly string[]
): Promise<string> {
  if (!path) throw new TypeError(`Cannot release without --key FILE: ${KEYGEN}`);
  const development = await Promise.all(
    keyDirectories.map((one) => publicKeyOf(join(one, "signing.key")).catch(() => undefined)),
  );
  if (!development.includes(await usableKey(path))) return path;
  throw new Error(
    `Cannot release with "${path}": it is the development key; ${KEYGEN}. ` +
      "For nodes that trust the development key, add it with --previous-key",
  );
}

/** Returns the commit of a working copy. @throws {Error} if its files differ from that commit */
export async function cleanCommit(root: string): Promise<string> {
  const git = (...args: string[]) => run("git", ["-C", root, ...args]);
  const commit = await git("rev-parse", "HEAD").catch((cause) => {
    throw new Error(`Cannot release from ${root}: ${messageOf(cause)}; run this in a Git clone`, {
      cause,
    });
  });
  const changes = (await git("status", "--porcelain", "--untracked-files=normal")).split("\n")
    .filter(Boolean).map((line) => line.slice(3));
  if (changes.length === 0) return commit.trim();
  throw new Error(
    `Cannot release: there are uncommitted changes in ${limitedList(changes, 3)}; commit them, ` +
      "or use a fresh clone",
  );
}

/** @throws {Error} if the directory has files, which would be mistaken for part of the release */
export async function requireEmpty(directory: string): Promise<void> {
  const entries = await Array.fromAsync(Deno.readDir(directory)).catch((error) => {
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  });
  if (entries.length === 0) return;
  throw new Error(`Cannot release into ${directory}: it is not empty; remove it, or use --output`);
}
