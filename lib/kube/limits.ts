/**
 * Cuts the objects of Kubernetes where they are read. Kubernetes limits an object to 2 MiB, but
 * hardly any field in it. A tenant or a kubelet could otherwise decide how long a pattern or a loop
 * takes, and how much memory a list needs.
 */

interface Limits {
  /** The characters of a string. */
  readonly characters: number;
  /** The entries of a list or a map. */
  readonly entries: number;
}

/** The limits of each object. An ordinary one loses at most the end of a long annotation. */
export const LIMITS: Limits = { characters: 4_096, entries: 1_024 };

/** An object whose JSON is still longer than this after the cut gets the lower limits. */
export const MAX_OBJECT_LENGTH = 128 * 1024;

/** The lower limits, in their order. A name has at most 253 characters, and is never cut. */
const LOWER_LIMITS: readonly Limits[] = [
  { characters: 1_024, entries: 64 },
  { characters: 320, entries: 8 },
  // Lists in lists can have thousands of entries with any other limit.
  { characters: 320, entries: 0 },
];

/** JSON does not tell a map from a struct, so each keeps more keys than any struct has. */
const MIN_KEYS = 64;
const MAX_DEPTH = 32;

/** The list of owned fields in `managedFields`. It is large, so a cut drops it. */
const UNUSED_KEY = "fieldsV1";

/** What `parseObject()` adds to an object. */
export interface Oversized {
  /** The length of its JSON, if that is above `MAX_OBJECT_LENGTH`. Any part may then be cut. */
  readonly originalLength?: number;
}

/** Parses the JSON of one object, and cuts its strings, lists and maps to the limits. */
export function parseObject<T>(json: string): T & Oversized {
  if (json.length <= MAX_OBJECT_LENGTH) return withinLimits(JSON.parse(json)) as T & Oversized;
  let object = cut(JSON.parse(json), LIMITS) as T & Oversized;
  for (const limits of LOWER_LIMITS) {
    if (JSON.stringify(object).length <= MAX_OBJECT_LENGTH) break;
    object = cut(object, limits) as T & Oversized;
  }
  return { ...object, originalLength: json.length };
}

/** Returns a value, or a cut copy of it. Hardly any needs one, and a copy takes far more time. */
export function withinLimits(value: unknown): unknown {
  return exceedsLimits(value) ? cut(value, LIMITS) : value;
}

function exceedsLimits(value: unknown, depth = 0): boolean {
  if (typeof value === "string") return value.length > LIMITS.characters;
  if (typeof value !== "object" || value === null) return false;
  const fields = value as Readonly<Record<string, unknown>>;
  const keys = Object.keys(fields);
  if (depth >= MAX_DEPTH || keys.length > LIMITS.entries) return true;
  for (const key of keys) {
    if (key === UNUSED_KEY) continue;
    if (key.length > LIMITS.characters || exceedsLimits(fields[key], depth + 1)) return true;
  }
  return false;
}

/** Cuts a text. Its new last character keeps it from being a valid name, number or encoding. */
export function cutText(text: string, characters: number = LIMITS.characters): string {
  if (text.length <= characters) return text;
  // Without a copy, V8 would keep the whole text in memory for its slice.
  return structuredClone(`${text.slice(0, characters - 1).toWellFormed()}…`);
}

function cut(value: unknown, limits: Limits, depth = 0): unknown {
  if (typeof value === "string") return cutText(value, limits.characters);
  if (typeof value !== "object" || value === null) return value;
  if (depth >= MAX_DEPTH) return null;
  if (Array.isArray(value)) {
    return value.slice(0, limits.entries).map((entry) => cut(entry, limits, depth + 1));
  }
  const fields = value as Readonly<Record<string, unknown>>;
  const keys = Object.keys(fields).slice(0, Math.max(limits.entries, MIN_KEYS));
  return Object.fromEntries(
    keys.filter((key) => key !== UNUSED_KEY)
      .map((key) => [cutText(key, limits.characters), cut(fields[key], limits, depth + 1)]),
  );
}
