/** The previous release, which is built from its commit and kept in the cache. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { installerName } from "../../mkimage/assets/installer.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { OciLayout } from "../../mkimage/oci/image.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";

export const PREVIOUS = { tag: "v0.4.0", commit: "6337a898" };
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

/**
 * Builds the previous release with an extension below `directory`. Its own programs also make the
 * disk image and the installer.
 */
export async function previousBuildWith(
  extension: string,
  directory: string,
): Promise<{ readonly disk: string; readonly installer: BuiltImage }> {
  await checkOut();
  const task = (...args: string[]) => run(Deno.execPath(), ["task", ...args]);
  const image = join(directory, PREVIOUS.tag);
  await task("image", "--fast", "--extension", extension, "--output", image);
  const emulated = EMULATED_ARGUMENTS.flatMap((argument) => ["--extra-kernel-arg", argument]);
  const disk = join(image, "disk.raw");
  await task("disk", image, "--size", "2", "--output", disk, ...emulated);
  const layout = new OciLayout(join(image, "installer"));
  await task("installer", image, "--output", layout.directory, ...emulated);
  const name = installerName(PREVIOUS.tag);
  const manifest = await layout.find(name);
  assert.ok(manifest, `${layout.directory} lacks ${name}`);
  const { layers } = await layout.manifest(manifest);
  const sizeBytes = layers.reduce((sum, { size }) => sum + size, 0);
  return { disk, installer: { name, layout, manifest, sizeBytes } };
}
