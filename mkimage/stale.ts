/** Whether the image is older than its sources, and locks for processes that build it. */
import { basename, join } from "node:path";
import { exclusively } from "$lib/files/host_cache.ts";
import { sha256 } from "./files.ts";
import { CACHE, ROOT } from "./paths.ts";

/** Source directories and files of an image. */
export const SOURCES = ["cmd", "lib", "ffi", "proto/gen", "mkimage", "deno.json"]
  .map((name) => join(ROOT, name));

/**
 * Matches sources that do not affect the image: tests, talosctl, container images and build
 * scripts.
 */
const NOT_IN_IMAGE = new RegExp(
  [
    /_test\.ts$|\/testing(\/|\.ts$)|\/cmd\/talosctl\/|\/mkimage\/(up|down|emulator|launcher|local_cluster|stale|setup)\.ts$/,
    /\/cmd\/controller-manager\/|\/lib\/(pool|release)\/|\/mkimage\/assets\/controller_manager\.ts$/,
    /\/mkimage\/(oci|registry)\/|\/mkimage\/components\/(kube[^/]*|etcd|pause)\//,
  ].map(({ source }) => source).join("|"),
);

/**
 * Returns the latest modification time of the image's sources below `paths`, in milliseconds.
 * `above` is the path of their directory in the working copy. `NOT_IN_IMAGE` is compared only with
 * that path, because the working copy itself can be in a directory such as `~/testing`.
 */
export async function newestSource(paths: readonly string[], above = ""): Promise<number> {
  let newest = 0;
  for (const path of paths) {
    const name = `${above}/${basename(path)}`;
    if (NOT_IN_IMAGE.test(`${name}/`) || NOT_IN_IMAGE.test(name)) continue;
    const info = await Deno.stat(path);
    const time = info.isDirectory
      ? await newestSource(
        (await Array.fromAsync(Deno.readDir(path))).map((e) => join(path, e.name)),
        name,
      )
      : info.mtime?.getTime() ?? 0;
    newest = Math.max(newest, time);
  }
  return newest;
}

/** Returns whether the image in `directory` was built with `--fast`, as `up` does. */
export async function hasFastCompression(directory: string): Promise<boolean> {
  const text = await Deno.readTextFile(join(directory, "manifest.json")).catch(() => "{}");
  return JSON.parse(text).compression === "fast";
}

/** Returns the names of the extensions of the image in `directory`. */
export async function builtExtensions(directory: string): Promise<string[]> {
  const text = await Deno.readTextFile(join(directory, "manifest.json")).catch(() => "{}");
  return (JSON.parse(text).extensions ?? []).map(({ name }: { name: string }) => name);
}

export interface BuildOnce {
  /** Path of the lock file. All processes that build the same files must use the same one. */
  readonly lock: string;
  /** Returns why the files must be built, or undefined if they are up to date. */
  readonly reason: () => Promise<string | undefined>;
  readonly build: (reason: string) => Promise<void>;
  readonly say: (line: string) => void;
}

/**
 * Builds files if necessary. Waits for other builds of them, because concurrent builds corrupt the
 * files.
 */
export async function buildOnce({ lock, reason, build, say }: BuildOnce): Promise<void> {
  await exclusively(lock, async () => {
    const why = await reason();
    if (why !== undefined) await build(why);
  }, () => say("waiting for another build of the image"));
}

/** Creates the directory `output` and runs `build` while no other process builds an image there. */
export async function withOutputLock<T>(
  output: string,
  { say, cache = CACHE }: { readonly say: (line: string) => void; readonly cache?: string },
  build: () => Promise<T>,
): Promise<T> {
  await Deno.mkdir(output, { recursive: true });
  const lock = join(cache, "locks", `output-${sha256(await Deno.realPath(output)).slice(0, 16)}`);
  return await exclusively(lock, build, () => say(`waiting for another build in ${output}`));
}

/**
 * Returns the earliest modification time of `files` in milliseconds, or undefined if one is
 * missing.
 */
export async function oldestOf(files: readonly string[]): Promise<number | undefined> {
  try {
    const times = await Promise.all(files.map(async (file) => (await Deno.stat(file)).mtime));
    return Math.min(...times.map((time) => time?.getTime() ?? 0));
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}
