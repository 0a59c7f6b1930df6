/**
 * Receives large responses without leaving garbage behind. V8 frees buffers late, because they are
 * outside of its heap, so a few large objects would otherwise add hundreds of megabytes.
 */

export type Body = ReadableStream<Uint8Array> | AsyncIterable<Uint8Array> | Iterable<Uint8Array>;

const CHUNK_BYTES = 64 * 1024;
/** etcd stores at most 1.5 MiB per object by default, which is up to 13 MB of JSON. */
const MAX_BYTES = 32 * 1024 * 1024;

/** Yields the chunks of a body. Each one is valid only until the next one is requested. */
export async function* chunksOf(body: Body): AsyncGenerator<Uint8Array, void> {
  const reader = reusingReader(body);
  if (!reader) return yield* body;
  try {
    for (let buffer = new ArrayBuffer(CHUNK_BYTES);;) {
      const { done, value } = await reader.read(new Uint8Array(buffer));
      if (done) return;
      yield value;
      buffer = value.buffer;
    }
  } finally {
    await reader.cancel().catch(() => {});
  }
}

function reusingReader(body: Body): ReadableStreamBYOBReader | undefined {
  try {
    return body instanceof ReadableStream ? body.getReader({ mode: "byob" }) : undefined;
  } catch {
    // Only byte streams have such a reader.
    return undefined;
  }
}

/** A growing buffer for the JSON of one object. Disposing of it frees the memory at once. */
export class ByteBuffer implements Disposable {
  #buffer = new ArrayBuffer(0);
  #length = 0;

  /** The content. It is valid until the buffer changes. */
  get bytes(): Uint8Array {
    return new Uint8Array(this.#buffer, 0, this.#length);
  }

  /** @throws {Error} if the content gets larger than any Kubernetes object */
  append(bytes: Uint8Array): void {
    const length = this.#length + bytes.length;
    if (length > MAX_BYTES) throw new Error(`an object is larger than ${MAX_BYTES / 2 ** 20} MiB`);
    if (length > this.#buffer.byteLength) {
      this.#buffer = this.#buffer.transfer(Math.ceil(1.5 * length));
    }
    new Uint8Array(this.#buffer).set(bytes, this.#length);
    this.#length = length;
  }

  clear(): void {
    this.#length = 0;
  }

  [Symbol.dispose](): void {
    this.#buffer = this.#buffer.transfer(0);
    this.clear();
  }
}
