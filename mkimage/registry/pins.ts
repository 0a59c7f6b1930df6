/** The digests that public images must have, whichever mirror serves them. */
import { join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { writeAtomically } from "$lib/files/mod.ts";
import { ROOT } from "../paths.ts";

/** By the name of an image: the digest of its tag and, if known, that of its manifest for amd64. */
export type ImageDigests = Readonly<Record<string, readonly string[]>>;

/** The digests of the default images. `mkimage/main.ts digests` writes the file. */
export const DIGESTS_FILE = join(ROOT, "lib", "config", "generate", "image_digests.json");

/**
 * Checks the digests that a registry has for `name`, of which the last one is for `arch`. An image
 * that is not in `table` is pinned at its first pull.
 *
 * @throws {Error} if the image has other content
 */
export async function checkDigests(
  name: string,
  digests: readonly string[],
  { cache, digests: table, arch = HOST_ARCH }: {
    readonly cache: string;
    readonly digests?: ImageDigests;
    readonly arch?: Arch;
  },
): Promise<void> {
  const expected =
    (table ?? JSON.parse(await Deno.readTextFile(DIGESTS_FILE)) as ImageDigests)[name];
  const key = arch === HOST_ARCH ? name : `${name} for ${arch.name}`;
  if (!expected) return await pinAtFirstPull(key, digests.at(-1)!, cache);
  if (digests.some((digest) => expected.includes(digest))) return;
  throw new Error(
    `Cannot use ${name}: its digest is ${digests[0]}, but this release expects ${expected[0]}; ` +
      "use a mirror that has an unmodified copy of the multi-platform image",
  );
}

async function pinAtFirstPull(name: string, digest: string, cache: string): Promise<void> {
  const path = join(cache, "images.lock.json");
  await exclusively(join(cache, "locks", "images.lock"), async () => {
    const text = await Deno.readTextFile(path).catch(() => "{}");
    const locked = JSON.parse(text) as Record<string, string>;
    const known = locked[name];
    if (known === digest) return;
    if (known !== undefined) {
      throw new Error(
        `${name} has changed: its digest is ${digest}, but it was ${known} when first pulled; if ` +
          `this is expected, remove its line from "${path}"`,
      );
    }
    await writeAtomically(path, JSON.stringify({ ...locked, [name]: digest }, null, 2));
  });
}
