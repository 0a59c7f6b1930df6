/**
 * Functions that describe the configuration schema, and the types of single values. The description
 * of a field determines its TypeScript type, its decoder, its comment in generated YAML, its JSON
 * Schema and its documentation.
 *
 * Values are read as leniently as in 0.9: any unquoted scalar is accepted as a string, `yes` and
 * `on` are booleans, `0666` and `0o666` are octal, durations are Go durations.
 *
 * @module
 */
import { formatDuration, parseDuration } from "$lib/text/mod.ts";

/** A YAML scalar as written in the file. */
export interface ScalarText {
  readonly text: string;
  /** Neither quoted nor a block. Only plain scalars are read as numbers and booleans. */
  readonly plain: boolean;
}

/** How a type of value is read, written and documented. */
export interface ScalarType<T = unknown> {
  /** Name in messages and documentation. */
  readonly name: string;
  /** Value of an absent or null scalar. */
  readonly zero: T;
  /** Returns the value, or undefined when the text is invalid. */
  read(scalar: ScalarText): T | undefined;
  /** Returns the value for YAML: a string (quoted if necessary), number or boolean. */
  write(value: T): string | number | boolean | RawScalar;
  /** JSON Schema of the written value. */
  readonly jsonSchema: Readonly<Record<string, unknown>>;
}

/** A value that is written without quotes as it is, such as `0o644`. */
export interface RawScalar {
  readonly raw: string;
}

/** A string. Unquoted numbers and booleans are accepted as spelled. */
export const text: ScalarType<string> = {
  name: "string",
  zero: "",
  read: ({ text }) => text,
  write: (value) => value,
  jsonSchema: { type: ["string", "number", "boolean"] },
};

/** One of several words, in upper or lower case. */
export const word: ScalarType<string> = {
  ...text,
  read: (scalar) => scalar.text.trim().toLowerCase(),
};

/** A key in base64. Trimmed, because the tools that generate keys append a newline. */
export const key: ScalarType<string> = { ...text, read: (scalar) => scalar.text.trim() };

const TRUE = new Set(["true", "True", "TRUE", "yes", "Yes", "YES", "on", "On", "ON", "y", "Y"]);
const FALSE = new Set(["false", "False", "FALSE", "no", "No", "NO", "off", "Off", "OFF", "n", "N"]);

/** A boolean in the spellings of YAML 1.1 and 1.2. */
export const bool: ScalarType<boolean> = {
  name: "bool",
  zero: false,
  read: ({ text, plain }) => {
    // Talos 0.9 rejects quoted `true` and `false`, but accepts quoted `yes`, `on` and the like.
    if (!plain && /^(true|false)$/i.test(text)) return undefined;
    return TRUE.has(text) ? true : FALSE.has(text) ? false : undefined;
  },
  write: (value) => value,
  jsonSchema: { type: "boolean" },
};

/** Parses a decimal, `0x`, `0o` or `0b` number, or an octal one with a leading zero. */
export function readInteger(spelled: string): number | undefined {
  const [, sign = "", digits = ""] = /^([-+]?)(.*)$/s.exec(spelled.replaceAll("_", "")) ?? [];
  const magnitude = /^0[xX][0-9a-fA-F]+$|^0[oO][0-7]+$|^0[bB][01]+$/.test(digits)
    ? Number(digits)
    : /^0[0-7]+$/.test(digits)
    ? parseInt(digits, 8)
    : /^\d+(\.0+)?$/.test(digits)
    ? Number(digits)
    : undefined;
  if (magnitude === undefined || !Number.isSafeInteger(magnitude)) return undefined;
  return sign === "-" && magnitude !== 0 ? -magnitude : magnitude;
}

/** An integer between `min` and `max`. */
export function integer(
  name: string,
  min: number,
  max: number,
): ScalarType<number> {
  return {
    name,
    zero: 0,
    read: ({ text, plain }) => {
      const value = plain ? readInteger(text) : undefined;
      return value !== undefined && value >= min && value <= max ? value : undefined;
    },
    write: (value) => value,
    jsonSchema: { type: "integer", minimum: min, maximum: max },
  };
}

/** A signed 32-bit integer. */
export const int = integer("int", -2147483648, 2147483647);
/** An unsigned 8-bit integer. */
export const uint8 = integer("uint8", 0, 255);
/** An unsigned 16-bit integer. */
export const uint16 = integer("uint16", 0, 65535);
/** An unsigned 32-bit integer. */
export const uint32 = integer("uint32", 0, 4294967295);

/** A Go duration such as `1h30m`, in milliseconds. */
export const duration: ScalarType<number> = {
  name: "duration",
  zero: 0,
  read: ({ text }) => parseDuration(text),
  write: (value) => formatDuration(value),
  jsonSchema: { type: "string", pattern: "^([-+]?([0-9.]+(ns|us|µs|ms|s|m|h))+|0)$" },
};

/** UTF-8 text (PEM blocks) that is base64 in the file. */
export const base64: ScalarType<string> = {
  name: "base64",
  zero: "",
  read: ({ text }) => {
    const packed = text.replace(/[\r\n]/g, "");
    if (packed.length % 4 !== 0 || !/^[A-Za-z0-9+/]*={0,2}$/.test(packed)) return undefined;
    return new TextDecoder().decode(Uint8Array.from(atob(packed), (c) => c.charCodeAt(0)));
  },
  write: (value) => {
    let binary = "";
    for (const byte of new TextEncoder().encode(value)) binary += String.fromCharCode(byte);
    return btoa(binary);
  },
  jsonSchema: { type: "string", pattern: "^[A-Za-z0-9+/\\s]*={0,2}$" },
};

/** File permissions, written in octal. */
export const fileMode: ScalarType<number> = {
  ...integer("file mode", 0, 0o7777),
  write: (value) => ({ raw: `0o${value.toString(8).padStart(3, "0")}` }),
  jsonSchema: {
    anyOf: [{ type: "integer", minimum: 0 }, { type: "string", pattern: "^0o?[0-7]+$" }],
  },
};

const UNITS: Readonly<Record<string, number>> = {
  "": 1,
  b: 1,
  k: 1e3,
  kb: 1e3,
  m: 1e6,
  mb: 1e6,
  g: 1e9,
  gb: 1e9,
  t: 1e12,
  tb: 1e12,
  p: 1e15,
  pb: 1e15,
  ki: 2 ** 10,
  kib: 2 ** 10,
  mi: 2 ** 20,
  mib: 2 ** 20,
  gi: 2 ** 30,
  gib: 2 ** 30,
  ti: 2 ** 40,
  tib: 2 ** 40,
  pi: 2 ** 50,
  pib: 2 ** 50,
};

/** Parses a size such as `1073741824`, `100 MB` or `4 GiB` to bytes. */
export function parseByteSize(spelled: string): number | undefined {
  const [, number, unit = ""] = /^\s*([\d,]+(?:\.\d+)?)\s*([a-zA-Z]*)\s*$/.exec(spelled) ?? [];
  const factor = UNITS[unit.toLowerCase()];
  if (number === undefined || factor === undefined) return undefined;
  const bytes = Math.trunc(Number(number.replaceAll(",", "")) * factor);
  return Number.isSafeInteger(bytes) ? bytes : undefined;
}

/** A size in bytes, with an optional unit. */
export const diskSize: ScalarType<number> = {
  name: "size",
  zero: 0,
  read: ({ text }) => parseByteSize(text),
  write: (value) => value,
  jsonSchema: {
    anyOf: [
      { type: "integer", minimum: 0 },
      { type: "string", pattern: "^\\s*[0-9.,]+\\s*[a-zA-Z]*\\s*$" },
    ],
  },
};

/**
 * A mapping without a schema, such as a pod. Its value is the text of the mapping in JSON, so it is
 * compared and hidden as a whole.
 */
export const mapping: ScalarType<string> = {
  name: "mapping",
  zero: "{}",
  read: () => undefined,
  // JSON is valid YAML, except for some control characters. A hidden secret is not JSON.
  write: (value) =>
    value.startsWith("{")
      ? {
        raw: value.replace(/[^ -~]/g, (one) =>
          `\\u${one.charCodeAt(0).toString(16).padStart(4, "0")}`),
      }
      : value,
  jsonSchema: { type: "object" },
};

/** Returns the value of a scalar in a `mapping`. */
export function untypedValue({ text, plain }: ScalarText): string | number | boolean {
  if (!plain) return text;
  if (/^(true|false)$/i.test(text)) return TRUE.has(text);
  return readInteger(text) ?? (/^-?\d*\.\d+$/.test(text) ? Number(text) : text);
}

/** Any YAML, for the formats of other programs. The parser also accepts lists and mappings. */
export const anyValue: ScalarType<unknown> = {
  name: "any",
  zero: null,
  read: untypedValue,
  write: (value) => ({ raw: JSON.stringify(value) }),
  jsonSchema: {},
};

export interface ScalarNode<T = unknown> {
  readonly kind: "scalar";
  readonly scalar: ScalarType<T>;
}

export interface ListNode<N = SchemaNode> {
  readonly kind: "list";
  readonly item: N;
}

/** A mapping with arbitrary keys. */
export interface MapNode<N = SchemaNode> {
  readonly kind: "map";
  /** The meaning of a key, such as `host`. Documentation shows it as `<host>`. */
  readonly key: string;
  readonly value: N;
}

/** A mapping with known keys. */
export interface ObjectNode<F extends Fields = Fields> {
  readonly kind: "object";
  /** Heading of this object in the documentation. */
  readonly name: string;
  readonly doc: string;
  readonly fields: F;
}

export type SchemaNode = ScalarNode | ListNode | MapNode | ObjectNode;

/** A value for the documentation and for commented-out examples in generated files. */
export interface Example {
  /** Distinguishes several examples of one field. */
  readonly name?: string;
  readonly value: unknown;
}

/** When a change of a field takes effect: `now`, after a `reboot`, or at the next `install`. */
export type Effect =
  /** `restarts` names services and static pods. */
  | { readonly when: "now"; readonly restarts?: readonly string[] }
  | { readonly when: "reboot" }
  | { readonly when: "install" };

/** A change takes effect without a reboot, and restarts these services and static pods. */
export function now(...restarts: string[]): Effect {
  return restarts.length > 0 ? { when: "now", restarts } : { when: "now" };
}

/** A change takes effect after a reboot. */
export const REBOOT: Effect = { when: "reboot" };

/** The description of a field besides its type. */
export interface About {
  /** Describes the field. The first line becomes the comment in generated files. */
  readonly doc: string;
  /** The behaviour when the field is absent. */
  readonly default?: string;
  /** Set if 0 or an empty list does not mean the default. */
  readonly keepsZero?: true;
  /** Well-known values. Others are accepted unless a rule rejects them. */
  readonly values?: readonly string[];
  readonly examples?: readonly Example[];
  /** Set for keys, tokens and passwords, which must never be logged. */
  readonly secret?: true;
  /** Set for a secret that may get an earlier value again. A node refuses that for all others. */
  readonly restorable?: true;
  /**
   * Default: that of the enclosing field. A list or map has one effect for all that it contains.
   */
  readonly effect?: Effect;
  /**
   * For those of `restarts` that use only a part of this field: returns that part of its value, or
   * of one entry of a map. They restart only if it changes.
   */
  readonly uses?: Readonly<Record<string, (value: never, key: string) => unknown>>;
  /** Why a rollback cannot undo a change of this field, or of one below it. */
  readonly lasting?: string;
}

/**
 * A key of an object. With `always` it is written even when empty, and always present after
 * reading.
 */
export interface Field<N = SchemaNode, A extends boolean = boolean> extends About {
  readonly node: N;
  readonly always: A;
}

/** The keys of an object in the order in which they are written. */
export type Fields = Readonly<Record<string, Field>>;

/** The TypeScript type of a node's value. */
export type Value<N> = N extends ScalarNode<infer T> ? T
  : N extends ListNode<infer I> ? readonly Value<I>[]
  : N extends MapNode<infer V> ? Readonly<Record<string, Value<V>>>
  : N extends ObjectNode<infer F> ? ObjectValue<F>
  : never;

type AlwaysKeys<F> = { [K in keyof F]: F[K] extends Field<unknown, true> ? K : never }[keyof F];

type ObjectValue<F> =
  & { readonly [K in AlwaysKeys<F>]: F[K] extends Field<infer N> ? Value<N> : never }
  & {
    readonly [K in Exclude<keyof F, AlwaysKeys<F>>]?: F[K] extends Field<infer N> ? Value<N>
      : never;
  };

export function scalar<T>(type: ScalarType<T>): ScalarNode<T> {
  return { kind: "scalar", scalar: type };
}

export function list<N extends SchemaNode>(item: N): ListNode<N> {
  return { kind: "list", item };
}

/** Returns a node for a mapping whose keys mean `key`. */
export function map<N extends SchemaNode>(key: string, value: N): MapNode<N> {
  return { kind: "map", key, value };
}

/** Returns a node for a mapping with exactly these keys. */
export function object<F extends Fields>(name: string, doc: string, fields: F): ObjectNode<F> {
  return { kind: "object", name, doc, fields };
}

/** Returns a field that is omitted from written files while it is empty. */
export function optional<N extends SchemaNode>(node: N, about: About): Field<N, false> {
  return { node, always: false, ...about };
}

/** Returns a field that is always written. It has its zero value when it is absent in a file. */
export function always<N extends SchemaNode>(node: N, about: About): Field<N, true> {
  return { node, always: true, ...about };
}

/** Returns the value of an absent field that is always present in the result. */
export function zeroOf(schema: SchemaNode): unknown {
  switch (schema.kind) {
    case "scalar":
      return schema.scalar.zero;
    case "list":
      return [];
    case "map":
      return {};
    case "object":
      return Object.fromEntries(
        Object.entries(schema.fields)
          .filter(([, field]) => field.always)
          .map(([key, field]) => [key, zeroOf(field.node)]),
      );
  }
}

/** Truncated certificates and keys for examples, which cannot be used by mistake. */
export const EXAMPLE_PEM = {
  crt: "-----BEGIN CERTIFICATE-----\nMIIBszCC...\n",
  key: "-----BEGIN ED25519 PRIVATE KEY-----\nMC4CAQ...\n",
} as const;

/** A certificate and its private key: PEM in memory, base64 in the file. */
export const pemPair = object(
  "PEMPair",
  "A certificate and its private key, as base64-encoded PEM.",
  {
    crt: always(scalar(base64), { doc: "The certificate." }),
    key: always(scalar(base64), {
      doc: "The private key. Empty when only the certificate is known.",
      secret: true,
    }),
  },
);

/** A certificate without its key: PEM in memory, base64 in the file. */
export const pemCertificate = object("PEMCertificate", "A base64-encoded PEM certificate.", {
  crt: always(scalar(base64), { doc: "The certificate." }),
});

/** A private key without certificate: PEM in memory, base64 in the file. */
export const pemKey = object("PEMKey", "A base64-encoded PEM private key.", {
  key: always(scalar(base64), { doc: "The private key.", secret: true }),
});
