/**
 * The cache on a developer's machine: downloads and compiled components. All checkouts of a user
 * share it, and builds may run at the same time.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { cacheDirectory } from "$lib/files/host_cache.ts";
 *
 * assert.equal(cacheDirectory({ HOME: "/home/ada" }), "/home/ada/.cache/talos");
 * ```
 *
 * @module
 */
import { homedir } from "node:os";
import { dirname, isAbsolute, join } from "node:path";

/** The directory: `MKIMAGE_CACHE`, or `talos` in the user's cache directory. */
export function cacheDirectory(env: Readonly<Record<string, string | undefined>>): string {
  if (env.MKIMAGE_CACHE) return env.MKIMAGE_CACHE;
  // The XDG specification says to ignore relative paths.
  const given = env.XDG_CACHE_HOME ?? "";
  return join(isAbsolute(given) ? given : join(env.HOME || homedir(), ".cache"), "talos");
}

/**
 * Runs `work` while no other process, and nothing else in this one, holds the lock file at `path`.
 * Calls `onWait` if it has to wait for the lock. The kernel releases the lock of a process that
 * dies.
 */
export async function exclusively<T>(
  path: string,
  work: () => Promise<T>,
  onWait: () => void = () => {},
): Promise<T> {
  await Deno.mkdir(dirname(path), { recursive: true });
  using file = await Deno.open(path, { create: true, write: true, mode: 0o600 });
  const isFree = await file.tryLock(true).catch((cause) => {
    // For example on NFS without a lock service.
    throw new Error(
      `Cannot lock "${path}": ${cause.message}; set MKIMAGE_CACHE to a directory on a local disk`,
      { cause },
    );
  });
  if (!isFree) {
    onWait();
    await file.lock(true);
  }
  return await work();
}
