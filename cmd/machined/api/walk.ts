/** Walks directories for the API. */
import type { Stats } from "node:fs";
import { lstat, open, readlink, realpath } from "node:fs/promises";
import { basename, join } from "node:path/posix";
import { type DirectoryPart, readNames } from "$ffi/fd.ts";
import { absolutePath, type BlockingCalls, errorText, fileError, OPEN_FLAGS } from "./open_file.ts";

/** An entry found by `walk`. */
export interface WalkEntry {
  readonly path: string;
  /** The path relative to the root of the walk; `.` for the root if it is a directory. */
  readonly relative: string;
  /** 0 for the root. */
  readonly depth: number;
  /** Undefined if lstat(2) failed. */
  readonly stats?: Stats;
  /** The target of a symbolic link. */
  readonly link?: string;
  /** The error for this entry. */
  readonly error?: string;
  /** Set for the second visit of a directory, after its content. */
  readonly leaving?: true;
}

export interface WalkOptions {
  readonly calls: BlockingCalls;
  readonly signal: AbortSignal;
  /** Maximum depth. Default: no limit. */
  readonly maxDepth?: number;
  /** Maximum number of names in memory, apart from 100 per directory. Default: 50,000. */
  readonly maxNames?: number;
  /** Whether to inspect several entries at once. That is faster, but their `stats` can be old. */
  readonly readsAhead?: boolean;
}

/** Every directory is read in parts of at least this many names. */
const MIN_NAMES = 100;
const READ_AHEAD = 16;

interface Level extends DirectoryPart {
  readonly entry: WalkEntry;
  /** Number of names that were inspected. */
  inspected: number;
  /** Entries that were inspected, but not visited yet. */
  ahead: WalkEntry[];
}

/**
 * Visits `root` and everything in it, sorted by name, without following links. Visits each
 * directory a second time after its content. Directories with too many names for the memory of PID
 * 1 are read in parts, and only each part is sorted.
 * @throws {ConnectError} if the root cannot be read
 */
export async function* walk(root: string, options: WalkOptions): AsyncGenerator<WalkEntry, void> {
  const { calls, signal, maxDepth = Infinity, maxNames = 50_000 } = options;
  const first = await rootEntry(calls, root);
  yield first;
  const levels: Level[] = [];
  if (isDirectory(first) && maxDepth > 0) yield* enter(first);
  for (let level = levels.at(-1); level && !signal.aborted; level = levels.at(-1)) {
    if (level.ahead.length === 0) level.ahead = await inspectNext(level);
    const entry = level.ahead.shift();
    if (entry === undefined) {
      levels.pop();
      if (level.next === undefined) yield { ...level.entry, leaving: true };
      else yield* enter(level.entry, level.next);
      continue;
    }
    yield entry;
    if (!isDirectory(entry)) continue;
    if (entry.depth < maxDepth) yield* enter(entry);
    else yield { ...entry, leaving: true };
  }

  function inspectNext(level: Level): Promise<WalkEntry[]> {
    const { entry: { path, relative, depth }, inspected } = level;
    level.inspected += options.readsAhead ? READ_AHEAD : 1;
    return Promise.all(
      level.names.slice(inspected, level.inspected).map((name) =>
        inspect(calls, { path: join(path, name), relative: join(relative, name), depth: depth + 1 })
      ),
    );
  }

  async function* enter(entry: WalkEntry, position?: bigint): AsyncGenerator<WalkEntry, void> {
    const held = levels.reduce((sum, { names }) => sum + names.length, 0);
    const limit = Math.max(MIN_NAMES, maxNames - held);
    let part: DirectoryPart = { names: [] };
    try {
      const read = () => readPart(entry.path, limit, position);
      part = await calls.run(`list "${entry.path}"`, read);
    } catch (error) {
      const { path, relative, depth } = entry;
      yield { path, relative, depth, error: errorText("list", path, error) };
    }
    levels.push({ ...part, entry, names: part.names.toSorted(), inspected: 0, ahead: [] });
  }
}

/** Opens the directory for each part, so that a deep walk does not need many descriptors. */
async function readPart(path: string, limit: number, position?: bigint): Promise<DirectoryPart> {
  const handle = await open(path, OPEN_FLAGS);
  try {
    return await readNames(handle.fd, limit, position);
  } finally {
    await handle.close();
  }
}

async function rootEntry(calls: BlockingCalls, root: string): Promise<WalkEntry> {
  // Clients of 0.9 can omit the first slash.
  const wanted = absolutePath("list", root.startsWith("/") ? root : `/${root}`);
  try {
    const path = await calls.run(`list "${root}"`, () => realpath(wanted));
    const stats = await calls.run(`list "${root}"`, () => lstat(path));
    return { path, relative: stats.isDirectory() ? "." : basename(path), depth: 0, stats };
  } catch (error) {
    throw fileError("list", root, error);
  }
}

async function inspect(
  calls: BlockingCalls,
  where: { path: string; relative: string; depth: number },
): Promise<WalkEntry> {
  const { path } = where;
  try {
    const stats = await calls.run(`inspect "${path}"`, () => lstat(path));
    if (!stats.isSymbolicLink()) return { ...where, stats };
    return { ...where, stats, link: await calls.run(`inspect "${path}"`, () => readlink(path)) };
  } catch (error) {
    return { ...where, error: errorText("inspect", path, error) };
  }
}

function isDirectory(entry: WalkEntry): boolean {
  return entry.stats?.isDirectory() ?? false;
}

const TYPE_MASK = 0o170000;

/** The type bits of Go's os.FileMode, which the API uses instead of st_mode. */
const GO_TYPES: Record<number, number> = {
  0o040000: 2 ** 31, // directory
  0o120000: 2 ** 27, // symbolic link
  0o060000: 2 ** 26, // block device
  0o020000: 2 ** 26 + 2 ** 21, // character device
  0o010000: 2 ** 25, // named pipe
  0o140000: 2 ** 24, // socket
};

/** Converts st_mode to Go's os.FileMode. */
export function goFileMode(mode: number): number {
  let bits = (mode & 0o777) + (GO_TYPES[mode & TYPE_MASK] ?? 0);
  if (mode & 0o4000) bits += 2 ** 23;
  if (mode & 0o2000) bits += 2 ** 22;
  if (mode & 0o1000) bits += 2 ** 20;
  return bits;
}
