/** Converts the messages of a Connect call to and from protobuf's binary format. */
import {
  type DescField,
  type DescMessage,
  type DescMethod,
  fromBinary,
  fromJsonString,
  type Registry,
  ScalarType,
  toBinary,
  toJsonString,
} from "@bufbuild/protobuf";
import { BinaryReader } from "@bufbuild/protobuf/wire";
import { AnySchema, EmptySchema } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import { hasWireType, unknownFieldsFault } from "$lib/grpc/mod.ts";
import { countGarbage } from "./garbage.ts";

export interface Codec {
  /** Maximum size of a reply message in the binary format. */
  readonly replyBytes: number;
  /** Converts a client's message. @throws {ConnectError} if it is invalid */
  request(message: Uint8Array): Uint8Array;
  /** Converts a node's message. @throws {Error} if it is invalid or too large */
  reply(message: Uint8Array): Uint8Array;
}

/** Binary messages are never decoded, so they keep their unknown fields. */
export const BINARY: Codec = {
  replyBytes: 16 << 20,
  request: (message) => message,
  reply: (message) => message,
};

// A decoded value takes up to a hundred times more memory than an encoded one, so values are
// counted before a message is decoded.
const MAX_REQUEST_VALUES = 20_000;
export const MAX_REPLY_VALUES = 100_000;
/** The approximate memory of one decoded value. */
const VALUE_BYTES = 100;
/** A string of control characters is six times longer in JSON. */
export const JSON_REPLY_BYTES = 512 << 10;

/** Returns the JSON codec. `anyTypes` are the messages that a google.protobuf.Any may contain. */
export function jsonCodec({ input, output }: DescMethod, anyTypes: Registry): Codec {
  // A newer node may send an event that we don't know. It must not end the stream.
  const getMessage = (typeName: string) =>
    anyTypes.getMessage(typeName) ?? { ...EmptySchema, typeName };
  return {
    replyBytes: JSON_REPLY_BYTES,
    request: (message) => fromStrictJson(input, message, anyTypes),
    reply(message) {
      const values = countValues(output, message);
      countGarbage(values * VALUE_BYTES);
      if (values > MAX_REPLY_VALUES) {
        const text = "Cannot convert reply to JSON: it has too many values; " +
          "call fewer nodes or use the binary format";
        throw new ConnectError(text, Code.ResourceExhausted);
      }
      const decoded = fromBinary(output, message, { readUnknownFields: false });
      const json = toJsonString(output, decoded, { registry: { ...anyTypes, getMessage } });
      return new TextEncoder().encode(json);
    },
  };
}

/** Refuses unknown fields and enum values. If they were ignored, a typo could wipe a whole disk. */
function fromStrictJson(schema: DescMessage, json: Uint8Array, registry: Registry): Uint8Array {
  if (countSeparators(json) > MAX_REQUEST_VALUES) {
    const message = `Cannot read request: it has more than ${MAX_REQUEST_VALUES} JSON values`;
    throw new ConnectError(message, Code.ResourceExhausted);
  }
  let binary: Uint8Array;
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(json);
    const message = fromJsonString(schema, text, { ignoreUnknownFields: false, registry });
    binary = toBinary(schema, message);
  } catch (error) {
    throw new ConnectError(`Cannot read request: ${explain(error, schema)}`, Code.InvalidArgument);
  }
  // The parser accepts any number as an enum value.
  const fault = unknownFieldsFault(schema, binary);
  if (fault !== undefined) throw new ConnectError(fault, Code.InvalidArgument);
  return binary;
}

const SEPARATORS = new Set(new TextEncoder().encode("[{,"));

/** Returns an upper bound for the number of nested values in `json`, and so for its depth. */
function countSeparators(json: Uint8Array): number {
  return json.reduce((count, byte) => SEPARATORS.has(byte) ? count + 1 : count, 0);
}

const UNKNOWN_KEY = /^cannot decode message ([\w.]+) from JSON: key "(\w{1,64})" is unknown$/;
const INVALID_VALUE = /^cannot decode ((?:field|enum|oneof) [\w.]+) from JSON/;

/** Describes a parser's error with names only. Its message quotes values, which can be secrets. */
function explain(error: unknown, schema: DescMessage): string {
  const message = error instanceof Error ? error.message : "";
  const [, type, key] = UNKNOWN_KEY.exec(message) ?? [];
  if (key !== undefined) return `${type} has no field "${key}"; check its spelling`;
  const [, subject] = INVALID_VALUE.exec(message) ?? [];
  if (subject !== undefined) return `invalid or repeated value for ${subject}`;
  return `it is not valid JSON for ${schema.typeName}; check its syntax and field names`;
}

/**
 * Estimates how many values decoding `bytes` would create.
 * @throws {Error} if they aren't a valid message
 */
function countValues(schema: DescMessage, bytes: Uint8Array): number {
  if (schema.typeName === AnySchema.typeName) return schema.fields.length + bytes.length;
  let count = 1 + schema.fields.length;
  const reader = new BinaryReader(bytes);
  while (reader.pos < reader.len && count <= MAX_REPLY_VALUES) {
    const [number, wireType] = reader.tag();
    const field = schema.fields.find((one) => one.number === number);
    // The decoder ignores the wire type of known fields, so it would see other values than we do.
    if (field && !hasWireType(field, wireType)) throw new TypeError("wrong wire type");
    if (field?.message && field.fieldKind !== "map") {
      count += countValues(field.message, reader.bytes());
      continue;
    }
    const { length } = reader.skip(wireType, number);
    if (field) count += valuesIn(field, length);
  }
  return count;
}

/** Returns the most values that `length` encoded bytes can add to a list or a map. */
function valuesIn({ fieldKind, scalar }: DescField, length: number): number {
  if (fieldKind === "list" && scalar === ScalarType.STRING) return 1;
  return fieldKind === "list" || fieldKind === "map" ? length : 0;
}
