/** The previous release, which is built from its commit and kept in the cache. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { exists } from "$lib/files/mod.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";

export const PREVIOUS = { tag: "v0.5.0", commit: "a6a21252" };
const CHECKOUT = join(CACHE, "releases", PREVIOUS.tag);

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
  await checkOut();
  const image = join(CHECKOUT, "dist");
  if (!await exists(join(image, "manifest.json"))) await run(Deno.execPath(), ["task", "image"]);
  return image;
}
