/** Walks through JSON, so that a caller can skip values without allocating them. */
import { Buffer } from "node:buffer";

const SPACE = 0x20;
const QUOTE = 0x22;
const COMMA = 0x2c;
const COLON = 0x3a;
const OPEN_LIST = 0x5b;
const BACKSLASH = 0x5c;
const CLOSE_LIST = 0x5d;
const LETTER_U = 0x75;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

/** A string with more JSON is shortened to this, which is at least 5,000 characters. */
const MAX_STRING_BYTES = 32 * 1024;

/** All methods throw a SyntaxError for invalid JSON. Skipped values only need matching brackets. */
export class JsonCursor {
  /** The index of the next byte. Set it to an earlier value to read that part again. */
  position = 0;

  readonly #json: Buffer;

  constructor({ buffer, byteOffset, length }: Uint8Array) {
    this.#json = Buffer.from(buffer, byteOffset, length);
  }

  nextKind(): "object" | "list" | "scalar" {
    const code = this.#peek();
    if (code === OPEN_OBJECT) return "object";
    return code === OPEN_LIST ? "list" : "scalar";
  }

  /** Reads a number, a boolean, null, or the start of a string. */
  scalar(): unknown {
    const isString = this.#peek() === QUOTE;
    const start = this.position;
    this.#skipScalar();
    if (!isString) return JSON.parse(this.#json.toString("utf8", start, this.position));
    const json = this.#json;
    const end = Math.min(this.position - 1, start + MAX_STRING_BYTES);
    let hasEscapes = false;
    let at = start + 1;
    // This stops after an escape sequence, never inside of one.
    for (; at < end; at++) {
      if (json[at] !== BACKSLASH) continue;
      hasEscapes = true;
      at += json[at + 1] === LETTER_U ? 5 : 1;
    }
    const text = json.toString("utf8", start + 1, at);
    return hasEscapes ? JSON.parse(`"${text}"`) : text;
  }

  /** Reads a list. `visit` must read or skip exactly one value. */
  eachEntry(visit: () => void): void {
    this.#eachPart(OPEN_LIST, CLOSE_LIST, visit);
  }

  /** Reads an object. `visit` must read or skip the key's value. */
  eachKey(visit: (key: string) => void): void {
    this.#eachPart(OPEN_OBJECT, CLOSE_OBJECT, () => {
      if (this.#peek() !== QUOTE) throw this.#unexpected();
      const key = this.scalar() as string;
      this.#expect(COLON);
      visit(key);
    });
  }

  /** Skips the next value. Returns an upper bound for the number of values in it. */
  skip(): number {
    if (this.nextKind() === "scalar") {
      this.#skipScalar();
      return 1;
    }
    const json = this.#json;
    let values = 1;
    let depth = 0;
    let at = this.position;
    do {
      if (at >= json.length) throw this.#unexpectedEnd();
      const code = json[at++];
      if (code === QUOTE) at = this.#stringEnd(at);
      else if (code === COMMA) values++;
      else if (code === CLOSE_LIST || code === CLOSE_OBJECT) depth--;
      else if (code === OPEN_LIST || code === OPEN_OBJECT) {
        depth++;
        values++;
      }
    } while (depth > 0);
    this.position = at;
    return values;
  }

  #eachPart(open: number, close: number, visit: () => void): void {
    this.#expect(open);
    if (this.#peek() !== close) visit();
    while (this.#peek() !== close) {
      this.#expect(COMMA);
      visit();
    }
    this.position++;
  }

  #skipScalar(): void {
    if (this.#peek() === QUOTE) {
      this.position = this.#stringEnd(this.position + 1);
      return;
    }
    while (!endsLiteral(this.#json[this.position])) this.position++;
  }

  /** Returns the index after the closing quote of the string whose content begins at `start`. */
  #stringEnd(start: number): number {
    const json = this.#json;
    for (let at = start; at < json.length; at++) {
      if (json[at] === QUOTE) return at + 1;
      if (json[at] === BACKSLASH) at++;
    }
    throw this.#unexpectedEnd();
  }

  /** Skips whitespace, and returns the next byte without consuming it. */
  #peek(): number {
    for (;; this.position++) {
      const code = this.#json[this.position];
      if (code === undefined) throw this.#unexpectedEnd();
      if (code > SPACE) return code;
    }
  }

  #expect(code: number): void {
    if (this.#peek() !== code) throw this.#unexpected();
    this.position++;
  }

  #unexpected(): SyntaxError {
    return new SyntaxError(`Unexpected character in JSON at position ${this.position}`);
  }

  #unexpectedEnd(): SyntaxError {
    return new SyntaxError("Unexpected end of JSON input");
  }
}

/** Whether a number, a boolean or null ends before this byte. */
function endsLiteral(code: number | undefined): boolean {
  return code === undefined || code === COMMA || code === CLOSE_LIST || code === CLOSE_OBJECT;
}
