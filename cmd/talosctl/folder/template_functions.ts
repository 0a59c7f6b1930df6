/** The values of templates, and the functions of Go and Sprig that they can call. */
import { isDeepStrictEqual } from "node:util";
import { stringify } from "yaml";
import { childOf } from "$lib/config/edit/merge.ts";
import { isMapping } from "$lib/config/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { semverCompare } from "./template_versions.ts";

/** Template functions by name. Each requires the parameters that it declares before `...`. */
export type Functions = Readonly<Record<string, (...args: unknown[]) => unknown>>;

export function isTrue(value: unknown): boolean {
  return typeof value === "object" ? Object.keys(value ?? {}).length > 0 : Boolean(value);
}

/** Returns the keys and values that `range` visits. As in Go, the keys of a map are sorted. */
export function entries(value: unknown): [string | number, unknown][] {
  if (typeof value === "number") return Array.from({ length: value }, (_, i) => [i, i]);
  if (isMapping(value)) return Object.keys(value).sort().map((key) => [key, value[key]]);
  return [...list(value ?? []).entries()];
}

/** Formats a value like Go's `%v`. `format` converts each scalar in it. */
export function print(value: unknown, format: (value: unknown) => string = String): string {
  if (value === undefined || value === null) return "<nil>";
  if (Array.isArray(value)) return `[${value.map((one) => print(one, format)).join(" ")}]`;
  if (!isMapping(value)) return format(value);
  const pairs = entries(value).map((pair) => pair.map((one) => print(one, format)).join(":"));
  return `map[${pairs.join(" ")}]`;
}

function typed<T>(type: string): (value: unknown) => T {
  return (value) => {
    const found = Array.isArray(value) ? "list" : isMapping(value) ? "map" : typeof value;
    if (found === type) return value as T;
    throw new TypeError(`expected a ${type}, got ${isNil(value) ? "no value" : `a ${found}`}`);
  };
}

const text = typed<string>("string");
const number = typed<number>("number");
const boolean = typed<boolean>("boolean");
const list = typed<unknown[]>("list");

function isNil(value: unknown): boolean {
  return value === undefined || value === null;
}

function equal(a: unknown, b: unknown): boolean {
  if (isNil(a) || isNil(b)) return isNil(a) && isNil(b);
  if (typeof a === "object") throw new TypeError("lists and maps cannot be compared");
  return a === typed(typeof a)(b);
}

function item(value: unknown, key: unknown): unknown {
  if (isMapping(value)) return childOf(value, text(key));
  if (number(key) in list(value)) return list(value)[number(key)];
  throw new RangeError(`list index ${key} is out of range`);
}

const VERBS: Readonly<Record<string, (value: unknown) => string>> = {
  v: String,
  s: text,
  q: (value) => JSON.stringify(text(value)),
  d: (value) => String(BigInt(number(value))),
  x: (value) => BigInt(number(value)).toString(16),
};

/**
 * Formats like Go's `printf`, but throws where Go would write a note such as `%!d(string=a)` into
 * the configuration.
 */
function printf(format: unknown, ...values: unknown[]): string {
  const result = text(format).replace(/%([0-]?)(\d*)(.?)/g, (all, flag, width, verb) => {
    if (verb === "%") return verb;
    if (!VERBS[verb]) throw new TypeError(`${all} is not supported; use %s, %d, %x, %q or %v`);
    if (isNil(values[0])) throw new TypeError(`missing argument for ${all}`);
    const value = print(values.shift(), VERBS[verb]);
    return flag === "-" ? value.padEnd(width) : value.padStart(width, flag || " ");
  });
  if (values.length > 0) throw new TypeError("more values than format verbs");
  return result;
}

function toRawJson(value: unknown): string {
  return JSON.stringify(value ?? null, (_, v) => isMapping(v) ? Object.fromEntries(entries(v)) : v);
}

function indent(width: unknown, value: unknown): string {
  return text(value).replace(/^/gm, " ".repeat(number(width)));
}

/** Escapes the characters of HTML, as Go's JSON encoder does. */
function toJson(value: unknown): string {
  return toRawJson(value).replace(/[<>&]/g, (found) => `\\u00${found.charCodeAt(0).toString(16)}`);
}

/** Returns the length of a list or a map, or the number of bytes in a string. */
function length(value: unknown): number {
  if (typeof value === "string") return new TextEncoder().encode(value).length;
  return isMapping(value) ? Object.keys(value).length : list(value).length;
}

/** As in Sprig, a single value counts as a list, and missing values are left out. */
function join(separator: unknown, items: unknown): string {
  return [items].flat().filter((item) => !isNil(item)).map((item) => print(item))
    .join(text(separator));
}

function trimPrefix(prefix: unknown, value: unknown): string {
  const whole = text(value);
  return whole.startsWith(text(prefix)) ? whole.slice(text(prefix).length) : whole;
}

function trimSuffix(suffix: unknown, value: unknown): string {
  const whole = text(value);
  return whole.endsWith(text(suffix)) ? whole.slice(0, whole.length - text(suffix).length) : whole;
}

/** As in Helm, `false` and 0 are values. */
function required(message: unknown, value: unknown): unknown {
  if (isNil(value) || value === "") throw new Error(text(message));
  return value;
}

/**
 * The functions of templates. `and`, `or` and `env` are defined elsewhere: the first two do not
 * evaluate all their arguments, and `env` needs the list of allowed variables.
 */
export const FUNCTIONS: Functions = {
  printf,
  toRawJson,
  indent,
  b64enc: (value) => base64(text(value)),
  default: (fallback, value) => isTrue(value) ? value : fallback,
  eq: (a, b, ...more) => [b, ...more].some((other) => equal(a, other)),
  fail(message) {
    throw new Error(text(message));
  },
  hasKey: (map, key) => childOf(map, text(key)) !== undefined,
  index: (value, ...keys) => keys.reduce(item, value),
  last: (value) => list(value).at(-1),
  ne: (a, b) => !equal(a, b),
  nindent: (width, value) => `\n${indent(width, value)}`,
  not: (value) => !isTrue(value),
  quote: (value) => isNil(value) ? "" : JSON.stringify(print(value)),
  splitList: (separator, value) => text(value).split(text(separator)),
  toYaml: (value) =>
    stringify(JSON.parse(toRawJson(value)), { lineWidth: 0, compat: "yaml-1.1" }).slice(0, -1),
  required,
  toJson,
  join,
  trimPrefix,
  trimSuffix,
  coalesce: (...values) => values.find(isTrue),
  contains: (part, value) => text(value).includes(text(part)),
  empty: (value) => !isTrue(value),
  first: (value) => list(value)[0],
  has: (wanted, items) => list(items ?? []).some((item) => isDeepStrictEqual(item, wanted)),
  hasPrefix: (prefix, value) => text(value).startsWith(text(prefix)),
  hasSuffix: (suffix, value) => text(value).endsWith(text(suffix)),
  len: length,
  list: (...items) => items,
  lower: (value) => text(value).toLowerCase(),
  replace: (from, to, value) => text(value).replaceAll(text(from), () => text(to)),
  semverCompare: (constraint, version) => semverCompare(text(constraint), text(version)),
  ternary: (ifTrue, ifFalse, condition) => boolean(condition) ? ifTrue : ifFalse,
  toString: (value: unknown) => print(value),
  trim: (value) => text(value).trim(),
  upper: (value) => text(value).toUpperCase(),
};

/** The functions that accept more arguments than they require. */
export const VARIADIC = ["and", "coalesce", "eq", "index", "list", "or", "printf"];

/**
 * The other actions and functions of Go, Sprig and Helm, which an error message may quote. Any
 * other text can be part of a secret that contains `{{`.
 */
export const OTHER_WORDS: readonly string[] = `if else end with range define template block break
  continue call html js urlquery slice print println lt le gt ge include tpl vals lookup
  abbrev abbrevboth camelcase cat initials kebabcase nospace plural repeat shuffle snakecase squote
  substr swapcase title trimAll trimall trunc untitle wrap wrapWith split splitn sortAlpha toStrings
  regexMatch regexFind regexFindAll regexReplaceAll regexReplaceAllLiteral regexSplit regexQuoteMeta
  add add1 addf add1f sub subf mul mulf div divf mod max maxf min minf biggest ceil floor round
  int int64 float64 atoi toDecimal seq until untilStep all any compact
  append push prepend concat rest initial reverse uniq without chunk tuple
  dict get set unset dig keys values pick omit pluck merge mergeOverwrite deepCopy deepEqual
  fromJson toPrettyJson fromYaml toToml fromToml b64dec b32enc b32dec
  kindIs kindOf typeIs typeIsLike typeOf semver urlParse urlJoin expandenv getHostByName
  base dir ext clean isAbs osBase osDir osExt osClean osIsAbs
  sha1sum sha256sum sha512sum adler32sum bcrypt htpasswd derivePassword encryptAES decryptAES
  genPrivateKey genCA genCAWithKey genSelfSignedCert genSignedCert buildCustomCert
  now ago date dateInZone dateModify duration durationRound htmlDate toDate unixEpoch
  uuidv4 randAlpha randAlphaNum randAscii randBytes randInt randNumeric
  mustAppend mustCompact mustDeepCopy mustFirst mustFromJson mustHas mustInitial mustLast mustMerge
  mustMergeOverwrite mustPrepend mustRegexFind mustRegexFindAll mustRegexMatch mustRegexReplaceAll
  mustRegexSplit mustRest mustReverse mustSlice mustToJson mustToPrettyJson mustToRawJson mustUniq
  mustWithout`.split(/\s+/);
