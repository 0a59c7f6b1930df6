/** The previous release, which is built from its commit with a lower tag. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { exists } from "$lib/files/mod.ts";
import { developmentKeys } from "../../mkimage/keys.ts";
import { CACHE, IMAGE_NAMES, KEY_DIR, ROOT } from "../../mkimage/paths.ts";

/**
 * The tag must be lower than `VERSION`, but not lower than `OLDEST_SAFE`. tests/README.md says when
 * to move the commit.
 */
export const PREVIOUS = { tag: "v0.5.9", commit: "6b7526bc" };
const CHECKOUT = join(CACHE, "releases", `${PREVIOUS.tag}-${PREVIOUS.commit}`);

async function run(program: string, args: string[], cwd = CHECKOUT): Promise<void> {
  const { success, stderr } = await new Deno.Command(program, { args, cwd }).output();
  assert.ok(success, new TextDecoder().decode(stderr));
}

async function checkOut(): Promise<void> {
  if (!await exists(CHECKOUT)) {
    await run("git", ["clone", "--quiet", "--no-checkout", ROOT, CHECKOUT], ROOT);
  }
  await run("git", ["checkout", "--quiet", PREVIOUS.commit]);
}

/** Builds the image of the previous release, unless the cache has it. Returns its directory. */
export async function previousImage(): Promise<string> {
  const image = join(CHECKOUT, "dist");
  // A build writes the initramfs last.
  if (await exists(join(image, IMAGE_NAMES.initramfs))) return image;
  await checkOut();
  // The older checkout looks for its default key elsewhere.
  const { privateKey } = await developmentKeys(KEY_DIR);
  await run(Deno.execPath(), ["task", "image", "--tag", PREVIOUS.tag, "--key", privateKey]);
  return image;
}
