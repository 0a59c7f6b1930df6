/** Reads files that SOPS may have encrypted, and keeps their plain values out of the output. */
import { parseAllDocuments } from "yaml";
import { childOf } from "$lib/config/edit/merge.ts";
import { base64, hideSecrets, maskSecrets, REDACTED } from "$lib/text/mod.ts";
import { yamlValue } from "$lib/yaml_faults/mod.ts";
import { readText } from "../files.ts";
import type { Host } from "../host.ts";

/** A file in plain text, and those of its values that were encrypted. */
export interface PlainFile {
  readonly path: string;
  readonly text: string;
  readonly hidden: readonly string[];
  /** Set if the file was read without its key, so that its values are still ciphertext. */
  readonly isEncrypted?: true;
}

export type FileReader = (host: Host, path: string) => Promise<PlainFile>;

/**
 * Runs `sops` on a file, or on `input` in place of the file's content. Plain text passes only
 * through pipes, and never reaches the disk.
 */
export async function sops(
  { env, isCompleting }: Host,
  [verb, ...flags]: readonly ["encrypt" | "decrypt", ...string[]],
  path: string,
  input?: string,
): Promise<string> {
  // SOPS can prompt, and can send the user's credentials to a server that the file names.
  if (isCompleting) throw new Error(`Cannot ${verb} "${path}" during shell completion`);
  const file = input ? ["--filename-override", path] : ["--", path];
  let reason = "sops is not in PATH; install it from https://getsops.io";
  try {
    const child = new Deno.Command("sops", {
      args: [verb, ...flags, "--input-type=yaml", "--output-type=yaml", ...file],
      env: env as Record<string, string>,
      stdin: input ? "piped" : "inherit",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    if (input) await new Blob([input]).stream().pipeTo(child.stdin).catch(() => {});
    const { success, stdout, stderr } = await child.output();
    if (success) return new TextDecoder().decode(stdout);
    reason = `sops failed:\n${withoutQuotations(new TextDecoder().decode(stderr).trim())}`;
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
  throw new Error(`Cannot ${verb} "${path}": ${reason}`);
}

/**
 * Removes secrets from an error message of SOPS, which quotes values that are not encrypted, and
 * age keys that it cannot read.
 */
function withoutQuotations(message: string): string {
  return message
    .replace(/(?<=Input string ).*(?= does not match)/s, REDACTED)
    .replace(/AGE-SECRET-KEY-\S+/gi, REDACTED)
    .replace(/(?<=yaml: ).*/s, "cannot parse the file");
}

/**
 * Returns all values of a text of YAML as they are written, by their paths.
 * @throws {SyntaxError} that names `file` and the line
 */
export function valuesIn(text: string, file: string): Map<string, string> {
  const leaves = (value: unknown, path: string): [string, string][] =>
    typeof value === "string"
      ? [[path, value]]
      : Object.keys(value ?? {}).flatMap((key) => leaves(childOf(value, key), `${path}.${key}`));
  const documents = [...parseAllDocuments(text, { logLevel: "silent", schema: "failsafe" })];
  const values = documents.map((one) => yamlValue(one, text, `Cannot read "${file}": `));
  return new Map(values.flatMap((value, index) => leaves(value, String(index))));
}

/** Matches the paths of values that are never hidden, because messages need them. */
const NEVER_HIDDEN =
  /^\d+\.(apiVersion|kind|\w+Version|nodes\.\d+\.(host|role)|machine\.files\.\d+\.(op|permissions))$/;

export function isEncrypted(text: string, path: string): boolean {
  return text.includes("sops") &&
    valuesIn(text, path).keys().some((key) => /^\d+\.sops\./.test(key));
}

/** Reads a YAML file, and decrypts it if it has the key `sops`. */
export async function readPlain(host: Host, path: string): Promise<PlainFile> {
  const stored = await readText(path);
  if (!/sops|ref\+|ENC\[/.test(stored)) return { path, text: stored, hidden: [] };
  const before = valuesIn(stored, path);
  const text = isEncrypted(stored, path) ? await sops(host, ["decrypt"], path) : stored;
  const hidden: string[] = [];
  for (const [key, value] of valuesIn(text, path)) {
    const fault = /\b(secret)?ref\+\w+:\/\//.test(value)
      ? "is a vals reference (ref+), which is not supported; " +
        "write the value directly and encrypt it with SOPS"
      : value.startsWith("ENC[AES") && 'is encrypted, but the file\'s "sops" key is missing';
    if (fault) throw new Error(`Cannot use "${path}": ${key.replace(/^\d+\./, "")} ${fault}`);
    if (value !== before.get(key) && !NEVER_HIDDEN.test(key)) hidden.push(value);
  }
  return { path, text, hidden };
}

/**
 * Values shorter than this are hidden only as whole words, so that `2` does not cut `10.0.2.15`
 * apart.
 */
const SHORT = 6;

/**
 * Returns a function that hides these values in a text, even if they are quoted, encoded in base64,
 * shortened by a message, or already partly hidden.
 */
export function redactor(values: readonly string[]): (text: string) => string {
  const forms = values.filter((value) => !/^(true|false)$/.test(value))
    .flatMap((value) => [base64(value), ...value.split("\n").map((line) => line.trim())])
    .flatMap((value) => [value, maskSecrets(value), hideSecrets(value)])
    .filter((value) => value !== REDACTED)
    .filter((value) => /[\p{L}\d]/u.test(value) || value.length >= SHORT)
    .flatMap((value) => [value, JSON.stringify(value).slice(1, -1), value.replaceAll("'", "''")])
    .flatMap((value) => [value, `${value.slice(0, 57)}...`, `${value.slice(0, 7)}...`]);
  const longestFirst = [...new Set(forms)].sort((a, b) => b.length - a.length).map((form) =>
    form.length < SHORT ? new RegExp(`(?<!\\w[.-]?)${RegExp.escape(form)}(?![.-]?\\w)`, "g") : form
  );
  return (text) =>
    longestFirst.reduce<string>((rest, form) => rest.replaceAll(form, REDACTED), text);
}

/**
 * Hides the removed values in a redacted diff, because no file says any more which of them were
 * encrypted. A removed value stays visible only if its key gets a new value, and no added line in
 * the same block has a secret.
 *
 * @param files the old `machine.files`. The user has to see which of them a change removes.
 */
export function hideOldValues(
  diff: string,
  files: readonly { readonly path: string }[] = [],
): string {
  const keyOf = (line: string) => /^.(\s*(?:- )*(?:[\w./-]+:(?: |$))?)/.exec(line)![1]!;
  return diff.replace(/^-.*(\n[-+].*)*/gm, (block) => {
    const lines = block.split("\n");
    const added = lines.filter((line) => line.startsWith("+"));
    const hasSecret = added.some((line) => line.includes(REDACTED));
    return lines.map((line) => {
      if (describesFile(line, files)) return line;
      const isReplaced = added.map(keyOf).includes(keyOf(line));
      // Hide the key too if the block has a secret: what looks like a key can be a line of it.
      const key = hasSecret && !isReplaced ? keyOf(line).replace(/\S.*/, "") : keyOf(line);
      const stays = added.includes(line) || isReplaced && !hasSecret || line === `-${key}`;
      return stays ? line : `-${key}${REDACTED}`;
    }).join("\n");
  });
}

/** Whether a removed line of a diff is the `path`, the `op` or the `permissions` of a file. */
function describesFile(line: string, files: readonly { readonly path: string }[]): boolean {
  const [, key, value = ""] = /^- +(path|op|permissions): (.*)$/.exec(line) ?? [];
  if (key === undefined || files.length === 0) return false;
  if (key === "op") return /^(create|append|overwrite)$/.test(value);
  if (key === "permissions") return /^0o[0-7]{1,4}$/.test(value);
  return files.some(({ path }) => [path, JSON.stringify(path), `'${path}'`].includes(value));
}
