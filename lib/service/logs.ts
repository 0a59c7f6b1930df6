import { Wake } from "./latest.ts";
import { OutputBatches } from "./output_batches.ts";

/** Sizes of a log buffer in bytes. */
export interface LogBufferSizes {
  /** Size when the first line is written. */
  readonly initialBytes: number;
  /** Size at which old lines are overwritten. */
  readonly maximumBytes: number;
  /**
   * Distance between the oldest kept byte and the start of a new reader, so that it is not
   * overtaken immediately.
   */
  readonly gapBytes: number;
}

export const LOG_BUFFER_SIZES: LogBufferSizes = {
  initialBytes: 16 * 1024,
  maximumBytes: 1024 * 1024,
  gapBytes: 2 * 1024,
};

/** Longer lines are truncated, so that one line cannot displace all others. */
export const MAX_LINE_BYTES = 32 * 1024;

const CHUNK_BYTES = 32 * 1024;
const NEWLINE = 10;

/**
 * A log in memory: a ring of whole lines that grows from 16 KiB to 1 MiB. A reader only holds a
 * position, so a waiting reader costs nothing. A reader that is overtaken learns how much it
 * missed.
 */
export class LogBuffer {
  readonly #sizes: LogBufferSizes;
  readonly #wake = new Wake();
  #ring = new Uint8Array(0);
  #written = 0;

  constructor(sizes: Partial<LogBufferSizes> = {}) {
    this.#sizes = { ...LOG_BUFFER_SIZES, ...sizes };
  }

  /** Current size in memory. */
  get capacityBytes(): number {
    return this.#ring.length;
  }

  /** Bytes appended since the start, including overwritten ones. */
  get writtenBytes(): number {
    return this.#written;
  }

  /**
   * Appends `line` and a line feed. Splits it at line feeds and truncates it when it is too long.
   */
  append(line: string): void {
    for (const part of line.split("\n")) this.#appendLine(part);
    this.#wake.notify();
  }

  /** Returns the last `lines` lines, or all kept lines when negative. */
  tail(lines = -1): Uint8Array<ArrayBuffer> {
    const start = this.#tailStart(lines);
    return this.#copy(start, this.#written);
  }

  /** Returns the lines after `position`, or a note and the newest that fit into `limitBytes`. */
  since(position: number, limitBytes: number): Uint8Array<ArrayBuffer> {
    const first = Math.max(this.#written - this.#ring.length, this.#written - limitBytes);
    if (position >= first) return this.#copy(position, this.#written);
    const start = this.#lineFeed(first, this.#written) + 1;
    const note = overrunNote(start - position);
    const out = new Uint8Array(note.length + this.#written - start);
    out.set(note);
    out.set(this.#copy(start, this.#written), note.length);
    return out;
  }

  /**
   * Yields the last `lines` lines (all when negative), then new ones until `signal` is aborted or
   * the position `end` is reached. A reader that was overtaken gets a line with the number of bytes
   * that it missed.
   */
  async *follow(
    signal: AbortSignal,
    lines = -1,
    end = Infinity,
  ): AsyncGenerator<Uint8Array<ArrayBuffer>, void> {
    let position = this.#tailStart(lines);
    while (!signal.aborted && position < end) {
      if (position < this.#written - this.#ring.length) {
        const resumed = this.#oldestLine();
        yield overrunNote(resumed - position);
        position = resumed;
        continue;
      }
      if (position === this.#written) {
        await this.#wake.next(signal);
        continue;
      }
      const next = Math.min(end, this.#chunkEnd(position));
      const chunk = this.#copy(position, next);
      position = next;
      yield chunk;
    }
  }

  #appendLine(line: string): void {
    const bytes = new TextEncoder().encode(`${line}\n`);
    const limit = Math.min(MAX_LINE_BYTES, this.#sizes.maximumBytes >> 1);
    if (bytes.length <= limit) return this.#write(bytes);
    const cut = bytes.slice(0, limit);
    cut[limit - 1] = NEWLINE;
    this.#write(cut);
  }

  #write(bytes: Uint8Array): void {
    this.#reserve(bytes.length);
    const at = this.#written % this.#ring.length;
    const first = Math.min(bytes.length, this.#ring.length - at);
    this.#ring.set(bytes.subarray(0, first), at);
    this.#ring.set(bytes.subarray(first), 0);
    this.#written += bytes.length;
  }

  /** Grows the ring unless it has its maximum size or lines were already overwritten. */
  #reserve(bytes: number): void {
    const { initialBytes, maximumBytes } = this.#sizes;
    let size = Math.max(this.#ring.length, Math.min(initialBytes, maximumBytes));
    while (size < maximumBytes && this.#written + bytes > size) {
      size = Math.min(size * 2, maximumBytes);
    }
    if (size === this.#ring.length) return;
    const grown = new Uint8Array(size);
    grown.set(this.#ring.subarray(0, this.#written));
    this.#ring = grown;
  }

  /** Returns the position of the oldest whole line at which a new reader may start. */
  #oldestLine(): number {
    if (this.#written <= this.#ring.length) return 0;
    const start = this.#written - this.#ring.length + this.#sizes.gapBytes;
    return this.#lineFeed(start, this.#written) + 1;
  }

  #tailStart(lines: number): number {
    const oldest = this.#oldestLine();
    if (lines < 0) return oldest;
    let position = this.#written;
    for (let count = 0; count < lines && position > oldest; count++) {
      position--;
      while (position > oldest && this.#at(position - 1) !== NEWLINE) position--;
    }
    return position;
  }

  /** Returns the end of a chunk that starts at `position`: after a line, if one fits. */
  #chunkEnd(position: number): number {
    const end = Math.min(this.#written, position + CHUNK_BYTES);
    if (end === this.#written) return end;
    for (let at = end; at > position; at--) if (this.#at(at - 1) === NEWLINE) return at;
    return end;
  }

  #lineFeed(from: number, to: number): number {
    for (let at = from; at < to; at++) if (this.#at(at) === NEWLINE) return at;
    return to - 1;
  }

  #at(position: number): number {
    return this.#ring[position % this.#ring.length] ?? 0;
  }

  #copy(from: number, to: number): Uint8Array<ArrayBuffer> {
    const out = new Uint8Array(to - from);
    if (out.length === 0) return out;
    const at = from % this.#ring.length;
    const first = this.#ring.subarray(at, Math.min(at + out.length, this.#ring.length));
    out.set(first);
    out.set(this.#ring.subarray(0, out.length - first.length), first.length);
    return out;
  }
}

function overrunNote(bytes: number): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(`[${bytes} bytes of log lost: the reader was too slow]\n`);
}

export interface LogStoreOptions {
  /** Called with every appended line, for example to print it on the console. */
  readonly mirror?: (id: string, line: string) => void;
  readonly batches?: OutputBatches;
}

/** The logs of a node by name. A name without any lines is an empty log. */
export class LogStore {
  /** For services with many lines. `read()` and `follow()` do not wait for a batch. */
  readonly batches: OutputBatches;
  readonly #buffers = new Map<string, LogBuffer>();
  readonly #created = new Wake();
  readonly #appended = new Wake();
  readonly #listeners = new Set<(id: string, line: string) => void>();

  constructor(options: LogStoreOptions = {}) {
    this.batches = options.batches ?? new OutputBatches();
    if (options.mirror) this.#listeners.add(options.mirror);
  }

  /** The names of all logs with at least one line, sorted. */
  ids(): string[] {
    return [...this.#buffers.keys()].sort();
  }

  /** Whether the log `id` ever had a line. */
  has(id: string): boolean {
    return this.#buffers.has(id);
  }

  /** Appends one line to the log `id`. */
  append(id: string, line: string): void {
    let buffer = this.#buffers.get(id);
    if (!buffer) {
      buffer = new LogBuffer();
      this.#buffers.set(id, buffer);
      this.#created.notify();
    }
    buffer.append(line);
    this.#appended.notify();
    for (const listener of this.#listeners) listener(id, line);
  }

  /** Calls `listener` with each new line of any log, until `signal` is aborted. */
  listen(listener: (id: string, line: string) => void, signal: AbortSignal): void {
    if (signal.aborted) return;
    this.#listeners.add(listener);
    signal.addEventListener("abort", () => this.#listeners.delete(listener), { once: true });
  }

  /** The logs that have at least one line, by name. */
  get buffers(): ReadonlyMap<string, LogBuffer> {
    return this.#buffers;
  }

  /** Resolves at the next line of any log, or when `signal` is aborted. */
  appended(signal: AbortSignal): Promise<void> {
    return this.#appended.next(signal);
  }

  /** Returns a function that appends to the log `id`. */
  writer(id: string): (line: string) => void {
    return (line) => this.append(id, line);
  }

  /** Returns the last `lines` lines of the log `id`, or all when negative. */
  tail(id: string, lines = -1): Uint8Array<ArrayBuffer> {
    return this.#buffers.get(id)?.tail(lines) ?? new Uint8Array(0);
  }

  /**
   * Yields the last `lines` lines of the log `id`, or all when negative. Unlike tail(), it copies
   * one chunk at a time, so slow readers use little memory.
   */
  async *read(
    id: string,
    signal: AbortSignal,
    lines = -1,
  ): AsyncGenerator<Uint8Array<ArrayBuffer>, void> {
    await this.batches.flush();
    const buffer = this.#buffers.get(id);
    if (buffer) yield* buffer.follow(signal, lines, buffer.writtenBytes);
  }

  /** Like LogBuffer.follow(). Waits for the first line of an empty log. */
  async *follow(
    id: string,
    signal: AbortSignal,
    lines = -1,
  ): AsyncGenerator<Uint8Array<ArrayBuffer>, void> {
    using _suspended = await this.batches.suspend();
    let tail = lines;
    while (!signal.aborted) {
      const buffer = this.#buffers.get(id);
      if (buffer) return yield* buffer.follow(signal, tail);
      await this.#created.next(signal);
      // The line that created the log is new to this reader, so send it regardless of `lines`.
      tail = -1;
    }
  }
}

/**
 * Yields the lines of a byte stream, including a last one without line feed. Splits lines at 32
 * KiB to limit memory.
 */
export async function* textLines(stream: ReadableStream<Uint8Array>): AsyncGenerator<string, void> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of stream) {
    const parts = (rest + decoder.decode(chunk, { stream: true })).split("\n");
    rest = parts.pop() ?? "";
    for (const part of parts) yield part.endsWith("\r") ? part.slice(0, -1) : part;
    while (rest.length > MAX_LINE_BYTES) {
      yield rest.slice(0, MAX_LINE_BYTES);
      rest = rest.slice(MAX_LINE_BYTES);
    }
  }
  rest += decoder.decode();
  if (rest) yield rest;
}
