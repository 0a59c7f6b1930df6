/** The tables of HPACK, the header compression of HTTP/2: RFC 7541. */
import { Http2Error } from "./wire.ts";

/** Size of an entry beyond its name and value: RFC 7541, section 4.1. */
const ENTRY_OVERHEAD = 32;
/** Number of evicted entries at which the array is shifted. */
const SLACK = 256;

export interface Field {
  readonly name: string;
  readonly value: string;
  /** Whether name and value are valid. Undefined until they are checked. */
  valid?: boolean;
}

/** The header fields that both ends of a connection have stored. They are numbered from 1 on. */
export class DynamicTable {
  /** Oldest first; those before `#head` are evicted. */
  readonly #fields: Field[] = [];
  #head = 0;
  /** Number of fields that were removed from the array. */
  #removed = 0;
  #bytes = 0;
  #limit: number;

  constructor(limit: number) {
    this.#limit = limit;
  }

  /** Maximum size in bytes. */
  get limit(): number {
    return this.#limit;
  }

  /** The number of the newest field. */
  get newest(): number {
    return this.#removed + this.#fields.length;
  }

  /** Returns whether the field with this number is still stored. */
  holds(number: number): boolean {
    return number > this.#removed + this.#head;
  }

  /** Returns the field at `index` of both tables, counted from 1. */
  at(index: number): Field | undefined {
    if (index <= STATIC_TABLE.length) return STATIC_TABLE[index - 1];
    const at = this.#fields.length - (index - STATIC_TABLE.length);
    return at >= this.#head ? this.#fields[at] : undefined;
  }

  /** Changes the maximum size. */
  resize(limit: number): void {
    this.#limit = limit;
    this.#evict();
  }

  /** Adds a field. One that is larger than the table only empties it. */
  add(field: Field): void {
    this.#fields.push(field);
    this.#bytes += sizeOf(field);
    this.#evict();
  }

  #evict(): void {
    while (this.#bytes > this.#limit) this.#bytes -= sizeOf(this.#fields[this.#head++] as Field);
    if (this.#head < SLACK) return;
    this.#fields.splice(0, this.#head);
    this.#removed += this.#head;
    this.#head = 0;
  }
}

function sizeOf({ name, value }: Field): number {
  return name.length + value.length + ENTRY_OVERHEAD;
}

/** The static table: RFC 7541, appendix A. Entry 1 comes first. */
export const STATIC_TABLE: readonly Field[] = ([
  [":authority", ""],
  [":method", "GET"],
  [":method", "POST"],
  [":path", "/"],
  [":path", "/index.html"],
  [":scheme", "http"],
  [":scheme", "https"],
  [":status", "200"],
  [":status", "204"],
  [":status", "206"],
  [":status", "304"],
  [":status", "400"],
  [":status", "404"],
  [":status", "500"],
  ["accept-charset", ""],
  ["accept-encoding", "gzip, deflate"],
  ["accept-language", ""],
  ["accept-ranges", ""],
  ["accept", ""],
  ["access-control-allow-origin", ""],
  ["age", ""],
  ["allow", ""],
  ["authorization", ""],
  ["cache-control", ""],
  ["content-disposition", ""],
  ["content-encoding", ""],
  ["content-language", ""],
  ["content-length", ""],
  ["content-location", ""],
  ["content-range", ""],
  ["content-type", ""],
  ["cookie", ""],
  ["date", ""],
  ["etag", ""],
  ["expect", ""],
  ["expires", ""],
  ["from", ""],
  ["host", ""],
  ["if-match", ""],
  ["if-modified-since", ""],
  ["if-none-match", ""],
  ["if-range", ""],
  ["if-unmodified-since", ""],
  ["last-modified", ""],
  ["link", ""],
  ["location", ""],
  ["max-forwards", ""],
  ["proxy-authenticate", ""],
  ["proxy-authorization", ""],
  ["range", ""],
  ["referer", ""],
  ["refresh", ""],
  ["retry-after", ""],
  ["server", ""],
  ["set-cookie", ""],
  ["strict-transport-security", ""],
  ["transfer-encoding", ""],
  ["user-agent", ""],
  ["vary", ""],
  ["via", ""],
  ["www-authenticate", ""],
] as const).map(([name, value]) => ({ name, value, valid: true }));

/**
 * Length in bits of the Huffman code of each octet: RFC 7541, appendix B. The code is canonical:
 * codes of one length are consecutive, in the order of their octets.
 */
// deno-fmt-ignore
const LENGTHS: readonly number[] = [
  13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
  28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
  6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
  5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
  13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
  7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
  15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
  6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
  20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
  24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
  22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
  21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
  26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
  19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
  20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
  26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];
const LONGEST = 30;

/**
 * The first code of each length in bits, and the octets of that length in the order of their codes.
 */
const FIRST = new Uint32Array(LONGEST + 2);
const OCTETS: readonly number[][] = Array.from({ length: LONGEST + 1 }, () => []);
LENGTHS.forEach((length, octet) => OCTETS[length]?.push(octet));
for (let length = 1; length <= LONGEST; length++) {
  FIRST[length + 1] = ((FIRST[length] ?? 0) + (OCTETS[length]?.length ?? 0)) * 2;
}

const CHARACTERS = Array.from({ length: 256 }, (_, octet) => String.fromCharCode(octet));

/**
 * Decodes codes of up to 8 bits. The index is the next 8 bits of the input, and the value is
 * `length << 8 | octet` of the code at their start, or 0 if that code is longer.
 */
const SHORT = new Uint16Array(256);
for (let length = 1; length <= 8; length++) {
  OCTETS[length]?.forEach((octet, i) => {
    const first = ((FIRST[length] ?? 0) + i) << (8 - length);
    SHORT.fill(length << 8 | octet, first, first + (1 << (8 - length)));
  });
}

/**
 * Decodes a Huffman-coded string to one character per octet.
 * @throws {Http2Error} for an unknown code or wrong padding
 */
export function huffmanText(bytes: Uint8Array): string {
  const bits = bytes.length * 8;
  let text = "";
  let at = 0;
  while (at < bits) {
    const i = at >> 3;
    const next = ((bytes[i] ?? 0) << 8 | (bytes[i + 1] ?? 0xff)) >> (8 - (at & 7)) & 0xff;
    const short = SHORT[next] ?? 0;
    if (short !== 0 && at + (short >> 8) <= bits) {
      text += CHARACTERS[short & 0xff];
      at += short >> 8;
      continue;
    }
    const long = longCode(bytes, at);
    if (long === undefined) return text;
    text += CHARACTERS[long.octet];
    at += long.length;
  }
  return text;
}

/** Reads the code at bit `at`; undefined when only padding is left. */
function longCode(
  bytes: Uint8Array,
  at: number,
): { readonly octet: number; readonly length: number } | undefined {
  let code = 0;
  let length = 0;
  while (at + length < bytes.length * 8) {
    const bit = at + length++;
    code = code * 2 + ((bytes[bit >> 3] ?? 0) >> (7 - (bit & 7)) & 1);
    if (length > LONGEST) throw new Http2Error("COMPRESSION_ERROR", "unknown Huffman code");
    const octet = OCTETS[length]?.[code - (FIRST[length] ?? 0)];
    if (octet !== undefined) return { octet, length };
  }
  if (length <= 7 && code === 2 ** length - 1) return undefined;
  throw new Http2Error("COMPRESSION_ERROR", "wrong Huffman padding");
}
