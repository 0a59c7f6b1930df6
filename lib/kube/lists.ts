/**
 * Reads a Kubernetes list one object at a time, so that a whole page is never parsed at once. The
 * event loop runs between large objects.
 */
import { setImmediate } from "node:timers/promises";
import { garbageCounter } from "$lib/process/garbage.ts";
import { type Body, ByteBuffer, chunksOf } from "./bytes.ts";
import { type Fields, memorySize, parseObject, parseWhole } from "./limits.ts";

/** A list of objects in the API server's response. */
export interface KubeList<T> {
  readonly items: readonly T[];
  /** `continue` is the token for requesting the next page. */
  readonly metadata: {
    readonly resourceVersion: string;
    readonly continue?: string;
    /** The objects on later pages. Only a list without selectors has it. */
    readonly remainingItemCount?: number;
  };
}

/** Says how to parse the objects in a response. By default all fields are kept, but truncated. */
export interface ParseOptions {
  /** The fields that the caller reads. Select them for any kind that tenants can write. */
  readonly fields?: Fields | undefined;
  /** Keeps objects whole instead, and fails with an ObjectTooLargeError if one is huge. */
  readonly isWhole?: boolean | undefined;
}

export interface ListOptions<T> extends ParseOptions {
  /** Returns whether an object is needed. Default: all are. */
  readonly isNeeded?: (object: T) => boolean;
  /** Called as each object arrives, with the length of its JSON. */
  readonly onObject?: ((object: T, length: number) => void) | undefined;
  /** The most bytes to read of the response. Default: no limit. */
  readonly maxBytes?: number;
  /** The most memory for the needed objects, as `memorySize()` estimates it. Default: 32 MiB. */
  readonly maxMemory?: number;
}

/** Thrown when a list of several objects exceeds `maxBytes` or `maxMemory`. */
export class ListTooLargeError extends Error {
  override readonly name = "ListTooLargeError";

  /** @param fitting how many objects were within the limit */
  constructor(readonly fitting: number) {
    super(`the list is too large after ${fitting} objects`);
  }
}

const MAX_MEMORY = 32 * 1024 * 1024;
const MAX_GARBAGE = 24 * 1024 * 1024;
/** Other tasks run after this many bytes, even if the next ones have arrived. */
const TURN_BYTES = 256 * 1024;

/** Parses the JSON of one object. @throws {ObjectTooLargeError} {SyntaxError} */
export function parse<T>(json: string | Uint8Array, { fields, isWhole }: ParseOptions): T {
  return isWhole ? parseWhole<T>(json) : parseObject<T>(json, fields);
}

/**
 * Returns the objects in the body of a response. For a table, these are its columns and its rows.
 *
 * @throws {ListTooLargeError} {ObjectTooLargeError} {SyntaxError}
 */
export async function readList<T>(
  body: Body,
  options: ListOptions<T> = {},
): Promise<KubeList<T>> {
  const { isNeeded = () => true, onObject, maxBytes = Infinity, maxMemory = MAX_MEMORY } = options;
  using splitter = new ListSplitter();
  const items: T[] = [];
  let memory = 0;
  let bytes = 0;
  let turnEnd = TURN_BYTES;
  for await (const chunk of chunksOf(body)) {
    bytes += chunk.length;
    for (const json of splitter.push(chunk)) {
      const object = parse<T>(json, options);
      onObject?.(object, json.length);
      const size = memorySize(object);
      limitGarbage(size);
      if (!isNeeded(object)) continue;
      memory += size;
      if (memory > maxMemory && items.length > 0) throw new ListTooLargeError(items.length);
      items.push(object);
    }
    if (bytes > maxBytes) throw new ListTooLargeError(items.length);
    if (bytes < turnEnd) continue;
    turnEnd = bytes + TURN_BYTES;
    await setImmediate();
  }
  const { metadata = { resourceVersion: "" } } = JSON.parse(splitter.rest());
  return { items, metadata };
}

/** V8 would let the heap grow to several times its live size before it frees the earlier pages. */
const limitGarbage = garbageCounter(MAX_GARBAGE);

const QUOTE = 0x22;
const BACKSLASH = 0x5c;
const OPEN_LIST = 0x5b;
const CLOSE_LIST = 0x5d;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;
/** The objects of `{"items": [{…}]}` begin inside of two brackets. */
const ITEM_DEPTH = 2;
const PLACEHOLDER = new TextEncoder().encode("0");

/** Takes the objects out of the lists at the top of a JSON document, as its bytes arrive. */
class ListSplitter implements Disposable {
  #depth = 0;
  #isInString = false;
  #isEscaped = false;
  /** Whether the current field at the top of the document is a list. */
  #isInList = false;
  #isInItem = false;
  /** The bytes so far of the current object. */
  readonly #item = new ByteBuffer();
  readonly #rest = new ByteBuffer();

  /** Yields the JSON of the objects that end in this chunk. Each is valid until the next one. */
  *push(chunk: Uint8Array): Generator<Uint8Array, void> {
    for (let start = 0; start < chunk.length;) {
      const boundary = this.#findBoundary(chunk, start);
      const end = boundary ?? chunk.length;
      (this.#isInItem ? this.#item : this.#rest).append(chunk.subarray(start, end));
      if (boundary === undefined) return;
      if (this.#isInItem) {
        yield this.#item.bytes;
        this.#item.clear();
        this.#rest.append(PLACEHOLDER);
      }
      this.#isInItem = !this.#isInItem;
      start = end;
    }
  }

  /** Returns the document with a 0 in place of each object. */
  rest(): string {
    return new TextDecoder().decode(this.#rest.bytes);
  }

  [Symbol.dispose](): void {
    this.#item[Symbol.dispose]();
    this.#rest[Symbol.dispose]();
  }

  /** Returns the index at which the next object begins, or the one after the current object. */
  #findBoundary(chunk: Uint8Array, start: number): number | undefined {
    for (let at = start; at < chunk.length; at++) {
      const byte = chunk[at];
      if (this.#isInString) {
        this.#isInString = this.#isEscaped || byte !== QUOTE;
        this.#isEscaped = !this.#isEscaped && byte === BACKSLASH;
      } else if (byte === QUOTE) {
        this.#isInString = true;
      } else if (byte === OPEN_LIST || byte === OPEN_OBJECT) {
        if (this.#depth === ITEM_DEPTH - 1) this.#isInList = byte === OPEN_LIST;
        if (this.#depth === ITEM_DEPTH && this.#isInList && !this.#isInItem) return at;
        this.#depth++;
      } else if (byte === CLOSE_LIST || byte === CLOSE_OBJECT) {
        this.#depth--;
        if (this.#depth === ITEM_DEPTH && this.#isInItem) return at + 1;
      }
    }
    return undefined;
  }
}
