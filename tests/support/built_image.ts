/** Updates the image in dist/ before the suites that test it. */
import { join } from "node:path";
import { messageOf } from "$lib/text/mod.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import { DIST, IMAGE_NAMES, ROOT } from "../../mkimage/paths.ts";
import {
  builtExtensions,
  hasFastCompression,
  newestSource,
  oldestOf,
  SOURCES,
} from "../../mkimage/stale.ts";
import { requireBuildHost, requireTools } from "../../mkimage/tools.ts";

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

/** Why tests of compiled programs cannot run, or undefined if they can. */
export const missingDenort: string | undefined = Deno.env.get("DENORT_BIN")
  ? undefined
  : "set DENORT_BIN to the path of denort, the runtime of compiled programs";

/** Returns how the existing image differs from the wanted one, or undefined if it doesn't. */
async function mismatch(
  { flavor, layout, fast }: { flavor: string; layout: string; fast: boolean },
): Promise<string | undefined> {
  const built: ImageManifest = JSON.parse(await Deno.readTextFile(join(DIST, "manifest.json")));
  if (built.flavor !== flavor) return `its flavor is not ${flavor}`;
  if (built.layout !== layout) return `it is not ${layout}`;
  if ((await builtExtensions(DIST)).length > 0) return "it has extensions";
  if (!fast && await hasFastCompression(DIST)) {
    return "it has the fast compression of local clusters";
  }
  return undefined;
}

/**
 * Builds the image if it is missing, older than its sources, or not of the flavor `TEST_FLAVOR`.
 *
 * @param fast whether the fast compression of local clusters is enough
 * @param compiled whether the image must have the compiled layout instead of the portable one
 */
export async function buildImageIfStale(
  say: (line: string) => void,
  { fast = false, compiled = false } = {},
): Promise<BuiltImage> {
  const oldest = await oldestOf(PARTS);
  const flavor = Deno.env.get("TEST_FLAVOR") ?? "metal";
  const layout = compiled ? "compiled" : "portable";
  const why = buildReason(oldest, await newestSource(SOURCES)) ??
    await mismatch({ flavor, layout, fast });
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
  const flags = [...fast ? ["--fast"] : [], ...compiled ? ["--compiled"] : []];
  const { success } = await new Deno.Command(Deno.execPath(), {
    args: ["task", "--quiet", "image", "--flavor", flavor, ...flags],
    cwd: ROOT,
    stdin: "null",
  }).spawn().status;
  return success ? "ready" : "broken";
}
