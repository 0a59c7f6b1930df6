/** Finds the parts of a request that its schema does not describe. */
import { type DescField, type DescMessage, ScalarType } from "@bufbuild/protobuf";
import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";

/** Maximum number of parts in one message. */
const MAX_NAMED = 5;

/**
 * Returns why a node must not act on a request, or undefined. Protobuf skips what it does not know,
 * but a newer client may use a new field to ask for less, such as a dry run.
 *
 * @throws {Error} if `bytes` are not protobuf
 */
export function unknownFieldsFault(schema: DescMessage, bytes: Uint8Array): string | undefined {
  const parts = new Set<string>();
  for (const part of unknownParts(schema, bytes)) {
    if (parts.add(part).size === MAX_NAMED) break;
  }
  if (parts.size === 0) return undefined;
  return `Cannot accept the request: this node does not support ${[...parts].join(", ")}; ` +
    "nothing was changed; retry without the corresponding option";
}

function* unknownParts(schema: DescMessage, bytes: Uint8Array): Generator<string> {
  const reader = new BinaryReader(bytes);
  while (reader.pos < reader.len) {
    const [number, wireType] = reader.tag();
    const field = schema.fields.find((one) => one.number === number);
    const isPacked = field?.fieldKind === "list" && wireType === WireType.LengthDelimited;
    if (!field || !hasWireType(field, wireType)) {
      yield `${field ? "this type of " : ""}field ${number} of ${schema.typeName}`;
      reader.skip(wireType, number);
    } else if (field.fieldKind === "map") {
      reader.skip(wireType, number);
    } else if (field.message) {
      yield* unknownParts(field.message, reader.bytes());
    } else if (field.enum) {
      for (const value of isPacked ? packedNumbers(reader.bytes()) : [reader.int32()]) {
        if (field.enum.value[value]) continue;
        yield `value ${value} of field ${number} (${field.name}) of ${schema.typeName}`;
      }
    } else {
      reader.skip(wireType, number);
    }
  }
}

function* packedNumbers(bytes: Uint8Array): Generator<number> {
  const reader = new BinaryReader(bytes);
  while (reader.pos < reader.len) yield reader.int32();
}

/** The scalar types that are not encoded as varints. */
const WIRE_TYPES: Readonly<Partial<Record<ScalarType, WireType>>> = {
  [ScalarType.BYTES]: WireType.LengthDelimited,
  [ScalarType.STRING]: WireType.LengthDelimited,
  [ScalarType.DOUBLE]: WireType.Bit64,
  [ScalarType.FIXED64]: WireType.Bit64,
  [ScalarType.SFIXED64]: WireType.Bit64,
  [ScalarType.FLOAT]: WireType.Bit32,
  [ScalarType.FIXED32]: WireType.Bit32,
  [ScalarType.SFIXED32]: WireType.Bit32,
};

/** Returns whether `field` can be encoded with `wireType`. Any list can be length-delimited. */
export function hasWireType(field: DescField, wireType: WireType): boolean {
  if (field.fieldKind === "list" && wireType === WireType.LengthDelimited) return true;
  return wireType === wireTypeOf(field);
}

function wireTypeOf({ fieldKind, message, scalar }: DescField): WireType {
  if (message || fieldKind === "map") return WireType.LengthDelimited;
  return (scalar === undefined ? undefined : WIRE_TYPES[scalar]) ?? WireType.Varint;
}
