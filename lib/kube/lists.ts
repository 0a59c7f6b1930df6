/**
 * Reads a list of Kubernetes one object at a time. No object can make the list fail, and the event
 * loop runs between large objects.
 */
import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers/promises";
import { MAX_OBJECT_LENGTH, type Oversized, parseObject, withinLimits } from "./limits.ts";

/** A list of objects in the API server's response. */
export interface KubeList<T> {
  readonly items: readonly T[];
  /** `continue` is the token for requesting the next page. */
  readonly metadata: { readonly resourceVersion: string; readonly continue?: string };
}

export interface ListOptions<T> {
  /** Whether the objects are not cut; see `limits.ts`. */
  readonly isWhole?: boolean | undefined;
  /** Returns whether an object is needed. Default: all are. */
  readonly isNeeded?: (object: T) => boolean;
  /** The most bytes to read of the response. Default: no limit. */
  readonly maxBytes?: number;
}

/** Thrown when a list exceeds `maxBytes`, or when the needed objects take too much memory. */
export class ListTooLargeError extends Error {
  override readonly name = "ListTooLargeError";

  /** @param fitting how many objects were within the limit */
  constructor(readonly fitting: number) {
    super(`the list is too large after ${fitting} objects`);
  }
}

/** The most JSON to keep of one list, after the cut. */
const MAX_KEPT_LENGTH = 32 * 1024 * 1024;
/** Other tasks run after this many bytes, even if the next ones have arrived. */
const TURN_BYTES = 512 * 1024;

/**
 * Returns the objects in the body of a response. For a table, these are its columns and its rows.
 *
 * @throws {ListTooLargeError} {SyntaxError}
 */
export async function readList<T>(
  body: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  options: ListOptions<T> = {},
): Promise<KubeList<T>> {
  const chunks = joined(body);
  const start: Uint8Array[] = [];
  for (let bytes = 0; bytes <= MAX_OBJECT_LENGTH;) {
    const { done, value } = await chunks.next();
    if (done) return parseShortList(Buffer.concat(start).toString(), options);
    start.push(value);
    bytes += value.length;
  }
  try {
    return await readLongList(joined(start, chunks), options);
  } finally {
    await chunks.return();
  }
}

async function* joined(
  ...parts: readonly (AsyncIterable<Uint8Array> | Iterable<Uint8Array>)[]
): AsyncGenerator<Uint8Array, void> {
  for (const part of parts) yield* part;
}

/** Parses a list that cannot have a large object. The parser of V8 is faster than splitting it. */
function parseShortList<T>(
  json: string,
  { isWhole = false, isNeeded = () => true }: ListOptions<T>,
): KubeList<T> {
  const { metadata = { resourceVersion: "" }, ...fields } = JSON.parse(json);
  const objects: T[] = Object.values(fields).filter(Array.isArray).flat();
  const items = isWhole ? objects : objects.map((object) => withinLimits(object) as T);
  return { items: items.filter(isNeeded), metadata };
}

async function readLongList<T>(
  body: AsyncIterable<Uint8Array>,
  { isWhole = false, isNeeded = () => true, maxBytes = Infinity }: ListOptions<T>,
): Promise<KubeList<T>> {
  const splitter = new ListSplitter();
  const items: T[] = [];
  let keptLength = 0;
  let bytes = 0;
  let turnEnd = TURN_BYTES;
  for await (const chunk of body) {
    bytes += chunk.length;
    for (const json of splitter.push(chunk)) {
      const object: T & Oversized = isWhole ? JSON.parse(json) : parseObject(json);
      if (!isNeeded(object)) continue;
      keptLength += (object.originalLength === undefined ? json : JSON.stringify(object)).length;
      items.push(object);
    }
    if (bytes > maxBytes || keptLength > MAX_KEPT_LENGTH) throw new ListTooLargeError(items.length);
    if (bytes < turnEnd) continue;
    turnEnd = bytes + TURN_BYTES;
    await setImmediate();
  }
  const { metadata = { resourceVersion: "" } } = JSON.parse(splitter.rest());
  return { items, metadata };
}

const QUOTE = 0x22;
const BACKSLASH = 0x5c;
const OPEN_LIST = 0x5b;
const CLOSE_LIST = 0x5d;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;
/** The objects of `{"items": [{…}]}` begin inside of two brackets. */
const ITEM_DEPTH = 2;
const PLACEHOLDER = Buffer.from("0");

/** Takes the objects out of the lists at the top of a JSON document, as its bytes arrive. */
class ListSplitter {
  #depth = 0;
  #isInString = false;
  #isEscaped = false;
  /** Whether the current field at the top of the document is a list. */
  #isInList = false;
  /** The bytes so far of the current object, if one has begun. */
  #item: Uint8Array[] | undefined;
  readonly #rest: Uint8Array[] = [];

  /** Returns the JSON of the objects that end in this chunk. */
  push(chunk: Uint8Array): string[] {
    const ended: string[] = [];
    let start = 0;
    for (let at = 0; at < chunk.length; at++) {
      const byte = chunk[at];
      if (this.#isInString) {
        this.#isInString = this.#isEscaped || byte !== QUOTE;
        this.#isEscaped = !this.#isEscaped && byte === BACKSLASH;
      } else if (byte === QUOTE) {
        this.#isInString = true;
      } else if (byte === OPEN_LIST || byte === OPEN_OBJECT) {
        if (this.#depth === ITEM_DEPTH - 1) this.#isInList = byte === OPEN_LIST;
        if (this.#depth === ITEM_DEPTH && this.#isInList) {
          // A copy, so that the chunk can be freed.
          this.#rest.push(Buffer.from(chunk.subarray(start, at)), PLACEHOLDER);
          this.#item = [];
          start = at;
        }
        this.#depth++;
      } else if (byte === CLOSE_LIST || byte === CLOSE_OBJECT) {
        this.#depth--;
        if (this.#depth === ITEM_DEPTH && this.#item) {
          ended.push(Buffer.concat([...this.#item, chunk.subarray(start, at + 1)]).toString());
          this.#item = undefined;
          start = at + 1;
        }
      }
    }
    if (this.#item) this.#item.push(chunk.subarray(start));
    else this.#rest.push(Buffer.from(chunk.subarray(start)));
    return ended;
  }

  /** Returns the document with a 0 in place of each object. */
  rest(): string {
    return Buffer.concat(this.#rest).toString();
  }
}
