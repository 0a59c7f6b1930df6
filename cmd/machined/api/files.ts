/** `List`, `DiskUsage`, `Read` and `Copy`. */
import { Code, ConnectError } from "@connectrpc/connect";
import { createTarPacker, type TarPackController } from "modern-tar";
import type { Stats } from "node:fs";
import type { MountInfo } from "$lib/procfs/mod.ts";
import { type DiskUsageRequest, ListRequest_Type } from "$proto/machine/machine_pb.ts";
import type { MachineApi } from "./handlers.ts";
import {
  absolutePath,
  type BlockingCalls,
  errorText,
  mountTable,
  openRegular,
} from "./open_file.ts";
import { goFileMode, walk, type WalkEntry } from "./walk.ts";

/** How long `List` collects entries. Otherwise each directory costs a write here and in apid. */
const BATCH_MS = 10;

/** Streams the entries of a directory, optionally with those of its subdirectories. */
export function listApi({ calls }: FilesDeps): MachineApi<"list"> {
  return {
    async *list({ root, recurse, recursionDepth, types }, { signal }) {
      const options = { calls, signal, readsAhead: true, ...depth(recurse, recursionDepth) };
      const batch: ReturnType<typeof fileInfo>[] = [];
      let sentMs = -Infinity;
      for await (const entry of walk(root, options)) {
        if (!entry.leaving && isWanted(entry.stats, types)) batch.push(fileInfo(entry));
        if (performance.now() - sentMs < BATCH_MS) continue;
        yield* batch.splice(0);
        sentMs = performance.now();
      }
      yield* batch;
    },
  };
}

/** Returns the depth of the walk: one level without `recurse`, all levels if no depth is given. */
function depth(recurse: boolean, recursionDepth: number): { maxDepth?: number } {
  if (!recurse) return { maxDepth: 1 };
  return recursionDepth > 0 ? { maxDepth: recursionDepth } : {};
}

/** Entries without `stats` always match, because they report an error. */
function isWanted(stats: Stats | undefined, types: readonly ListRequest_Type[]): boolean {
  if (!stats || types.length === 0) return true;
  return types.some((type) => {
    if (type === ListRequest_Type.DIRECTORY) return stats.isDirectory();
    if (type === ListRequest_Type.SYMLINK) return stats.isSymbolicLink();
    return type === ListRequest_Type.REGULAR && stats.isFile();
  });
}

function fileInfo({ path, relative, stats, link = "", error = "" }: WalkEntry) {
  return {
    name: path,
    relativeName: relative,
    error,
    link,
    ...stats && {
      size: BigInt(stats.size),
      mode: goFileMode(stats.mode),
      modified: BigInt(Math.floor(stats.mtimeMs / 1000)),
      isDir: stats.isDirectory(),
      uid: stats.uid,
      gid: stats.gid,
    },
  };
}

export interface FilesDeps {
  readonly calls: BlockingCalls;
}

/** Streams the content of a regular file. */
export function readApi({ calls }: FilesDeps): MachineApi<"read"> {
  return {
    async *read({ path }, { signal }) {
      const file = await openRegular(calls, path);
      // If the client disconnects, this generator may never run again.
      signal.addEventListener("abort", () => file.close());
      try {
        for await (const bytes of file.chunks()) yield { bytes };
      } finally {
        file.close();
      }
    },
  };
}

/**
 * Streams sizes, that of a directory after its content. A missing path does not affect the others.
 */
export function diskUsageApi({ calls }: FilesDeps): MachineApi<"diskUsage"> {
  return {
    async *diskUsage(request, { signal }) {
      for (const path of request.paths) {
        try {
          yield* usage(walk(path, { calls, signal, readsAhead: true }), request);
        } catch (error) {
          yield { name: path, relativeName: path, error: errorText("measure", path, error) };
        }
      }
    },
  };
}

/** Returns the requested sizes. The size of an entry counts for all directories above it. */
async function* usage(entries: AsyncIterable<WalkEntry>, wanted: DiskUsageRequest) {
  const sizes: number[] = [];
  for await (const entry of entries) {
    const { path: name, relative: relativeName, depth, stats } = entry;
    if (!stats) {
      yield { name, relativeName, error: entry.error ?? "" };
      continue;
    }
    const isDir = stats.isDirectory();
    if (isDir && !entry.leaving) {
      sizes[depth] = stats.size;
      continue;
    }
    const size = isDir ? sizes[depth] ?? 0 : fileBytes(entry);
    if (depth > 0) sizes[depth - 1] = (sizes[depth - 1] ?? 0) + size;
    if (isShown({ size, depth, isDir }, wanted)) yield { name, relativeName, size: BigInt(size) };
  }
}

/** Ignores the size of /proc/kcore, which is that of the address space. */
function fileBytes({ path, stats }: WalkEntry): number {
  return path === "/proc/kcore" ? 0 : Math.max(0, stats?.size ?? 0);
}

function isShown(
  { size, depth, isDir }: { size: number; depth: number; isDir: boolean },
  { recursionDepth, all, threshold }: DiskUsageRequest,
): boolean {
  if (recursionDepth > 0 && depth >= recursionDepth) return false;
  // The requested path itself is shown even if it is a file.
  if (!isDir && !all && depth > 0) return false;
  if (threshold > 0n && size < threshold) return false;
  return !(threshold < 0n && size > -threshold);
}

/** Maximum number of concurrent archives. Each can buffer some megabytes for a slow client. */
export const MAX_COPIES = 4;
/**
 * Maximum size of files from procfs and similar filesystems, which must be read to get their size.
 */
const MAX_UNSIZED_BYTES = 1024 * 1024;
/** Maximum number of reported errors. */
const MAX_FAULTS = 100;

/**
 * Streams a file or directory as tar.gz. The last message lists the files that could not be read.
 */
export function copyApi({ calls }: FilesDeps): MachineApi<"copy"> {
  let copies = 0;
  return {
    async *copy({ rootPath }, { signal }) {
      // Without a path, walk() would visit the whole filesystem.
      const root = absolutePath("copy", rootPath);
      if (copies >= MAX_COPIES) {
        const state = `${MAX_COPIES} copies are already running`;
        throw new ConnectError(`Cannot copy "${rootPath}": ${state}`, Code.ResourceExhausted);
      }
      copies++;
      const over = new AbortController();
      const stop = AbortSignal.any([signal, over.signal]);
      const entries = walk(root, { calls, signal: stop });
      const faults: string[] = [];
      try {
        // Reads the first entry now, so that an invalid root is an error and not an empty archive.
        const first = await entries.next();
        if (first.done) return;
        const { readable, controller } = createTarPacker();
        const mounts = await mountTable(calls);
        const packing = pack({ calls, mounts, controller, first: first.value, entries, faults });
        packing.catch((error) => controller.error(error));
        stop.addEventListener("abort", () => controller.error(stop.reason));
        for await (const bytes of readable.pipeThrough(new CompressionStream("gzip"))) {
          yield { bytes };
        }
        await packing;
        for (const error of faults) yield { metadata: { error } };
      } finally {
        over.abort();
        copies--;
      }
    },
  };
}

interface Packing extends FilesDeps {
  readonly mounts: readonly MountInfo[];
  readonly controller: TarPackController;
  readonly first: WalkEntry;
  readonly entries: AsyncIterable<WalkEntry>;
  readonly faults: string[];
}

async function pack({ first, entries, faults, ...packing }: Packing): Promise<void> {
  const note = (error: string) => {
    if (faults.length < MAX_FAULTS) faults.push(error);
  };
  const add = async (entry: WalkEntry) => {
    if (entry.leaving) return;
    if (entry.error) return note(entry.error);
    await packEntry({ ...packing, entry, note });
  };
  await add(first);
  for await (const entry of entries) await add(entry);
  packing.controller.finalize();
}

interface EntryPacking extends FilesDeps {
  readonly mounts: readonly MountInfo[];
  readonly controller: TarPackController;
  readonly entry: WalkEntry;
  readonly note: (error: string) => void;
}

/** Adds a directory, symbolic link or regular file. Other types have no content and are omitted. */
async function packEntry(packing: EntryPacking): Promise<void> {
  const { controller, entry: { stats, relative, link } } = packing;
  if (!stats || relative === ".") return;
  const { uid, gid } = stats;
  const header = { mode: stats.mode & 0o7777, uid, gid, mtime: new Date(stats.mtimeMs) };
  if (stats.isDirectory()) {
    await controller.add({ ...header, name: `${relative}/`, type: "directory", size: 0 }).close();
  } else if (stats.isSymbolicLink()) {
    const linkname = link ?? "";
    await controller.add({ ...header, name: relative, type: "symlink", size: 0, linkname }).close();
  } else if (stats.isFile()) {
    await packFile(packing, stats, { ...header, name: relative, type: "file" });
  }
}

async function packFile(
  { calls, mounts, controller, entry: { path }, note }: EntryPacking,
  stats: Stats,
  header: Omit<Parameters<TarPackController["add"]>[0], "size">,
): Promise<void> {
  try {
    const file = await openRegular(calls, path, { stats, mounts });
    try {
      const whole = file.unsized ? await readWhole(path, file.chunks()) : undefined;
      const size = whole?.length ?? file.stats.size;
      const writer = controller.add({ ...header, size }).getWriter();
      const fault = await fill(writer, size, whole ? [whole] : file.chunks());
      if (fault) note(`Cannot copy all of "${path}": ${errorText("read", path, fault)}`);
    } finally {
      file.close();
    }
  } catch (error) {
    note(errorText("copy", path, error));
  }
}

async function readWhole(path: string, chunks: AsyncIterable<Uint8Array>): Promise<Uint8Array> {
  const parts: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of chunks) {
    size += chunk.length;
    if (size > MAX_UNSIZED_BYTES) {
      const state = `the file does not report its size and is larger than ${
        MAX_UNSIZED_BYTES / 2 ** 20
      } MiB`;
      throw new ConnectError(`Cannot copy "${path}": ${state}`, Code.OutOfRange);
    }
    parts.push(chunk);
  }
  return new Uint8Array(await new Blob(parts as BlobPart[]).arrayBuffer());
}

/**
 * Writes exactly `size` bytes, because the tar header already contains the size. Truncates a file
 * that grew; pads a file that shrank or failed with zeros. Returns the error, if any.
 */
async function fill(
  writer: WritableStreamDefaultWriter<Uint8Array>,
  size: number,
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
): Promise<unknown> {
  let left = size;
  let fault: unknown;
  try {
    for await (const chunk of chunks) {
      const part = chunk.subarray(0, left);
      left -= part.length;
      await writer.write(part);
      if (left === 0) break;
    }
    if (left > 0) fault = new Error(`the file shrank by ${left} bytes`);
  } catch (error) {
    fault = error;
  }
  for (; left > 0; left -= Math.min(left, 65_536)) {
    await writer.write(new Uint8Array(Math.min(left, 65_536)));
  }
  await writer.close();
  return fault;
}
