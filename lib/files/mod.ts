/**
 * Temporary directories, and small helpers for files.
 *
 * @module
 */

/** Loads node:fs on demand. That takes as long as the start of the runtime, and 2 to 5 MB. */
export function nodeFs(): Promise<typeof import("node:fs/promises")> {
  return import("node:fs/promises");
}

/** Ignores the error that a file does not exist, and throws all others. */
export function ignoreAbsent(error: unknown): undefined {
  if (!(error instanceof Deno.errors.NotFound)) throw error;
}

/** Removes a file, unless it is missing. */
export async function removeIfPresent(path: string, options?: Deno.RemoveOptions): Promise<void> {
  await Deno.remove(path, options).catch(ignoreAbsent);
}

/** Removes a file, or a directory with its content, unless it is missing. */
export function removeTree(path: string): Promise<void> {
  return removeIfPresent(path, { recursive: true });
}

/** Reads a text file. Returns undefined if it does not exist. */
export function readIfPresent(path: string): Promise<string | undefined> {
  return Deno.readTextFile(path).catch(ignoreAbsent);
}

/** Follows symbolic links. Returns undefined if the file does not exist. */
export function statIfPresent(path: string): Promise<Deno.FileInfo | undefined> {
  return Deno.stat(path).catch(ignoreAbsent);
}

/**
 * Writes a file in one step: other processes see all of it or nothing. It does not wait for the
 * disk, so use it for files that can be created again after a crash.
 */
export async function writeAtomically(
  path: string,
  content: string | Uint8Array,
  mode = 0o644,
): Promise<void> {
  const temporary = `${path}.${crypto.randomUUID()}.tmp`;
  try {
    const bytes = typeof content === "string" ? new TextEncoder().encode(content) : content;
    await Deno.writeFile(temporary, bytes, { mode, createNew: true });
    await Deno.rename(temporary, path);
  } catch (error) {
    await Deno.remove(temporary).catch(() => {});
    throw error;
  }
}

/** A directory that is removed with its content when it is disposed. */
export interface TempDir {
  /** Absolute, and without symbolic links. */
  readonly path: string;
  [Symbol.asyncDispose](): Promise<void>;
}

/** Creates a directory with mode 0700 in `parent`, by default in that of the system. */
export async function tempDir(prefix = "talos-", parent?: string): Promise<TempDir> {
  const options = parent === undefined ? { prefix } : { prefix, dir: parent };
  const path = await Deno.realPath(await Deno.makeTempDir(options));
  return { path, [Symbol.asyncDispose]: () => removeTree(path) };
}

/** Follows symbolic links. A file that this process cannot reach counts as missing. */
export function exists(path: string | URL): Promise<boolean> {
  return Deno.stat(path).then(() => true, () => false);
}
