/**
 * Temporary directories, and small helpers for files.
 *
 * @module
 */

/** Loads node:fs on demand. That takes as long as the start of the runtime, and 2 to 5 MB. */
export function nodeFs(): Promise<typeof import("node:fs/promises")> {
  return import("node:fs/promises");
}

/** Removes a file, unless it is missing. */
export async function removeIfPresent(path: string, options?: Deno.RemoveOptions): Promise<void> {
  try {
    await Deno.remove(path, options);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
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
  return { path, [Symbol.asyncDispose]: () => removeIfPresent(path, { recursive: true }) };
}

/** Follows symbolic links. A file that this process cannot reach counts as missing. */
export function exists(path: string | URL): Promise<boolean> {
  return Deno.stat(path).then(() => true, () => false);
}
