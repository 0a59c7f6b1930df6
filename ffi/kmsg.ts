/**
 * The kernel log: reading and writing records.
 *
 * @module
 */
import { Fd, O } from "./fd.ts";
import type { FdPoller } from "./poller.ts";

const KMSG = "/dev/kmsg";
/**
 * Size of the largest record with its dictionary. Reading into a smaller buffer fails with EINVAL.
 */
const RECORD_BYTES = 8192;
/** The kernel rejects lines above about 1000 bytes, and returns at most 2048 bytes for each. */
const LINE_BYTES = 900;

/** Syslog severities. */
const LEVELS = {
  emergency: 0,
  alert: 1,
  critical: 2,
  error: 3,
  warning: 4,
  notice: 5,
  info: 6,
  debug: 7,
} as const;

/** A reader of the kernel log that starts at the oldest record. Declare it with `using`. */
export class KernelLogReader implements Disposable {
  readonly #file = Fd.open(KMSG, O.RDONLY | O.NONBLOCK);

  /**
   * Returns the next record in the kernel's format, or undefined when there is none yet.
   * @throws {SyscallError} EPIPE, once, when unread records were overwritten.
   */
  read(): Uint8Array<ArrayBuffer> | undefined {
    const buffer = new Uint8Array(RECORD_BYTES);
    const count = this.#file.read(buffer);
    return count === undefined ? undefined : buffer.subarray(0, count);
  }

  /** Resolves when there is a record to read. @throws the reason of `signal`. */
  ready(poller: FdPoller, signal?: AbortSignal): Promise<void> {
    return poller.readable(this.#file, signal);
  }

  [Symbol.dispose](): void {
    this.#file.close();
  }
}

/** A writer to the kernel log. Declare it with `using`. */
export class KernelLogWriter implements Disposable {
  readonly #file = Fd.open(KMSG, O.WRONLY);

  /** Writes each line of `text` as a record. Lines that are too long are truncated. */
  write(text: string, level: keyof typeof LEVELS = "info"): void {
    // Facility 1 is user-level messages. 0 is reserved for the kernel.
    const prefix = `<${(1 << 3) | LEVELS[level]}>`;
    for (const line of text.split("\n")) {
      if (line === "") continue;
      // Without a newline, readers would see the record only after the next one.
      this.#file.write(new TextEncoder().encode(`${prefix}${truncate(line)}\n`));
    }
  }

  [Symbol.dispose](): void {
    this.#file.close();
  }
}

/**
 * Truncates a line to the size of a record. The kernel escapes backslashes and all bytes outside
 * printable ASCII as `\xNN`, so each counts as four.
 */
function truncate(line: string): string {
  let left = LINE_BYTES;
  let end = 0;
  for (const character of line) {
    const plain = /^[ -[\]-~]$/.test(character);
    left -= plain ? 1 : 4 * new TextEncoder().encode(character).length;
    if (left < 0) break;
    end += character.length;
  }
  return line.slice(0, end);
}
