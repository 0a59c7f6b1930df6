/** Reads a folder without its keys, so that CI can validate a pull request. It never runs SOPS. */
import { parseAllDocuments } from "yaml";
import { readText } from "../files.ts";
import type { Host } from "../host.ts";
import { isEncrypted, type PlainFile, readPlain, valuesIn } from "./sops.ts";

export const CIPHERTEXT = "ENC[AES";

/** Like `readPlain()`, but keeps the ciphertext of an encrypted file, without SOPS' metadata. */
export async function readWithoutKeys(host: Host, path: string): Promise<PlainFile> {
  const stored = await readText(path);
  if (!isEncrypted(stored, path)) return await readPlain(host, path);
  const documents = [...parseAllDocuments(stored, { logLevel: "silent" })];
  for (const document of documents) document.delete("sops");
  return { path, text: documents.join(""), hidden: [], isEncrypted: true };
}

/** @throws {Error} if topf.yaml has encrypted values other than the data for templates */
export function requireReadableCluster({ path, text }: PlainFile): void {
  for (const [key, value] of valuesIn(text, path)) {
    const field = key.replace(/^\d+\./, "");
    if (!value.startsWith(CIPHERTEXT) || /^(nodes\.\d+\.)?data\.|^(x-|\.)/.test(field)) continue;
    throw new Error(
      `Cannot validate "${path}" without its key: ${field} is encrypted; encrypt only the ` +
        'values in data, with "encrypted_regex: ^data$" in .sops.yaml',
    );
  }
}

/** Returns a copy of a template's data that calls `onRead` when an encrypted value is accessed. */
export function watchCiphertext<T>(data: T, onRead: () => void): T {
  if (typeof data !== "object" || data === null) return data;
  const copy = Array.isArray(data) ? [] : {};
  for (const [key, value] of Object.entries(data)) {
    const watched = watchCiphertext(value, onRead);
    const get = () => {
      if (typeof value === "string" && value.startsWith(CIPHERTEXT)) onRead();
      return watched;
    };
    Object.defineProperty(copy, key, { get, enumerable: true });
  }
  return copy as T;
}

/** A configuration is invalid only in fields that a skipped patch sets, too. */
export class IncompleteError extends Error {
  override readonly name = "IncompleteError";
}
