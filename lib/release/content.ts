/** Reads files in blocks, and sends them over HTTP. */
import { Buffer } from "node:buffer";

/** The size of one read. Each download keeps a few blocks in memory. */
export const BLOCK_BYTES = 256 * 1024;

/** A file, or a part of one. */
export interface Content {
  readonly size: number;
  /** Returns the bytes at an offset: at least one, and at most a block. */
  read(at: number): Uint8Array;
}

const spareBlocks: ArrayBufferLike[] = [];

/** Lets the next read overwrite a block. The garbage collector would let 200 MB of them pile up. */
export function reuseBlock({ buffer }: Uint8Array): void {
  if (buffer.byteLength === BLOCK_BYTES) spareBlocks.push(buffer);
}

/** Returns a block, or less at the end of the file. Synchronous, so that readers can share it. */
export function readBlock(file: Deno.FsFile, at: number): Uint8Array {
  const block = new Uint8Array(spareBlocks.pop() ?? new ArrayBuffer(BLOCK_BYTES));
  file.seekSync(at, Deno.SeekMode.Start);
  let size = 0;
  for (let count; (count = file.readSync(block.subarray(size)));) size += count;
  return block.subarray(0, size);
}

function* blocks(content: Content, at: number, end: number): Generator<Uint8Array> {
  while (at < end) {
    const block = content.read(at).subarray(0, end - at);
    if (block.length === 0) {
      throw new RangeError(`Cannot read at offset ${at}: unexpected end of file`);
    }
    at += block.length;
    yield block;
  }
}

/** Returns all bytes of a small file. */
export function readAll(content: Content): Buffer<ArrayBuffer> {
  const parts = [...blocks(content, 0, content.size)];
  const whole = Buffer.concat(parts);
  parts.forEach(reuseBlock);
  return whole;
}

/** Answers GET or HEAD, also for one range. If a read fails, the client gets a short body. */
export async function fileResponse(
  request: Request,
  content: Content,
  onError: (error: Error) => void,
  more: Readonly<Record<string, string>> = {},
): Promise<Response> {
  const { size } = content;
  const [, first, last] = /^bytes=(\d*)-(\d*)$/.exec(request.headers.get("range") ?? "") ?? [];
  const start = first ? Number(first) : last ? Math.max(0, size - Number(last)) : 0;
  const end = first && last ? Math.min(size, Number(last) + 1) : size;
  const isRange = Boolean(first || last);
  if (isRange && start >= end) {
    return new Response(null, { status: 416, headers: { "content-range": `bytes */${size}` } });
  }
  const headers = {
    "content-type": "application/octet-stream",
    "content-length": `${end - start}`,
    "accept-ranges": "bytes",
    // Deno would compress JSON, and drop its length.
    "cache-control": "no-transform",
    ...isRange && { "content-range": `bytes ${start}-${end - 1}/${size}` },
    ...more,
  };
  function* body() {
    try {
      yield* blocks(content, start, end);
    } catch (error) {
      onError(error as Error);
    }
  }
  const stream = request.method === "HEAD" ? null : ReadableStream.from(body());
  return new Response(stream, { status: isRange ? 206 : 200, headers });
}
