/** The previous release, which is built from its commit and kept in the cache. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { exists } from "$lib/files/mod.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";

export const PREVIOUS = { tag: "v0.2.0", commit: "30b3118e" };
const CHECKOUT = join(CACHE, "releases", PREVIOUS.tag);

async function run(program: string, args: string[], cwd = CHECKOUT): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command(program, { args, cwd }).output();
  assert.ok(success, new TextDecoder().decode(stderr));
  return new TextDecoder().decode(stdout);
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

/** Runs a script after `previousImage()`, and returns its output. It imports that release's files. */
export function evalInPrevious(script: string, ...args: string[]): Promise<string> {
  return run(Deno.execPath(), ["eval", script, ...args]);
}
