/**
 * Bounds the memory that a Kubernetes object takes. Kubernetes limits an object's size, but an
 * empty list entry is three bytes of JSON and about sixty in memory. So these limits count values
 * as well as characters, and they apply while the JSON is parsed.
 */
import { Buffer } from "node:buffer";
import { JsonCursor } from "./json_cursor.ts";

/**
 * Selects the fields to keep: `true` keeps a whole value, and an object keeps the fields that it
 * names. For a list it applies to each entry, and entries without any of its fields are dropped.
 */
export type Fields = true | { readonly [name: string]: Fields };

/** The marker that `parseObject()` adds to an object. */
export interface MaybeTruncated {
  /** Set if a selected list or map has lost entries. Any long string is shortened without it. */
  readonly isTruncated?: true;
}

interface Limits {
  /** The characters of a string. */
  readonly characters: number;
  /** The entries of a list or a map. */
  readonly entries: number;
}

/** An ordinary object loses at most the end of a long annotation to these limits. */
const LIMITS: Limits = { characters: 4_096, entries: 1_024 };

/** Tried in order on a section that is too large. A name (253 characters) always fits. */
const LOWER_LIMITS: readonly Limits[] = [
  { characters: 1_024, entries: 64 },
  { characters: 320, entries: 8 },
  // Nested lists can have thousands of entries with any other limit.
  { characters: 320, entries: 0 },
];

/** The estimated memory of a value, not counting its characters. */
const VALUE_BYTES = 64;
/** Each top-level field has its own budget, so that a huge `spec` cannot displace `status`. */
const MAX_SECTION_BYTES = 512 * 1024;
/** Room for `metadata`, `spec`, `status` and the small fields. */
export const MAX_OBJECT_BYTES = 4 * MAX_SECTION_BYTES;
/** The values of an object that is read whole. The largest common CRDs have about 50,000. */
const MAX_WHOLE_VALUES = 250_000;

/** JSON doesn't tell a map from a struct, so both keep more keys than any struct has. */
const MIN_KEYS = 64;
const MAX_DEPTH = 32;

/** The tree of owned fields in `managedFields`. It is large, so the lower limits drop it. */
const OWNED_FIELDS = "fieldsV1";

/** Estimates the bytes of memory that plain data takes, to within a factor of about two. */
export function memorySize(value: unknown): number {
  let size = 0;
  // A whole custom resource can be nested too deeply for recursion.
  const pending = [value];
  while (pending.length > 0) {
    const next = pending.pop();
    size += VALUE_BYTES;
    if (typeof next === "string") size += next.length;
    else if (Array.isArray(next)) {
      for (const entry of next) pending.push(entry);
    } else if (typeof next === "object" && next !== null) {
      for (const [key, entry] of Object.entries(next)) {
        size += key.length;
        pending.push(entry);
      }
    }
  }
  return size;
}

/** Shortens a string. The ellipsis keeps the result from being a valid name, number or encoding. */
export function cutText(text: string, characters: number = LIMITS.characters): string {
  if (text.length <= characters) return text;
  // Without a copy, V8 would keep the whole string in memory for its slice.
  return structuredClone(`${text.slice(0, characters - 1).toWellFormed()}…`);
}

/**
 * Parses the selected fields of an object, and truncates them to at most `MAX_OBJECT_BYTES` of
 * memory. The rest of the JSON is scanned, but never allocated.
 *
 * @throws {SyntaxError}
 */
export function parseObject<T>(
  json: string | Uint8Array,
  fields: Fields = true,
): T & MaybeTruncated {
  const cursor = new JsonCursor(bytesOf(json));
  const object: Record<string, unknown> = {};
  let room = MAX_OBJECT_BYTES;
  let isTruncated = false;
  cursor.eachKey((key) => {
    const selected = selection(fields, key);
    if (!selected) return void cursor.skip();
    const section = parseSection(cursor, selected, Math.min(room, MAX_SECTION_BYTES) - key.length);
    if (section) {
      object[key] = section.value;
      room -= key.length + section.size;
    }
    isTruncated ||= section?.isTruncated ?? true;
  });
  return (isTruncated ? { ...object, isTruncated } : object) as T & MaybeTruncated;
}

/** Thrown for an object that has to be read whole, but would take too much memory. */
export class ObjectTooLargeError extends Error {
  override readonly name = "ObjectTooLargeError";
}

/** Parses an object without truncating it. @throws {ObjectTooLargeError} {SyntaxError} */
export function parseWhole<T>(json: string | Uint8Array): T {
  const bytes = bytesOf(json);
  const values = new JsonCursor(bytes).skip();
  if (values <= MAX_WHOLE_VALUES) return JSON.parse(new TextDecoder().decode(bytes));
  type Named = { readonly metadata?: { readonly namespace?: string; readonly name?: string } };
  const { metadata } = parseObject<Named>(json, { metadata: { namespace: true, name: true } });
  const name = [metadata?.namespace ?? [], metadata?.name ?? []].flat().join("/");
  throw new ObjectTooLargeError(`the object ${name} has more than ${MAX_WHOLE_VALUES} values`);
}

function bytesOf(json: string | Uint8Array): Uint8Array {
  return typeof json === "string" ? Buffer.from(json) : json;
}

/** Returns the selection for one field, or undefined if the field isn't selected. */
function selection(fields: Fields, key: string): Fields | undefined {
  // Assigning this key would replace the object's prototype.
  if (key === "__proto__") return undefined;
  if (fields === true) return true;
  return Object.hasOwn(fields, key) ? fields[key] : undefined;
}

interface Section {
  readonly value: unknown;
  readonly size: number;
  readonly isTruncated: boolean;
}

/** Parses the next value with the highest limits that make it fit. Skips it if none do. */
function parseSection(cursor: JsonCursor, fields: Fields, maxBytes: number): Section | undefined {
  const start = cursor.position;
  for (const limits of maxBytes > 0 ? [LIMITS, ...LOWER_LIMITS] : []) {
    const parser = new LimitedParser(cursor, limits, maxBytes);
    const value = parser.value(fields, 1);
    const { size, hasDropped } = parser;
    if (size <= maxBytes) return { value, size, isTruncated: hasDropped || limits !== LIMITS };
    cursor.position = start;
  }
  cursor.skip();
  return undefined;
}

/** Builds one value within fixed limits. Once it is over `maxBytes`, it only skips to the end. */
class LimitedParser {
  /** The `memorySize()` of everything built so far. */
  size = 0;
  hasDropped = false;

  constructor(readonly cursor: JsonCursor, readonly limits: Limits, readonly maxBytes: number) {}

  value(fields: Fields, depth: number): unknown {
    const { cursor } = this;
    this.size += VALUE_BYTES;
    const kind = cursor.nextKind();
    if (kind === "scalar") return this.#scalar();
    if (depth >= MAX_DEPTH) return this.#drop();
    return kind === "list" ? this.#list(fields, depth + 1) : this.#object(fields, depth + 1);
  }

  #scalar(): unknown {
    const value = this.cursor.scalar();
    if (typeof value !== "string") return value;
    const text = cutText(value, this.limits.characters);
    this.size += text.length;
    return text;
  }

  #list(fields: Fields, depth: number): unknown[] {
    const list: unknown[] = [];
    this.cursor.eachEntry(() => {
      if (list.length >= this.limits.entries || this.size > this.maxBytes) return this.#drop();
      const sizeBefore = this.size;
      const isFiltered = fields !== true && this.cursor.nextKind() === "object";
      const entry = this.value(fields, depth);
      const hasNoFields = isFiltered && this.size === sizeBefore + VALUE_BYTES;
      if (hasNoFields) this.size = sizeBefore;
      else list.push(entry);
    });
    return list;
  }

  #object(fields: Fields, depth: number): Record<string, unknown> {
    const { cursor, limits } = this;
    const maxKeys = Math.max(limits.entries, MIN_KEYS);
    const object: Record<string, unknown> = {};
    let count = 0;
    cursor.eachKey((fullKey) => {
      const selected = selection(fields, fullKey);
      if (!selected || fullKey === OWNED_FIELDS && limits !== LIMITS) return cursor.skip();
      if (++count > maxKeys || this.size > this.maxBytes) return this.#drop();
      const key = cutText(fullKey, limits.characters);
      this.size += key.length;
      object[key] = this.value(selected, depth);
    });
    return object;
  }

  #drop(): null {
    this.cursor.skip();
    this.hasDropped = true;
    return null;
  }
}
