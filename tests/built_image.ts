/** Updates the image in dist/ before the suites that test it. */
import { join } from "node:path";
import { messageOf } from "$lib/text/mod.ts";
import { DIST, IMAGE_NAMES, ROOT } from "../mkimage/paths.ts";
import {
  builtExtensions,
  hasFastCompression,
  newestSource,
  oldestOf,
  SOURCES,
} from "../mkimage/stale.ts";
import { requireBuildHost, requireTools } from "../mkimage/tools.ts";

/** Files that image tests read. */
const PARTS = [IMAGE_NAMES.vmlinuz, IMAGE_NAMES.initramfs, "rootfs.sqsh", "manifest.json"]
  .map((name) => join(DIST, name));

/**
 * `ready`: there is an image. `absent`: this host cannot build one, so its tests are skipped.
 * `broken`: the build failed.
 */
export type BuiltImage = "ready" | "absent" | "broken";

/**
 * Returns why an image must be built, or undefined if the existing one is up to date. Times are in
 * milliseconds.
 */
export function buildReason(
  oldestPart: number | undefined,
  newestSource: number,
): string | undefined {
  if (oldestPart === undefined) return "there is none in dist/";
  if (newestSource > oldestPart) return "it is older than its sources";
  return undefined;
}

async function builtFlavor(): Promise<string> {
  return JSON.parse(await Deno.readTextFile(join(DIST, "manifest.json"))).flavor;
}

/**
 * Builds the image if it is missing, older than its sources, or not of the flavor `TEST_FLAVOR`.
 *
 * @param fast whether the fast compression of local clusters is enough
 */
export async function buildImageIfStale(
  say: (line: string) => void,
  { fast = false } = {},
): Promise<BuiltImage> {
  const oldest = await oldestOf(PARTS);
  const flavor = Deno.env.get("TEST_FLAVOR") ?? "metal";
  const why = buildReason(oldest, await newestSource(SOURCES)) ??
    (await builtFlavor() === flavor ? undefined : `its flavor is not ${flavor}`) ??
    ((await builtExtensions(DIST)).length > 0 ? "it has extensions" : undefined) ??
    (!fast && await hasFastCompression(DIST)
      ? "it has the fast compression of local clusters"
      : undefined);
  if (why === undefined) return "ready";
  try {
    await requireBuildHost();
    await requireTools(["apt-get", "dpkg-deb", "mksquashfs", "zstd", "npm", "tar", "gcc"]);
  } catch (error) {
    say(messageOf(error));
    // Tests of an outdated image would prove nothing about the current sources.
    return oldest === undefined ? "absent" : "broken";
  }
  say(`building the image: ${why} (minutes on two cores)`);
  const { success } = await new Deno.Command(Deno.execPath(), {
    args: ["task", "--quiet", "image", "--flavor", flavor, ...fast ? ["--fast"] : []],
    cwd: ROOT,
    stdin: "null",
  }).spawn().status;
  return success ? "ready" : "broken";
}
