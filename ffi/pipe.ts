/**
 * Web streams over non-blocking file descriptors, and named pipes.
 *
 * @module
 */
import { Fd, O } from "./fd.ts";
import { check, cString, libc } from "./libc.ts";
import type { FdPoller } from "./poller.ts";

const CHUNK_BYTES = 65536;

/**
 * Returns a stream that reads `fd` to its end. The stream closes `fd`, also when it is cancelled.
 */
export function readableStream(
  fd: Fd,
  poller: FdPoller,
  { last }: { /** Ends the stream after the data that can be read now. */ last?: AbortSignal } = {},
): ReadableStream<Uint8Array<ArrayBuffer>> {
  const buffer = new Uint8Array(CHUNK_BYTES);
  const stop = new AbortController();
  const signal = last ? AbortSignal.any([stop.signal, last]) : stop.signal;
  return new ReadableStream({
    async pull(controller) {
      try {
        const count = await readSome(fd, buffer, poller, signal).catch((error) => {
          if (!last?.aborted || stop.signal.aborted) throw error;
          return fd.read(buffer) ?? 0;
        });
        if (count > 0) return controller.enqueue(buffer.slice(0, count));
        controller.close();
        fd.close();
      } catch (error) {
        fd.close();
        // After cancel() there is no reader to report an error to.
        if (!stop.signal.aborted) throw error;
      }
    },
    cancel() {
      stop.abort();
      fd.close();
    },
  }, { highWaterMark: 0 });
}

/**
 * Returns a stream that writes to `fd` at the speed of its reader. Closing the stream closes `fd`.
 */
export function writableStream(fd: Fd, poller: FdPoller): WritableStream<Uint8Array<ArrayBuffer>> {
  return new WritableStream({
    // The stream calls abort() only after the pending write, but aborts `signal` at once.
    async write(chunk, { signal }) {
      try {
        await writeAll(fd, chunk, poller, signal);
      } catch (error) {
        fd.close();
        throw error;
      }
    },
    close() {
      fd.close();
    },
    abort() {
      fd.close();
    },
  });
}

async function readSome(
  fd: Fd,
  buffer: Uint8Array<ArrayBuffer>,
  poller: FdPoller,
  signal: AbortSignal,
): Promise<number> {
  for (;;) {
    const count = fd.read(buffer);
    if (count !== undefined) return count;
    await poller.readable(fd, signal);
  }
}

async function writeAll(
  fd: Fd,
  bytes: Uint8Array<ArrayBuffer>,
  poller: FdPoller,
  signal: AbortSignal,
): Promise<void> {
  for (let done = 0; done < bytes.length;) {
    const count = fd.write(bytes.subarray(done));
    if (count === undefined) await poller.writable(fd, signal);
    else done += count;
  }
}

const c = libc({
  // int mkfifo(const char *pathname, mode_t mode)
  mkfifo: { parameters: ["buffer", "u32"], result: "i32" },
});

/** The reading end of a named pipe. */
export interface Fifo {
  readonly path: string;
  /**
   * Data from all writers. It does not end before finish(), even when all writers have closed the
   * pipe.
   */
  readonly readable: ReadableStream<Uint8Array<ArrayBuffer>>;
  /** Makes `readable` end when the last writer closes the pipe. */
  finish(): void;
  /** Makes `readable` end with the data written so far, although there may be writers. */
  cut(): void;
}

/**
 * Creates and opens a named pipe with mode 0600. @throws {SyscallError} EEXIST and as mkfifo(3).
 */
export function makeFifo(path: string, poller: FdPoller): Fifo {
  check("mkfifo", c.symbols.mkfifo(cString(path), 0o600), path);
  const reader = Fd.open(path, O.RDONLY | O.NONBLOCK);
  // Without a writer, read(2) returns end-of-file.
  const writer = Fd.open(path, O.WRONLY | O.NONBLOCK);
  const last = new AbortController();
  return {
    path,
    readable: readableStream(reader, poller, { last: last.signal }),
    finish: () => writer.close(),
    cut: () => last.abort(),
  };
}
