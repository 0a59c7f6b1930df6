/**
 * Temporary directories, and whether a file exists.
 *
 * @module
 */
import { rm } from "node:fs/promises";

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
  return { path, [Symbol.asyncDispose]: () => rm(path, { recursive: true, force: true }) };
}

/** Follows symbolic links. A file that this process cannot reach counts as missing. */
export function exists(path: string | URL): Promise<boolean> {
  return Deno.stat(path).then(() => true, () => false);
}
