/**
 * Expressions of the Common Expression Language (CEL) that select a disk, a volume or a card, with
 * the variables, units and functions of Talos 1.x, or that test an object of Kubernetes. The
 * library is loaded at the first use.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { expressionFault, matchesDisk } from "$lib/cel/mod.ts";
 *
 * assert(matchesDisk("!system_disk && disk.size >= 1u * GiB", { size: 2 ** 30 }, false));
 * assert(expressionFault("disk", "disk.colour == 'red'"));
 * ```
 *
 * @module
 */
import type * as Cel from "@marcbachmann/cel-js/evaluator";
import { messageOf } from "$lib/text/mod.ts";
import load from "./library.cjs";

let loaded: typeof Cel | undefined;
const library = (): typeof Cel => loaded ??= load();

/** The JavaScript types of the values, by their types in CEL. */
interface Types {
  "string": string;
  "bool": boolean;
  "int": number;
  "uint": number;
  /** A hardware address, such as `52:54:00:12:34:56`. */
  "bytes": string;
  "list<string>": readonly string[];
}

/** The fields of each variable. An expression with another field is refused. */
const FIELDS = {
  disk: {
    dev_path: "string",
    size: "uint",
    pretty_size: "string",
    io_size: "uint",
    sector_size: "uint",
    readonly: "bool",
    cdrom: "bool",
    rotational: "bool",
    model: "string",
    serial: "string",
    modalias: "string",
    wwid: "string",
    uuid: "string",
    bus_path: "string",
    sub_system: "string",
    transport: "string",
    symlinks: "list<string>",
  },
  volume: {
    name: "string",
    uuid: "string",
    label: "string",
    size: "uint",
    pretty_size: "string",
    type: "string",
    dev_path: "string",
    parent: "string",
    parent_dev_path: "string",
    partition_uuid: "string",
    partition_label: "string",
    partition_index: "uint",
  },
  link: {
    type: "int",
    kind: "string",
    hardware_addr: "bytes",
    permanent_addr: "bytes",
    pciid: "string",
    vendor_id: "string",
    product_id: "string",
    alt_names: "list<string>",
    driver: "string",
    bus_path: "string",
  },
} as const satisfies Record<string, Record<string, keyof Types>>;

/** What an expression selects. It is also the name of its variable. */
export type Subject = keyof typeof FIELDS;

/** The properties of a disk or a link. An absent one is empty, false or 0. */
export type Facts<S extends Subject> = {
  readonly [K in keyof typeof FIELDS[S]]?: Types[typeof FIELDS[S][K] & keyof Types] | undefined;
};

const TO_CEL: { readonly [T in keyof Types]: (value?: Types[T]) => unknown } = {
  "string": (value = "") => value,
  "bool": (value = false) => value,
  "int": (value = 0) => BigInt(value),
  "uint": (value = 0) => new (library().UnsignedInt)(value),
  "bytes": (value = "") => Uint8Array.fromHex(value.replaceAll(":", "")),
  "list<string>": (value = []) => [...value],
};

const LIMITS = { maxAstNodes: 1_000, maxDepth: 50 };

const environments = new Map<Subject, Cel.Environment>();

function environmentOf(subject: Subject): Cel.Environment {
  const known = environments.get(subject);
  if (known) return known;
  const { Environment, UnsignedInt } = library();
  const environment = new Environment({ limits: LIMITS })
    .registerVariable({ name: subject, schema: FIELDS[subject] })
    .registerFunction("glob(string, string): bool", matchesGlob)
    .registerFunction(
      "mac(bytes): string",
      (bytes: Uint8Array) => bytes.toHex().replace(/..(?!$)/g, "$&:"),
    );
  if (subject === "disk") environment.registerVariable("system_disk", "bool");
  if (subject === "volume") environment.registerVariable({ name: "disk", schema: FIELDS.disk });
  for (const [i, prefix] of [..."KMGTPE"].entries()) {
    const power = BigInt(i + 1);
    environment.registerConstant(`${prefix}iB`, "uint", new UnsignedInt(1024n ** power));
    environment.registerConstant(`${i ? prefix : "k"}B`, "uint", new UnsignedInt(1000n ** power));
  }
  environments.set(subject, environment);
  return environment;
}

/** Returns why an expression cannot select a disk or a link, or undefined. */
export function expressionFault(subject: Subject, expression: string): string | undefined {
  const { valid, type, error } = environmentOf(subject).check(expression);
  if (valid) return type === "bool" ? undefined : `expected a boolean expression, got type ${type}`;
  const fields = error?.code === "no_such_key"
    ? `; available ${subject} fields are ${Object.keys(FIELDS[subject]).join(", ")}`
    : "";
  return `${firstLine(error)}${fields}`;
}

/** @throws {Error} if the expression is invalid or fails, such as at an index beyond a list */
export function matchesDisk(expression: string, disk: Facts<"disk">, isSystem: boolean): boolean {
  return evaluate("disk", expression, disk, { system_disk: isSystem });
}

/** @throws {Error} if the expression is invalid or fails */
export function matchesLink(expression: string, link: Facts<"link">): boolean {
  return evaluate("link", expression, link);
}

/** @throws {Error} if the expression is invalid or fails */
export function matchesVolume(
  expression: string,
  volume: Facts<"volume">,
  disk: Facts<"disk">,
): boolean {
  return evaluate("volume", expression, volume, { disk: toVariable("disk", disk) });
}

function toVariable(subject: Subject, facts: object): object {
  const values = Object.entries<keyof Types>(FIELDS[subject])
    .map(([name, type]) => [name, TO_CEL[type](Reflect.get(facts, name))]);
  return Object.fromEntries(values);
}

function evaluate(subject: Subject, expression: string, facts: object, more = {}): boolean {
  try {
    const variables = { ...more, [subject]: toVariable(subject, facts) };
    return environmentOf(subject).evaluate(expression, variables) === true;
  } catch (cause) {
    throw new Error(`Cannot evaluate the selector: ${firstLine(cause)}`, { cause });
  }
}

let objectEnvironment: Cel.Environment | undefined;

function environmentOfObjects(): Cel.Environment {
  return objectEnvironment ??= new (library().Environment)({ limits: LIMITS })
    .registerVariable("object", "dyn");
}

/** Returns why an expression is not a condition on the variable `object`, or undefined. */
export function objectExpressionFault(expression: string): string | undefined {
  const { valid, type, error } = environmentOfObjects().check(expression);
  if (!valid) return firstLine(error);
  return type === "bool" || type === "dyn"
    ? undefined
    : `expected a boolean expression, got type ${type}`;
}

/**
 * Returns whether an expression is true for an object of Kubernetes.
 *
 * @throws {Error} with only the kind of the failure, because its text can quote the object
 */
export function matchesObject(expression: string, object: object): boolean {
  let result: unknown;
  try {
    result = environmentOfObjects().evaluate(expression, { object: withIntegers(object) });
  } catch (error) {
    const { code = "unknown_error" } = error as { code?: string };
    throw new Error(code.replaceAll("_", " "));
  }
  if (typeof result !== "boolean") throw new Error("the result is not a boolean");
  return result;
}

/** Converts whole numbers to the type `int` of CEL, as Kubernetes does. */
function withIntegers(value: unknown): unknown {
  if (Number.isSafeInteger(value)) return BigInt(value as number);
  if (Array.isArray(value)) return value.map(withIntegers);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, withIntegers(one)]));
}

/** Returns the first line of an error of the library. Further lines only repeat the expression. */
function firstLine(error: unknown): string {
  return messageOf(error).split("\n", 1)[0] ?? "";
}

/**
 * Matches a pattern in which `*` stands for any text. It searches for the other parts in order,
 * which takes linear time.
 */
export function matchesGlob(pattern: string, text: string): boolean {
  const [first = "", ...parts] = pattern.split("*");
  const last = parts.pop();
  if (last === undefined) return text === pattern;
  let at = first.length;
  for (const part of parts) {
    const found = text.indexOf(part, at);
    if (found < 0) return false;
    at = found + part.length;
  }
  return text.startsWith(first) && text.endsWith(last) && at <= text.length - last.length;
}
