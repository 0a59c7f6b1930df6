/** Remembers the secrets that a node has replaced, in a form that does not reveal them. */
import { createHmac, randomBytes, scrypt } from "node:crypto";
import type { Credential } from "$lib/config/mod.ts";
import type { HistoryVolume } from "./history.ts";

/** A random salt in the first line, and then one hash in each, the oldest first. */
const FILE = "replaced-secrets";
/** Maximum number of remembered secrets. One rotation adds seven. */
const MAX_HASHES = 2_000;
const MAX_FILE_BYTES = 128 * 1024;
/**
 * A passphrase can be weak, and can still open a copy of a volume. OWASP equates these parameters
 * with the 600,000 iterations that protect it in a LUKS header. They need 32 MiB for each guess.
 */
const SCRYPT = { N: 2 ** 15, r: 8, p: 3, maxmem: 64 * 2 ** 20 };

type Volume = Pick<HistoryVolume, "available" | "readFile" | "saveFile">;

/** Hashes only secrets that come or go, so other changes cost nothing. */
export class ReplacedSecrets {
  /** The lines of the file, once it was read. Without STATE they are only here. */
  #lines: readonly string[] | undefined;

  /** @throws {Error} if the file cannot be saved */
  async add(volume: Volume, credentials: readonly Credential[]): Promise<void> {
    if (credentials.length === 0) return;
    const [salt = randomBytes(16).toString("base64"), ...known] = await this.#read(volume);
    const hashes = new Set(known);
    for (const one of new Map(credentials.map((one) => [one.id, one])).values()) {
      hashes.add(await hashOf(one, salt));
    }
    if (hashes.size === known.length) return;
    const lines = [salt, ...[...hashes].slice(-MAX_HASHES)];
    if (volume.available) await volume.saveFile(FILE, lines.map((line) => `${line}\n`).join(""));
    this.#lines = lines;
  }

  /** Returns the fields in which `next` has a replaced secret that is not among those `present`. */
  async returning(
    volume: Volume,
    present: readonly Credential[],
    next: readonly Credential[],
  ): Promise<string[]> {
    const arriving = without(next, present);
    const [salt, ...known] = arriving.length > 0 ? await this.#read(volume) : [];
    if (salt === undefined) return [];
    const fields = new Map<string, string>();
    for (const one of arriving) {
      if (known.includes(await hashOf(one, salt))) fields.set(one.id, one.field);
    }
    return [...new Set(fields.values())];
  }

  async #read(volume: Volume): Promise<readonly string[]> {
    return this.#lines ??= (await volume.readFile(FILE, MAX_FILE_BYTES))?.match(/.+/g) ?? [];
  }
}

/** Returns those of `all` that `others` does not have in any field. */
export function without(all: readonly Credential[], others: readonly Credential[]): Credential[] {
  return all.filter(({ id }) => !others.some((other) => other.id === id));
}

/**
 * Returns a salted hash of a secret. Texts are hashed with scrypt, on another thread. The
 * fingerprint of a key is public, and needs no slow hash.
 */
async function hashOf({ kind, id }: Credential, salt: string): Promise<string> {
  if (kind !== "text") return createHmac("sha256", salt).update(id).digest("base64");
  return await new Promise((resolve, reject) =>
    scrypt(
      id,
      salt,
      32,
      SCRYPT,
      (error, hash) => error ? reject(error) : resolve(hash.toString("base64")),
    )
  );
}
