import { dirname } from "node:path";
import { statIfPresent } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

export const SECRET = 0o600;

/** Writes a file atomically and sets its mode. @throws {Error} that names the path */
export async function writeWhole(
  path: string,
  data: string | Uint8Array,
  mode: number,
): Promise<void> {
  const temporary = `${path}.${crypto.randomUUID()}`;
  const bytes = typeof data === "string" ? new TextEncoder().encode(data) : data;
  try {
    await Deno.mkdir(dirname(path), { recursive: true });
    {
      using file = await Deno.open(temporary, { write: true, createNew: true, mode });
      await writeAll(file, bytes);
      await file.sync();
    }
    await Deno.rename(temporary, path);
  } catch (cause) {
    await Deno.remove(temporary).catch(() => {});
    throw new Error(`Cannot write "${path}": ${fileReason(cause)}`, { cause });
  }
}

/**
 * Returns whether a value of `--output` means stdout. `writeWhole` would replace the link in /dev.
 */
export function isStdout(path: string): boolean {
  return path === "-" || path === "/dev/stdout";
}

/** Writes a text with secrets to the file in `--output`, or to stdout. */
export async function writeOutput(
  { out }: { out: { write(text: string): void } },
  path: string,
  text: string,
): Promise<void> {
  if (isStdout(path)) out.write(text);
  else if (path !== "/dev/null") await writeWhole(path, text, SECRET);
}

/** The most previous versions that a file can have, which limits the disk use of a cron job. */
const PREVIOUS_FILES = 3;

/**
 * Renames a file that is about to be replaced to `PATH.previous-1`, and its earlier versions to the
 * following numbers. Does nothing unless it is a regular file with content.
 */
export async function keepPrevious(path: string): Promise<void> {
  const info = await Deno.lstat(path).catch(() => undefined);
  if (!info?.isFile || info.size === 0) return;
  const version = (age: number) => age === 0 ? path : `${path}.previous-${age}`;
  for (let age = PREVIOUS_FILES; age > 0; age--) {
    await Deno.rename(version(age - 1), version(age)).catch((error) => {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    });
  }
}

/** Writes all of `bytes`, since one call may write only a part. */
export async function writeAll(file: Deno.FsFile, bytes: Uint8Array): Promise<void> {
  for (let done = 0; done < bytes.length;) done += await file.write(bytes.subarray(done));
}

/** Reads a text file, or stdin if the path is `-`. @throws {Error} that names the path */
export async function readText(path: string): Promise<string> {
  try {
    // Opening /dev/stdin fails if it is a socket, as in child processes of Node.js.
    if (path === "-") return await new Response(Deno.stdin.readable).text();
    return await Deno.readTextFile(path);
  } catch (cause) {
    throw new Error(`Cannot read "${path}": ${fileReason(cause)}`, { cause });
  }
}

/** Returns the value of a flag, or the content of the file that it names after an `@`. */
export async function textOrFile(value: string): Promise<string> {
  return value.startsWith("@") ? await readText(value.slice(1)) : value;
}

/** Maximum size of a chunk. */
const CHUNK_BYTES = 64 * 1024;

/** Yields the content of a file in chunks. @throws {Error} that names the path */
export async function* fileChunks(path: string): AsyncGenerator<Uint8Array> {
  try {
    using file = await Deno.open(path);
    for (;;) {
      const buffer = new Uint8Array(CHUNK_BYTES);
      const count = await file.read(buffer);
      if (count === null) return;
      yield buffer.subarray(0, count);
    }
  } catch (cause) {
    throw new Error(`Cannot read "${path}": ${fileReason(cause)}`, { cause });
  }
}

/** @throws {Error} that names the first of these files that exists */
export async function refuseToOverwrite(paths: readonly string[]): Promise<void> {
  for (const path of paths) {
    if (!await statIfPresent(path)) continue;
    throw new Error(`Cannot write "${path}": it already exists; pass --force to replace it`);
  }
}

/** Describes a failed file operation, with a remedy if there is one. */
export function fileReason(error: unknown): string {
  if (error instanceof Deno.errors.NotFound) return "no such file or directory";
  if (error instanceof Deno.errors.PermissionDenied) return "permission denied";
  const text = messageOf(error);
  if (/ENOSPC|os error 28/i.test(text)) return "the disk is full: free some space and try again";
  return text.replace(/ \(os error \d+\).*$/, "").toLowerCase();
}
