/** The image for arm64, and what a host needs to boot it. */
import { join, resolve } from "node:path";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { qemuProgram } from "../../cmd/talosctl/cluster/hardware.ts";
import { sha256 } from "../../mkimage/files.ts";
import { CACHE, DIST, ROOT } from "../../mkimage/paths.ts";
import { buildOnce, newestSource, oldestOf, SOURCES } from "../../mkimage/stale.ts";
import { isOnPath, run } from "../../mkimage/tools.ts";
import { buildReason } from "../built_image.ts";
import { diskSkipReason } from "./disk_image.ts";
import { say } from "./served_images.ts";

/** Directory of an image that was built elsewhere. It is used as it is. */
const GIVEN_IMAGE = Deno.env.get("TEST_ARM64_IMAGE");

/** Returns why this host cannot build and boot arm64 disks, or undefined if it can. */
export async function arm64SkipReason(): Promise<string | undefined> {
  const compiler = GIVEN_IMAGE || HOST_ARCH === ARCHS.arm64 ? [] : [`${ARCHS.arm64.triplet}-gcc`];
  for (const program of [qemuProgram("arm64"), ...compiler]) {
    if (await isOnPath(program)) continue;
    return `${program} is not installed, run \`deno task setup cross arm64-tests\``;
  }
  return await diskSkipReason(ARCHS.arm64);
}

/** Returns the directory of the image for arm64. Builds it if it is missing or outdated. */
export async function arm64Image(): Promise<string> {
  if (GIVEN_IMAGE) return resolve(GIVEN_IMAGE);
  const image = HOST_ARCH === ARCHS.arm64 ? DIST : join(DIST, "arm64");
  const parts = ["vmlinuz-arm64", "initramfs-arm64.xz", "manifest.json"]
    .map((name) => join(image, name));
  await buildOnce({
    lock: join(CACHE, "locks", `image-${sha256(image).slice(0, 16)}`),
    reason: async () => buildReason(await oldestOf(parts), await newestSource(SOURCES)),
    async build(why) {
      say(`building the image for arm64: ${why}`);
      await run(Deno.execPath(), ["task", "image", "--arch", "arm64", "--fast"], { cwd: ROOT });
    },
    say,
  });
  return image;
}
