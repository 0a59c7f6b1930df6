/** Searches the archive of `talosctl support` for secrets, without the code that removes them. */
import { Buffer } from "node:buffer";
import { gunzipSync } from "node:zlib";
import { unpackTar } from "modern-tar";
import { parse } from "yaml";

/** Returns the files of an archive by their path below `support/`. */
export async function readArchive(path: string): Promise<Map<string, string>> {
  const entries = await unpackTar(new Uint8Array(gunzipSync(await Deno.readFile(path))));
  return new Map(entries.map(({ header, data }) => [
    header.name.replace(/^support\//, ""),
    new TextDecoder().decode(data),
  ]));
}

const SECRET_KEY = /^(key|token|password|passphrase|identityToken|privateKey)$|Secret$/;

/** Returns the keys, tokens and passwords in a YAML text, as they are written there. */
export function secretsIn(yaml: string): string[] {
  const found: string[] = [];
  parse(yaml, (key, value) => {
    if (SECRET_KEY.test(`${key}`) && typeof value === "string" && value !== "") found.push(value);
    return value;
  });
  return found;
}

/** Returns a secret, what it encodes, and its parts, each in all common encodings. */
export function spellings(secret: string): string[] {
  const decoded = Buffer.from(secret, "base64");
  const pem = decoded.includes("-----BEGIN") ? decoded.toString() : secret;
  const lines = pem.split("\n").filter((line) => !line.startsWith("-") && line.length >= 16);
  const isToken = /^\w{6}\.\w{16}$/.test(secret);
  const texts = [
    secret,
    pem,
    ...pem.includes("\n") ? lines : [],
    ...isToken ? [secret.slice(7)] : [],
  ];
  const key = /^[\w+/]{40,}=*$/.test(lines.join("")) ? [Buffer.from(lines.join(""), "base64")] : [];
  return [
    ...texts.flatMap((text) => [text, JSON.stringify(text).slice(1, -1)]),
    ...[secret, pem].map(encodeURIComponent),
    ...[Buffer.from(secret), Buffer.from(pem), ...key].flatMap((bytes) => [
      bytes.toString("hex"),
      bytes.toString("hex").toUpperCase(),
      bytes.toString("base64url"),
      // As a part of a longer text, at each position in a group of three bytes.
      ...[0, 1, 2].map((start) => bytes.subarray(start).toString("base64").slice(0, -4)),
    ]),
  ];
}

/** Returns where `files` contain one of the secrets. */
export function leaks(files: ReadonlyMap<string, string>, secrets: readonly string[]): string[] {
  const wanted = [...new Set(secrets.flatMap(spellings))];
  return [...files].flatMap(([name, text]) =>
    wanted.filter((one) => text.includes(one)).map((one) => `${name}: ${one.slice(0, 60)}`)
  );
}
