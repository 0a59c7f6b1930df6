/** The values of templates, and the functions of Go and Sprig that they can call. */
import { stringify } from "yaml";
import { childOf } from "$lib/config/edit/merge.ts";
import { isMapping } from "$lib/config/mod.ts";
import { base64 } from "$lib/text/mod.ts";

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
  throw new RangeError(`the list has no item ${key}`);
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
    if (isNil(values[0])) throw new TypeError(`${all} has no value`);
    const value = print(values.shift(), VERBS[verb]);
    return flag === "-" ? value.padEnd(width) : value.padStart(width, flag || " ");
  });
  if (values.length > 0) throw new TypeError("it has more values than the format");
  return result;
}

function toRawJson(value: unknown): string {
  return JSON.stringify(value ?? null, (_, v) => isMapping(v) ? Object.fromEntries(entries(v)) : v);
}

function indent(width: unknown, value: unknown): string {
  return text(value).replace(/^/gm, " ".repeat(number(width)));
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
};

/** The functions that accept more arguments than they require. */
export const VARIADIC = ["and", "eq", "index", "or", "printf"];
