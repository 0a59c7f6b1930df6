/** The fields of a spec of Talos 1.x. One table gives both its YAML and its protobuf. */
import { fromJson, type JsonObject, toBinary } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { StructSchema } from "@bufbuild/protobuf/wkt";
import { parseHostCidr, parseIp } from "$lib/codec/mod.ts";
import { base64 } from "$lib/text/mod.ts";

type Scalar = string | number | boolean | Uint8Array;

/** Converts a value, or each element of a list. Without a method, the value stays as it is. */
interface Format<Value = unknown> {
  yaml?(value: Value): unknown;
  /** Converts the value for protobuf. Several results become a repeated field. */
  wire?(value: Value): Scalar | readonly Scalar[];
}

type Field = readonly [number: number, format: Format];

/** The numbers in protobuf by the keys in YAML. A key with several fields is sent in each. */
export type Fields = Readonly<Record<string, number | Field | readonly Field[]>>;

/** Returns fields with consecutive numbers. `keys` are separated by spaces. */
export function numbered(first: number, keys: string): Fields {
  return Object.fromEntries(keys.split(" ").map((key, index) => [key, first + index]));
}

function* present(fields: Fields, spec: object): Generator<[string, unknown, ...Field]> {
  for (const [key, field] of Object.entries(fields)) {
    const value = Reflect.get(spec, key);
    if (value === undefined) continue;
    const all = typeof field === "number"
      ? [[field, {}]]
      : Array.isArray(field[0])
      ? field
      : [field];
    for (const one of all as Field[]) yield [key, value, ...one];
  }
}

/** Returns the data for YAML. It has only the keys of `fields`. */
export function yamlData(fields: Fields, spec: object): object {
  return Object.fromEntries(
    present(fields, spec).map((
      [key, value, , { yaml = (one: unknown) => one }],
    ) => [key, Array.isArray(value) ? value.map((one) => yaml(one)) : yaml(value)]),
  );
}

/** Returns the protobuf. All numbers are integers. */
export function encode(fields: Fields, spec: object): Uint8Array {
  const writer = new BinaryWriter();
  for (const [, value, number, { wire }] of present(fields, spec)) {
    if (value === "") continue;
    for (const one of [value].flat().flatMap((one) => wire ? wire(one) : one as Scalar)) {
      if (typeof one === "string") writer.tag(number, WireType.LengthDelimited).string(one);
      else if (typeof one === "object") writer.tag(number, WireType.LengthDelimited).bytes(one);
      else writer.tag(number, WireType.Varint).int64(Number(one));
    }
  }
  return writer.finish();
}

/** A mapping with fixed keys. */
export function message(fields: Fields): Format<object> {
  return { yaml: (spec) => yamlData(fields, spec), wire: (spec) => encode(fields, spec) };
}

/** A mapping with any keys. */
export function mapping(value: Format = {}): Format<object> {
  const entry = { 0: 1, 1: [2, value] } as const;
  return { wire: (all) => Object.entries(all).map((pair) => encode(entry, pair)) };
}

/**
 * Returns the format of an enumeration: a name in YAML and a number in protobuf. Specs may have
 * either. If `names` is a string, its words are numbered from 0.
 */
export function enumeration(names: string | Fields): Format<string | number> {
  const numbers = typeof names === "string" ? numbered(0, names) : names;
  return {
    yaml: (value) => Object.keys(numbers).find((name) => numbers[name] === value) ?? `${value}`,
    wire: (value) => typeof value === "number" ? value : numbers[value] as number,
  };
}

/** A mask, which YAML shows as the names of its bits. */
export function bits(names: string, firstBit = 0): Format<number> {
  return { yaml: (mask) => names.split(" ").filter((_, at) => mask >> firstBit + at & 1).join() };
}

/** An address, with or without the length of a prefix. */
export const IP: Format<string> = {
  wire(text) {
    const { address, prefix } = parseHostCidr(text.replace(/%[^/]*/, ""));
    return encode({ 0: 1, 1: 2 }, [parseIp(address), text.includes("/") ? prefix : undefined]);
  },
};

/** A hardware address of any length. */
export const MAC: Format<string> = { wire: (text) => Uint8Array.fromHex(text.replaceAll(":", "")) };

/** Any JSON object. */
export const STRUCT: Format<JsonObject> = {
  wire: (object) => toBinary(StructSchema, fromJson(StructSchema, object)),
};

/** A value that protobuf has as the first field of a message. */
export function wrapped(format: Format = {}): Format {
  return { wire: (value) => encode({ value: [1, format] }, { value }) };
}

/** A certificate or a key. */
export const PEM: Format<string> = { yaml: base64 };
