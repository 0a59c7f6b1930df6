/** Opens files for the API without blocking PID 1. */
import { Code, ConnectError } from "@connectrpc/connect";
import { constants, type Stats } from "node:fs";
import { type FileHandle, lstat, open, readFile, readlink, realpath } from "node:fs/promises";
import { join, normalize } from "node:path/posix";
import { afterRunning } from "$lib/clock/mod.ts";
import { type MountInfo, mountOf, parseMountinfo } from "$lib/procfs/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";

const CHUNK_BYTES = 64 * 1024;

// Without O_NONBLOCK, open() would hang if the file was replaced by a FIFO after stat().
export const OPEN_FLAGS = constants.O_RDONLY | constants.O_NONBLOCK | constants.O_NOFOLLOW |
  constants.O_NOCTTY;

/** A file found by `walk`. Its path contains no symbolic links. */
export interface KnownFile {
  readonly stats: Stats;
  readonly mounts: readonly MountInfo[];
}

/**
 * Opens the regular file at `path`. Follows symbolic links.
 * @throws {ConnectError} if it is not a regular file, is on the deny list, or hangs
 */
export async function openRegular(
  calls: BlockingCalls,
  path: string,
  known?: KnownFile,
): Promise<OpenFile> {
  const wanted = absolutePath("read", path);
  const what = `read "${path}"`;
  try {
    const real = known ? wanted : await calls.run(what, () => realpath(wanted));
    const mounts = known?.mounts ?? await mountTable(calls);
    const before = known?.stats ?? await calls.run(what, () => lstat(real));
    mustBeReadable(path, real, before, mounts);
    const handle = await calls.run(what, () => open(real, OPEN_FLAGS), closeQuietly);
    try {
      return await checkOpened({ calls, path, handle, before, mounts });
    } catch (error) {
      closeQuietly(handle);
      throw error;
    }
  } catch (error) {
    throw fileError("read", path, error);
  }
}

/** Reads the current mounts. */
export async function mountTable(calls: BlockingCalls): Promise<MountInfo[]> {
  const table = "/proc/self/mountinfo";
  return parseMountinfo(await calls.run(`read "${table}"`, () => readFile(table, "utf8")));
}

/** Checks the open file again, because the path may have been replaced since the first check. */
async function checkOpened(
  { calls, path, handle, before, mounts }: {
    calls: BlockingCalls;
    path: string;
    handle: FileHandle;
    before: Stats;
    mounts: readonly MountInfo[];
  },
): Promise<OpenFile> {
  const what = `read "${path}"`;
  const stats = await calls.run(what, () => handle.stat());
  const real = await calls.run(what, () => readlink(`/proc/self/fd/${handle.fd}`));
  mustBeReadable(path, real, stats, mounts);
  if (stats.dev !== before.dev || stats.ino !== before.ino) {
    throw new ConnectError(
      `Cannot ${what}: the file was just replaced`,
      Code.Aborted,
    );
  }
  return new OpenFile({ calls, path, handle, stats, unsized: isUnsized(real, mounts) });
}

function mustBeReadable(
  path: string,
  real: string,
  stats: Stats,
  mounts: readonly MountInfo[],
): void {
  const fault = stats.isFile()
    ? refusal(real, mounts)
    : `it is ${kindOf(stats)}, not a regular file`;
  if (fault) throw new ConnectError(`Cannot read "${path}": ${fault}`, Code.InvalidArgument);
}

function kindOf(stats: Stats): string {
  if (stats.isDirectory()) return "a directory";
  if (stats.isFIFO()) return "a named pipe";
  if (stats.isSocket()) return "a socket";
  if (stats.isSymbolicLink()) return "a symbolic link";
  return "a device";
}

class OpenFile {
  readonly stats: Stats;
  /** Whether the size in `stats` is meaningless, as in procfs. */
  readonly unsized: boolean;
  readonly #parts: { calls: BlockingCalls; path: string; handle: FileHandle };
  #reading = false;
  #closing = false;
  #closed = false;

  constructor(
    { stats, unsized, ...parts }: {
      calls: BlockingCalls;
      path: string;
      handle: FileHandle;
      stats: Stats;
      unsized: boolean;
    },
  ) {
    this.stats = stats;
    this.unsized = unsized;
    this.#parts = parts;
  }

  /** Returns the content in new buffers of up to 64 KiB. */
  async *chunks(): AsyncGenerator<Uint8Array<ArrayBuffer>, void> {
    for (;;) {
      const bytes = await this.#read();
      if (bytes.length === 0) return;
      yield bytes;
    }
  }

  /** Closes the file after the current read. Further calls have no effect. */
  close(): void {
    this.#closing = true;
    // The descriptor number could be reused for another file before the current read starts.
    if (this.#reading || this.#closed) return;
    this.#closed = true;
    closeQuietly(this.#parts.handle);
  }

  async #read(): Promise<Uint8Array<ArrayBuffer>> {
    const { calls, path, handle } = this.#parts;
    if (this.#closing) return new Uint8Array(0);
    const buffer = new Uint8Array(CHUNK_BYTES);
    const reading = async (): Promise<{ bytesRead: number }> => {
      // The file may have been closed while this read was queued.
      if (this.#closing) return { bytesRead: 0 };
      this.#reading = true;
      try {
        return await handle.read(buffer, 0, CHUNK_BYTES, null);
      } finally {
        this.#reading = false;
        if (this.#closing) this.close();
      }
    };
    try {
      const { bytesRead } = await calls.run(`read "${path}"`, reading);
      return buffer.subarray(0, bytesRead);
    } catch (error) {
      throw fileError("read", path, error);
    }
  }
}

function closeQuietly(handle: FileHandle): void {
  handle.close().catch(() => {});
}

/** Deadline for a file operation. */
const FILE_DEADLINE_MS = 5_000;
/**
 * Maximum number of concurrent file operations, including hanging ones. The API has three queues
 * with this limit, and all of machined shares the 32 threads of the runtime.
 */
const MAX_FILE_OPERATIONS = 6;

/**
 * Runs file operations on the threads of the runtime, with a deadline. A system call that hangs
 * cannot be cancelled, so its operation counts against the limit until it returns. A hanging
 * filesystem can therefore block other file operations of the API, but not the rest of the process.
 */
export class BlockingCalls {
  readonly #waiting: (() => void)[] = [];
  #running = 0;

  constructor(
    readonly options: { readonly deadlineMs?: number; readonly maximum?: number } = {},
  ) {}

  get running(): number {
    return this.#running;
  }

  /** Number of operations that have not started yet. */
  get waiting(): number {
    return this.#waiting.length;
  }

  /**
   * Returns the result of `start`. `onLate` gets a result that arrives after the deadline, to close
   * it.
   * @throws {ConnectError} DeadlineExceeded with `what` after the deadline, which includes the time
   * in the queue
   */
  run<T>(what: string, start: () => Promise<T>, onLate?: (value: T) => void): Promise<T> {
    const { deadlineMs = FILE_DEADLINE_MS } = this.options;
    return new Promise((resolve, reject) => {
      let late = false;
      const begin = () => {
        const ended = (async () => await start())().finally(() => {
          cancel();
          this.#leave();
        });
        ended.then((value) => late ? onLate?.(value) : resolve(value), reject);
      };
      const cancel = afterRunning(deadlineMs, () => {
        late = true;
        // Otherwise, the queue would grow while a filesystem hangs.
        const place = this.#waiting.indexOf(begin);
        if (place >= 0) this.#waiting.splice(place, 1);
        const state = `no response within ${formatDuration(deadlineMs)}`;
        reject(new ConnectError(`Cannot ${what}: ${state}`, Code.DeadlineExceeded));
      });
      this.#enter(begin);
    });
  }

  #enter(begin: () => void): void {
    if (this.#running >= (this.options.maximum ?? MAX_FILE_OPERATIONS)) {
      this.#waiting.push(begin);
      return;
    }
    this.#running++;
    begin();
  }

  #leave(): void {
    this.#running--;
    const next = this.#waiting.shift();
    if (next) this.#enter(next);
  }
}

/** The status code and message for each errno. */
const SYSTEM_ERRORS: Record<string, [Code, string]> = {
  ENOENT: [Code.NotFound, "no such file or directory"],
  ENOTDIR: [Code.NotFound, "a component of the path is not a directory"],
  ENAMETOOLONG: [Code.InvalidArgument, "the path or one of its components is too long"],
  ELOOP: [Code.InvalidArgument, "too many symbolic links"],
  EACCES: [Code.PermissionDenied, "permission denied"],
  EPERM: [Code.PermissionDenied, "operation not permitted"],
  EISDIR: [Code.InvalidArgument, "it is a directory"],
  EIO: [Code.DataLoss, "input/output error"],
  EINVAL: [Code.InvalidArgument, "invalid argument"],
  EAGAIN: [Code.Unavailable, "no data is available to read"],
  ENXIO: [Code.Unavailable, "no such device"],
  ESTALE: [Code.Unavailable, "stale file handle"],
};

/** Converts `error` to a status such as `Cannot read "/x": no such file or directory`. */
export function fileError(operation: string, path: string, error: unknown): ConnectError {
  if (error instanceof ConnectError) return error;
  const name = (error as { code?: unknown } | null)?.code;
  const [code, text] = SYSTEM_ERRORS[String(name)] ?? [Code.Unknown, String(name ?? error)];
  return new ConnectError(
    `Cannot ${operation} "${path}": ${text}`,
    code,
    undefined,
    undefined,
    error,
  );
}

/** Returns the text for the `error` field of an entry. */
export function errorText(operation: string, path: string, error: unknown): string {
  return fileError(operation, path, error).rawMessage;
}

/**
 * Returns why the regular file at `path` (absolute, without links) must not be opened, or
 * undefined. Checks the type of the mounted filesystem, so it also works for a second mount of
 * procfs.
 */
export function refusal(path: string, mounts: readonly MountInfo[]): string | undefined {
  const mount = mountOf(path, mounts);
  if (!mount) return undefined;
  if (REFUSED_FILESYSTEMS.has(mount.type)) {
    return `files on ${mount.type} are not readable through the API`;
  }
  if (mount.type !== "proc") return undefined;
  const inside = join(mount.root, path.slice(mount.target.length)).replace(/\/$/, "");
  if (!REFUSED_PROC_FILES.some((pattern) => pattern.test(inside))) return undefined;
  return `the proc file ${inside.slice(inside.lastIndexOf("/") + 1)} is not readable through the ` +
    "API";
}

/** Returns whether the size from stat(2) is meaningless for the file at `path`. */
export function isUnsized(path: string, mounts: readonly MountInfo[]): boolean {
  return UNSIZED_FILESYSTEMS.has(mountOf(path, mounts)?.type ?? "");
}

/**
 * Returns `path` without `.`, `..` and trailing slashes.
 * @throws {ConnectError} InvalidArgument if it is relative, too long or contains a NUL byte
 */
export function absolutePath(operation: string, path: string): string {
  const refuse = (state: string) => {
    const shown = path.length > 128 ? `${path.slice(0, 128)}…` : path;
    return new ConnectError(
      `Cannot ${operation} ${JSON.stringify(shown)}: ${state}`,
      Code.InvalidArgument,
    );
  };
  if (!path.startsWith("/")) throw refuse("the path must be absolute");
  if (path.includes("\0")) throw refuse("the path contains a NUL byte");
  if (new TextEncoder().encode(path).length >= MAX_PATH_BYTES) throw refuse("the path is too long");
  const plain = normalize(path);
  return plain.length > 1 && plain.endsWith("/") ? plain.slice(0, -1) : plain;
}

/** Filesystems with regular files that block when read, or whose reads have side effects. */
const REFUSED_FILESYSTEMS: ReadonlySet<string> = new Set(["tracefs", "debugfs"]);

/** Regular files in procfs that block, expose memory, or are as large as the address space. */
const REFUSED_PROC_FILES = [
  /^\/kmsg$/,
  /^\/kcore$/,
  /^\/vmcore$/,
  /^\/(\d+|self|thread-self)(\/task\/\d+)?\/(mem|pagemap)$/,
];

/** Filesystems that report no real file sizes, so files must be read to get their size. */
const UNSIZED_FILESYSTEMS: ReadonlySet<string> = new Set([
  "proc",
  "sysfs",
  "cgroup",
  "cgroup2",
  "securityfs",
  "configfs",
  "fusectl",
  "pstore",
]);

/** PATH_MAX of the kernel, including the terminating NUL. */
const MAX_PATH_BYTES = 4096;
