/** The previous release, which is built from its commit and kept in the cache. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { exists } from "$lib/files/mod.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";

export const PREVIOUS = { tag: "v0.4.0", commit: "6337a898" };
const CHECKOUT = join(CACHE, "releases", PREVIOUS.tag);

async function run(program: string, args: string[], cwd = CHECKOUT): Promise<void> {
  const { success, stderr } = await new Deno.Command(program, { args, cwd }).output();
  assert.ok(success, new TextDecoder().decode(stderr));
}

/** Builds the image of the previous release, unless the cache has it. Returns its directory. */
export async function previousImage(): Promise<string> {
  if (!await exists(CHECKOUT)) {
    await run("git", ["clone", "--quiet", "--no-checkout", ROOT, CHECKOUT], ROOT);
  }
  await run("git", ["checkout", "--quiet", PREVIOUS.commit]);
  const image = join(CHECKOUT, "dist");
  if (!await exists(join(image, "manifest.json"))) await run(Deno.execPath(), ["task", "image"]);
  return image;
}
