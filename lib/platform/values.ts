/**
 * Reads metadata of unknown shape. Errors are of type `SyntaxError`. They never quote a document,
 * because it may contain the user data.
 */
import { parse } from "yaml";
import type { HttpOptions, PlatformIo } from "./cloud.ts";

export type Fields = Readonly<Record<string, unknown>>;

/** A larger document would block PID 1 while it is parsed. */
const MAX_DOCUMENT_BYTES = 256 * 1024;

export function decode(bytes: Uint8Array | undefined): string {
  return new TextDecoder().decode(bytes).trim();
}

/** Parses a mapping in YAML or JSON. An empty document has no fields. */
export function parseFields(name: string, bytes: Uint8Array | undefined): Fields {
  const damaged = (reason: string) => new SyntaxError(`Cannot read ${name}: ${reason}`);
  if (bytes && bytes.length > MAX_DOCUMENT_BYTES) {
    throw damaged(`the document is larger than ${MAX_DOCUMENT_BYTES >> 10} KiB`);
  }
  let value: unknown;
  try {
    value = parse(decode(bytes), { merge: true, uniqueKeys: false, logLevel: "error" }) ?? {};
  } catch (error) {
    const line = (error as { linePos?: { line: number }[] }).linePos?.[0]?.line;
    throw damaged(`not valid YAML or JSON${line ? ` (line ${line})` : ""}`);
  }
  if (typeof value !== "object" || Array.isArray(value)) throw damaged("expected a mapping");
  return value as Fields;
}

/** Returns a mapping. An absent one has no fields. */
export function fields(value: unknown): Fields {
  if (value === undefined || value === null) return {};
  if (typeof value === "object" && !Array.isArray(value)) return value as Fields;
  throw new SyntaxError(
    "Cannot read the metadata: expected a mapping, found a different type",
  );
}

/** Returns a list. A single value is a list with one item. */
export function list(value: unknown): readonly unknown[] {
  if (value === undefined || value === null) return [];
  return Array.isArray(value) ? value : [value];
}

/** Returns a scalar as text. An absent one is empty. */
export function text(value: unknown): string {
  if (typeof value !== "object" || value === null) return String(value ?? "").trim();
  throw new SyntaxError("Cannot read the metadata: expected a string, found a list or a mapping");
}

/** Returns the texts of a list that are not empty. */
export function texts(value: unknown): string[] {
  return list(value).map(text).filter((one) => one !== "");
}

/** Returns a number that is not negative. An absent one is 0. */
export function count(value: unknown): number {
  if (/^\d{0,9}$/.test(text(value))) return Number(text(value));
  throw new SyntaxError(`Cannot read the metadata: "${text(value).slice(0, 40)}" is not a number`);
}

/** Accepts the words of YAML 1.1, which cloud-init reads. */
export function isOn(value: unknown): boolean {
  return /^(true|yes|on)$/i.test(text(value));
}

/** Returns a field without which a document cannot be metadata, such as the page of a proxy. */
export function required(name: string, value: unknown): string {
  if (/^[\w./:()-]{1,1024}$/.test(text(value))) return text(value);
  throw new SyntaxError(`Cannot read the metadata: ${name} is missing or invalid`);
}

/** Fetches a document that each machine has. A server that is starting answers 404, too. */
export async function fetchExisting(
  io: PlatformIo,
  url: string,
  options?: HttpOptions,
): Promise<Uint8Array> {
  const bytes = await io.http(url, options);
  if (bytes) return bytes;
  throw new Error(`Cannot read ${documentName(url)}: the server returned HTTP 404`);
}

/** Names a URL in messages, without the middle of its path, which can be a secret. */
export function documentName(url: string): string {
  const { host, pathname } = new URL(url);
  return `${pathname.split("/").findLast(Boolean) ?? "/"} from ${host}`;
}

const ENTITIES: Readonly<Record<string, string>> = {
  amp: "&",
  lt: "<",
  gt: ">",
  quot: '"',
  apos: "'",
};

/** Replaces the entities in the text of an XML element or attribute. */
export function unescapeXml(content: string): string {
  return content.replace(
    /&(?:#(x[\da-f]{1,4}|\d{1,5})|(\w+));/gi,
    (whole, code?: string, name?: string) =>
      code ? String.fromCharCode(Number(`0${code}`)) : ENTITIES[name ?? ""] ?? whole,
  );
}

/** Returns the text of the first XML element with this name in any namespace, still escaped. */
export function xmlText(xml: string, name: string): string | undefined {
  return new RegExp(`<(?:\\w{1,40}:)?${name}(?:\\s[^<>]*)?>([^<]*)</`).exec(xml)?.[1]?.trim();
}
