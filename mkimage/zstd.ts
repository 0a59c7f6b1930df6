import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { sha256 } from "./files.ts";
import { run } from "./tools.ts";

/**
 * Levels of compression. `strong` is for published images; higher levels save 1 % and take minutes.
 * `fast` needs a twentieth of its time, and makes an image 7 % larger.
 */
export const ZSTD_LEVELS = { strong: 19, fast: 9 } as const;
export type Compression = keyof typeof ZSTD_LEVELS;

/** Number of files for each run of zstd. */
const BATCH = 8;
const KEEP_MS = 30 * 24 * 3_600_000;

/**
 * Compresses each input separately. Results are kept in `cache`, since most of an image is the same
 * in the next build.
 */
export async function zstdCached(
  inputs: readonly Uint8Array[],
  level: number,
  cache: string,
  { checksum = true }: { readonly checksum?: boolean } = {},
): Promise<Uint8Array<ArrayBuffer>[]> {
  const directory = join(cache, "zstd");
  await Deno.mkdir(directory, { recursive: true });
  const suffix = checksum ? "" : "-plain";
  const names = inputs.map((input) => `${sha256(input)}-${level}${suffix}`);
  const cached = await recentResults(directory);
  const missing = [...new Map(names.map((name, i) => [name, inputs[i]!]))]
    .filter(([name]) => !cached.has(`${name}.zst`));
  const work = await Deno.makeTempDir({ dir: directory, prefix: ".work-" });
  const compressMissing = async () => {
    for (let batch = missing.splice(0, BATCH); batch[0]; batch = missing.splice(0, BATCH)) {
      const paths = batch.map(([name]) => join(work, name));
      for (const [i, [, input]] of batch.entries()) await Deno.writeFile(paths[i]!, input);
      const check = checksum ? "--check" : "--no-check";
      await run("zstd", [`-${level}`, "-T0", "-q", check, "--rm", ...paths]);
      for (const [name] of batch) {
        await Deno.rename(join(work, `${name}.zst`), join(directory, `${name}.zst`));
      }
    }
  };
  try {
    await Promise.all(Array.from({ length: navigator.hardwareConcurrency }, compressMissing));
  } finally {
    await Deno.remove(work, { recursive: true });
  }
  const results = names.map(async (name) => {
    const path = join(directory, `${name}.zst`);
    await Deno.utime(path, new Date(), new Date());
    return await Deno.readFile(path);
  });
  return await Promise.all(results);
}

/** Returns the names of cached results. Removes those that no build has used for a month. */
async function recentResults(directory: string): Promise<Set<string>> {
  const names = new Set<string>();
  for await (const { name } of Deno.readDir(directory)) {
    const path = join(directory, name);
    const info = await Deno.stat(path).catch(() => undefined);
    // Another build may have removed its temporary files.
    if (!info) continue;
    if (Date.now() - info.mtime!.getTime() < KEEP_MS) names.add(name);
    else await Deno.remove(path, { recursive: true }).catch(() => {});
  }
  return names;
}

/** Compresses bytes with all cores. The result does not depend on their number. */
export async function zstd(bytes: Uint8Array, level: number): Promise<Uint8Array<ArrayBuffer>> {
  return await convert(bytes, [`-${level}`, "-T0"]);
}

/** Decompresses one or more frames. @throws {ProgramError} when they are damaged. */
export async function unzstd(bytes: Uint8Array): Promise<Uint8Array<ArrayBuffer>> {
  return await convert(bytes, ["-d"]);
}

async function convert(
  bytes: Uint8Array,
  options: readonly string[],
): Promise<Uint8Array<ArrayBuffer>> {
  await using directory = await tempDir("mkimage-zstd-");
  const input = join(directory.path, "in");
  const output = join(directory.path, "out");
  await Deno.writeFile(input, bytes);
  await run("zstd", [...options, "-q", "-o", output, input]);
  return await Deno.readFile(output);
}
