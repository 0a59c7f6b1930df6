/** Header fields, the rules that they must follow, and their compression (HPACK, RFC 7541). */
import { DynamicTable, type Field, huffmanText, STATIC_TABLE } from "./hpack_tables.ts";
import { ByteWriter, Http2Error } from "./wire.ts";

/** Received fields by name. Repeated fields are joined with ", ". */
export type HeaderFields = Record<string, string>;

/** Fields to send. An array becomes one field per value; undefined becomes none. */
export type OutgoingFields = Record<string, string | readonly string[] | undefined>;

/** Fields about one connection, which HTTP/2 forbids: RFC 9113, section 8.2.2. */
const CONNECTION_FIELDS: ReadonlySet<string> = new Set([
  "connection",
  "keep-alive",
  "proxy-connection",
  "transfer-encoding",
  "upgrade",
]);

const REQUEST_PSEUDO: ReadonlySet<string> = new Set([
  ":method",
  ":scheme",
  ":path",
  ":authority",
]);
const RESPONSE_PSEUDO: ReadonlySet<string> = new Set([":status"]);
const NO_PSEUDO: ReadonlySet<string> = new Set();

export type BlockKind = "request" | "response" | "trailers";

const PSEUDO: Record<BlockKind, ReadonlySet<string>> = {
  request: REQUEST_PSEUDO,
  response: RESPONSE_PSEUDO,
  trailers: NO_PSEUDO,
};

/** Lower-case token characters: RFC 9113, section 8.2.1, without those that RFC 9110 forbids. */
const NAME = /^:?[!#$%&'*+\-.^_`|~0-9a-z]+$/;
const BAD_VALUE = /[\0\r\n]/;
const COLON = 0x3a;
/**
 * The prototype of received fields. It is empty, so `__proto__` and `constructor` are ordinary
 * names. Objects without any prototype would be hash tables in V8, which are slower.
 */
const NO_FIELDS: object = Object.freeze(Object.create(null));

/** Collects the fields of one block and checks them. */
export class FieldCollector {
  readonly fields: HeaderFields = Object.create(NO_FIELDS) as HeaderFields;
  /** The reason why the block is malformed, if it is. */
  fault: string | undefined;
  /** Size of the fields as HTTP/2 counts it: names, values and 32 bytes for each field. */
  bytes = 0;
  #regular = false;

  constructor(readonly kind: BlockKind, readonly limitBytes: number) {}

  /** Whether the block is larger than the limit. Its later fields are missing then. */
  get overflowed(): boolean {
    return this.bytes > this.limitBytes;
  }

  add(field: Field): void {
    const { name, value: sent } = field;
    this.bytes += name.length + sent.length + 32;
    if (this.overflowed || this.fault !== undefined) return;
    const pseudo = name.charCodeAt(0) === COLON;
    field.valid ??= NAME.test(name) && !BAD_VALUE.test(sent) &&
      (!pseudo || stripped(sent) === sent);
    this.fault = field.valid ? this.#faultOf(name, sent, pseudo) : `field "${name}" is malformed`;
    if (this.fault !== undefined) return;
    // HTTP/2 forbids space around values, but clients send it and gRPC lets a server remove it.
    const value = pseudo ? sent : stripped(sent);
    const before = this.fields[name];
    this.fields[name] = before === undefined ? value : `${before}, ${value}`;
  }

  #faultOf(name: string, value: string, pseudo: boolean): string | undefined {
    if (!pseudo) {
      this.#regular = true;
      if (CONNECTION_FIELDS.has(name)) return `${name} is not allowed in HTTP/2`;
      return name === "te" && value !== "trailers" ? "te is not trailers" : undefined;
    }
    if (this.#regular) return "a pseudo-field follows a regular field";
    if (!PSEUDO[this.kind].has(name)) return "a pseudo-field is unknown";
    return this.fields[name] === undefined ? undefined : "a pseudo-field is repeated";
  }

  /** Returns the reason why the block is malformed or incomplete, if it is. */
  complete(): string | undefined {
    if (this.fault !== undefined) return this.fault;
    const { fields } = this;
    if (this.kind === "response") {
      return /^[1-9]\d\d$/.test(fields[":status"] ?? "") ? undefined : ":status is missing";
    }
    if (this.kind === "trailers") return undefined;
    if (!fields[":method"] || !fields[":scheme"] || !fields[":path"]) {
      return "a pseudo-field is missing";
    }
    return undefined;
  }
}

function stripped(value: string): string {
  let start = 0;
  let end = value.length;
  while (start < end && isSpace(value.charCodeAt(start))) start++;
  while (end > start && isSpace(value.charCodeAt(end - 1))) end--;
  return end - start === value.length ? value : value.slice(start, end);
}

function isSpace(code: number): boolean {
  return code === 0x20 || code === 0x09;
}

/** Maximum size of each dynamic table in bytes: the initial value of HTTP/2. */
const TABLE_BYTES = 4_096;

/** Fields whose values rarely repeat. */
const NOT_INDEXED: ReadonlySet<string> = new Set([
  "content-length",
  "grpc-message",
  "grpc-status-details-bin",
]);
/** Fields whose values are secrets, which no table may store. */
const NEVER_INDEXED: ReadonlySet<string> = new Set([
  "authorization",
  "cookie",
  "proxy-authorization",
  "set-cookie",
  "token",
]);

const STATIC_FIELDS = new Map<string, number>();
const STATIC_NAMES = new Map<string, number>();
STATIC_TABLE.forEach(({ name, value }, i) => {
  STATIC_FIELDS.set(keyOf(name, value), i + 1);
  if (!STATIC_NAMES.has(name)) STATIC_NAMES.set(name, i + 1);
});

/** A field and its place: an index of the static table, or a number of the dynamic one. */
interface Place {
  readonly value: string;
  readonly index: number;
  readonly number: number;
}

/** Encodes the header blocks of one connection, in the order in which they are sent. */
export class HeaderEncoder {
  readonly #table = new DynamicTable(TABLE_BYTES);
  /** Numbers of the fields in the table. */
  readonly #numbers = new Map<string, number>();
  /** The last field of each name: most repeat, and this look-up is the fastest. */
  readonly #last = new Map<string, Place>();
  readonly #out = new ByteWriter(512);
  /** Smallest table size since the last block. The peer must be informed of it, too. */
  #smallest = TABLE_BYTES;
  #resized = false;

  /** Applies the peer's SETTINGS_HEADER_TABLE_SIZE. */
  resize(bytes: number): void {
    const limit = Math.min(bytes, TABLE_BYTES);
    if (limit === this.#table.limit) return;
    this.#smallest = Math.min(limit, this.#resized ? this.#smallest : limit);
    this.#table.resize(limit);
    this.#resized = true;
  }

  /**
   * Encodes `fields`, pseudo-fields first. The block must be sent, or the peer's table gets out of
   * sync. It is valid until the next call.
   * @throws {TypeError} for a value with a line end
   */
  block(fields: OutgoingFields): Uint8Array {
    const names = Object.keys(fields);
    for (const name of names) {
      // A repeated value was checked before.
      if (fields[name] !== this.#last.get(name)?.value) check(name, fields[name]);
    }
    const out = this.#out;
    if (this.#resized) {
      this.#resized = false;
      if (this.#smallest < this.#table.limit) integer(out, 0x20, 5, this.#smallest);
      integer(out, 0x20, 5, this.#table.limit);
    }
    for (const name of names) if (name.charCodeAt(0) === COLON) this.#each(name, fields[name]);
    for (const name of names) if (name.charCodeAt(0) !== COLON) this.#each(name, fields[name]);
    return out.view();
  }

  #each(name: string, value: OutgoingFields[string]): void {
    if (value === undefined) return;
    if (typeof value === "string") return this.#field(name, value);
    for (const one of value) this.#field(name, one);
  }

  #field(name: string, value: string): void {
    const out = this.#out;
    const last = this.#last.get(name);
    const place = last?.value === value ? last : this.#find(name, value);
    if (place) {
      if (place.index > 0) return integer(out, 0x80, 7, place.index);
      if (this.#table.holds(place.number)) {
        return integer(out, 0x80, 7, STATIC_TABLE.length + 1 + this.#table.newest - place.number);
      }
    }
    if (NEVER_INDEXED.has(name)) literal(out, 0x10, 4, name, value);
    else if (NOT_INDEXED.has(name) || this.#table.limit === 0) literal(out, 0, 4, name, value);
    else {
      literal(out, 0x40, 6, name, value);
      this.#store(name, value);
    }
  }

  #find(name: string, value: string): Place | undefined {
    if (NOT_INDEXED.has(name) || NEVER_INDEXED.has(name)) return undefined;
    const key = keyOf(name, value);
    const index = STATIC_FIELDS.get(key) ?? 0;
    const number = index > 0 ? 0 : this.#numbers.get(key);
    if (number === undefined) return undefined;
    const place = { value, index, number };
    this.#last.set(name, place);
    return place;
  }

  #store(name: string, value: string): void {
    this.#table.add({ name, value });
    const number = this.#table.newest;
    if (!this.#table.holds(number)) return;
    this.#numbers.set(keyOf(name, value), number);
    this.#last.set(name, { value, index: 0, number });
    // Evicted fields stay in both maps until there are too many of them.
    if (this.#numbers.size <= 2 * TABLE_BYTES / 32) return;
    for (const [key, old] of this.#numbers) {
      if (!this.#table.holds(old)) this.#numbers.delete(key);
    }
    this.#last.clear();
  }
}

function check(name: string, value: OutgoingFields[string]): void {
  if (value === undefined) return;
  const bad = typeof value === "string"
    ? BAD_VALUE.test(value)
    : value.some((one) => BAD_VALUE.test(one));
  if (bad) throw new TypeError(`Cannot send header "${name}": its value contains a line break`);
}

function keyOf(name: string, value: string): string {
  return `${name}\0${value}`;
}

/** Writes a field with its value, and with its name unless the static table has that. */
function literal(
  out: ByteWriter,
  pattern: number,
  prefixBits: number,
  name: string,
  value: string,
): void {
  const index = STATIC_NAMES.get(name) ?? 0;
  integer(out, pattern, prefixBits, index);
  if (index === 0) string(out, name);
  string(out, value);
}

function string(out: ByteWriter, text: string): void {
  integer(out, 0, 7, text.length);
  out.latin1(text);
}

function integer(out: ByteWriter, pattern: number, prefixBits: number, value: number): void {
  const full = (1 << prefixBits) - 1;
  if (value < full) return out.byte(pattern | value);
  out.byte(pattern | full);
  let rest = value - full;
  for (; rest >= 0x80; rest >>>= 7) out.byte((rest & 0x7f) | 0x80);
  out.byte(rest);
}

/** Largest length or index that can be valid. */
const MAX_INTEGER = 0xffffff;
/** Longest string that is converted in one call: each byte becomes an argument. */
const MAX_ARGUMENTS = 4_096;

/** Decodes the header blocks of one connection, in the order in which they arrive. */
export class HeaderDecoder {
  readonly #table = new DynamicTable(TABLE_BYTES);
  #block = new Uint8Array(0);
  #at = 0;

  /**
   * Passes each field of `block` to `into`.
   * @throws {Http2Error} COMPRESSION_ERROR when the block is invalid, which ends the connection
   */
  decode(block: Uint8Array, into: FieldCollector): void {
    this.#block = block as Uint8Array<ArrayBuffer>;
    this.#at = 0;
    let fields = 0;
    while (this.#at < block.length) {
      const byte = block[this.#at] as number;
      if (byte >= 0x80) into.add(this.#indexed(this.#integer(7)));
      else if (byte >= 0x40) {
        const field = this.#literal(6);
        this.#table.add(field);
        into.add(field);
      } else if (byte >= 0x20) {
        if (fields > 0) throw invalid("table size changes inside a block");
        this.#resize(this.#integer(5));
        continue;
      } else into.add(this.#literal(4));
      fields++;
    }
  }

  #resize(bytes: number): void {
    if (bytes > TABLE_BYTES) throw invalid("table is larger than allowed");
    this.#table.resize(bytes);
  }

  #indexed(index: number): Field {
    const field = index === 0 ? undefined : this.#table.at(index);
    if (!field) throw invalid(`no field has index ${index}`);
    return field;
  }

  #literal(prefixBits: number): Field {
    const index = this.#integer(prefixBits);
    const name = index === 0 ? this.#string() : this.#indexed(index).name;
    return { name, value: this.#string() };
  }

  #string(): string {
    const huffman = ((this.#block[this.#at] ?? 0) & 0x80) !== 0;
    const length = this.#integer(7);
    const end = this.#at + length;
    if (end > this.#block.length) throw invalid("block ends inside a string");
    const bytes = this.#block.subarray(this.#at, end);
    this.#at = end;
    if (huffman) return huffmanText(bytes);
    let text = "";
    for (let at = 0; at < length; at += MAX_ARGUMENTS) {
      // Spreading the bytes would use an iterator, which is slower.
      text += Reflect.apply(String.fromCharCode, null, bytes.subarray(at, at + MAX_ARGUMENTS));
    }
    return text;
  }

  /** Reads an integer that starts in the low `prefixBits` of the next byte. */
  #integer(prefixBits: number): number {
    const byte = this.#block[this.#at++];
    if (byte === undefined) throw invalid("block ends inside an integer");
    const full = (1 << prefixBits) - 1;
    let value = byte & full;
    if (value < full) return value;
    for (let shift = 0;; shift += 7) {
      const next = this.#block[this.#at++];
      if (next === undefined) throw invalid("block ends inside an integer");
      value += (next & 0x7f) * 2 ** shift;
      if (value > MAX_INTEGER || shift > 21) throw invalid("integer is too large");
      if (next < 0x80) return value;
    }
  }
}

function invalid(why: string): Http2Error {
  return new Http2Error("COMPRESSION_ERROR", why);
}
