/**
 * Durable writes: after a crash, a file has either its old or its new content.
 *
 * @module
 */
import { dirname, join } from "node:path/posix";
import { libc } from "./libc.ts";

const c = libc({
  // void sync(void)
  sync: { parameters: [], result: "void", nonblocking: true },
});

/** Prefix of temporary files of writeFileDurable(). Ignore such files when reading a directory. */
export const TEMPORARY = ".tmp-";

/**
 * Writes the caches of all filesystems to disk, on another thread. Errors are not reported. Never
 * resolves while a disk or a server does not answer.
 */
export async function sync(): Promise<void> {
  await c.symbols.sync();
}

/**
 * Replaces the file at `path`. After a crash it has either the old or the new content, and after
 * this function returns always the new one. A temporary file is created in the same directory.
 *
 * @throws {Error} when a step fails; the old file is unchanged, unless only syncing the directory
 * failed
 */
export async function writeFileDurable(
  path: string,
  bytes: Uint8Array | string,
  mode = 0o600,
): Promise<void> {
  const data = typeof bytes === "string" ? new TextEncoder().encode(bytes) : bytes;
  const directory = dirname(path);
  const temporary = join(directory, `${TEMPORARY}${crypto.randomUUID()}`);
  try {
    using file = await Deno.open(temporary, { write: true, createNew: true, mode: 0o600 });
    // umask takes bits from open(2)'s mode, not from chmod's.
    await Deno.chmod(temporary, mode);
    for (let done = 0; done < data.length;) done += await file.write(data.subarray(done));
    await file.sync();
    await Deno.rename(temporary, path);
  } catch (error) {
    // This fails if the file was not created or the disk is gone. The first error is more useful.
    await Deno.remove(temporary).catch(() => {});
    throw error;
  }
  using entries = await Deno.open(directory);
  await entries.sync();
}
