/** The signed list of the files of a release. `sha256sum` and `openssl` can check it, too. */
import { join } from "node:path";
import { importSigningKey } from "$lib/image/mod.ts";
import { hashFile } from "../files.ts";
import { signWith } from "../keys.ts";

const CHECKSUMS = "sha256sum.txt";
/** The signature by the key of the release, and that by the key which it replaces. */
const SIGNATURES = [`${CHECKSUMS}.sig`, `${CHECKSUMS}.previous-key.sig`] as const;

async function fileNames(directory: string): Promise<string[]> {
  const names = (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name);
  return names.filter((name) => ![CHECKSUMS, ...SIGNATURES].includes(name)).sort();
}

/** Lists the files in `directory`, and signs the list with the keys at these paths. */
export async function writeChecksums(
  directory: string,
  key: string,
  previousKey?: string,
): Promise<void> {
  let text = "";
  for (const name of await fileNames(directory)) {
    text += `${(await hashFile(join(directory, name))).sha256}  ${name}\n`;
  }
  const bytes = new TextEncoder().encode(text);
  await Deno.writeFile(join(directory, CHECKSUMS), bytes);
  for (const [name, path] of [[SIGNATURES[0], key], [SIGNATURES[1], previousKey]] as const) {
    if (path) await Deno.writeFile(join(directory, name), await signWith(path, bytes));
  }
}

/** The names of files, by the result of a check. */
export interface CheckedFiles {
  readonly verified: readonly string[];
  /** In the release, but not in the directory. */
  readonly absent: readonly string[];
  /** In the directory, but not in the release. */
  readonly unknown: readonly string[];
}

/**
 * Checks the signature of the list, and the files of the release that are in `directory`.
 *
 * @param publicKey the trusted key as PEM
 * @throws {Error} if one differs, or there is none
 */
export async function verifyChecksums(directory: string, publicKey: string): Promise<CheckedFiles> {
  const expected = await signedList(directory, publicKey);
  const present = await fileNames(directory);
  const verified = present.filter((name) => expected.has(name));
  if (verified.length === 0) {
    throw new Error(`Cannot verify ${directory}: it has none of the files in ${CHECKSUMS}`);
  }
  for (const name of verified) {
    if ((await hashFile(join(directory, name))).sha256 === expected.get(name)) continue;
    throw new Error(`Cannot trust ${name}: its SHA-256 is not the signed one; download it again`);
  }
  return {
    verified,
    absent: [...expected.keys()].filter((name) => !present.includes(name)),
    unknown: present.filter((name) => !expected.has(name)),
  };
}

/** Returns the hashes by name. */
async function signedList(directory: string, publicKey: string): Promise<Map<string, string>> {
  const read = (name: string) =>
    Deno.readFile(join(directory, name)).catch((error) => {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw error;
    });
  const bytes = await read(CHECKSUMS);
  const signatures = (await Promise.all(SIGNATURES.map(read))).filter((one) => one !== undefined);
  if (!bytes || signatures.length === 0) {
    throw new Error(`Cannot verify ${directory}: download ${CHECKSUMS} and ${SIGNATURES[0]}, too`);
  }
  const key = await importSigningKey(publicKey);
  for (const signature of signatures) {
    if (!await crypto.subtle.verify("Ed25519", key, signature, bytes)) continue;
    const lines = new TextDecoder().decode(bytes).matchAll(/^([0-9a-f]{64}) {2}(.+)$/gm);
    return new Map(lines.map(([, hash = "", name = ""]) => [name, hash]));
  }
  throw new Error(`Cannot trust ${CHECKSUMS}: it was changed, or signed with another key`);
}
