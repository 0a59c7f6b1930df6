/** The images of nodes in a release, and the files that start a machine. */
import { join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import { bundleNode, sourceEpoch } from "../bundle.ts";
import { buildCompiledImage } from "../compiled_image.ts";
import { buildImage, type ImageOptions } from "../image.ts";
import { publicKeyOf } from "../keys.ts";
import { readLock } from "../lock.ts";
import { CACHE, ROOT } from "../paths.ts";
import { run } from "../tools.ts";
import { verifyImage } from "../verify.ts";
import { orPortable, type Programs, type ReleaseBuild } from "./build.ts";
import { writeNetworkBoot } from "./network_boot.ts";
import { diskAssets } from "./plan.ts";

/** Returns the directory of the built image for an architecture. */
export function builtImage({ work }: ReleaseBuild, arch: Arch): string {
  return join(work, arch.name);
}

/** Builds and verifies the images, and writes their bills of materials and boot assets. */
export async function releaseNodes(build: ReleaseBuild): Promise<Programs> {
  const programs: Programs = {};
  const { compiler, stamp, compression, key: privateKey, output, say } = build;
  say("bundling the node's programs");
  const bundles = await bundleNode(join(build.work, "node"), stamp);
  for (const arch of build.archs) {
    say(`building the image for ${arch.name}`);
    const image = builtImage(build, arch);
    const options: ImageOptions = {
      bundles,
      stamp,
      compression,
      privateKey,
      cache: CACHE,
      output: image,
      flavor: "metal",
      lock: await readLock(arch),
      epochSeconds: await sourceEpoch(),
      say: (line) => say(`  ${line}`),
    };
    const name = `node-${arch.name}`;
    // The check boots the image, which it can do only for this host's architecture.
    const compiled = compiler && arch === HOST_ARCH &&
      await orPortable(buildCompiledImage({ ...options, compiler }), name, say);
    if (!compiled) await buildImage(options);
    programs[name] = (await verifyImage(image, await publicKeyOf(privateKey), () => {})).layout;
    const sbom = join(output, `talos-${arch.name}.spdx.json`);
    await Deno.copyFile(join(image, "sbom.spdx.json"), sbom);
    await writeBootAssets(build, arch);
  }
  return programs;
}

async function writeBootAssets(build: ReleaseBuild, arch: Arch): Promise<void> {
  const { assets, output, say } = build;
  const image = builtImage(build, arch);
  if (assets.has("pxe")) await writeNetworkBoot(image, arch, output);
  if (assets.has("iso")) {
    const file = `talos-${arch.name}.iso`;
    say(`building ${file}`);
    await mkimage("iso", image, "--output", join(output, file));
  }
  for (const { asset, file, flags, needsZstd } of diskAssets(arch)) {
    if (!assets.has(asset)) continue;
    say(`building ${file}`);
    const disk = needsZstd ? join(build.work, "disk") : join(output, file);
    await mkimage("disk", image, ...flags, "--output", disk);
    // A disk has only zeros and compressed data, so higher levels and xz would only take longer.
    if (needsZstd) await run("zstd", ["-1", "--quiet", "--rm", disk, "-o", join(output, file)]);
  }
}

/** Runs a command, so that the files of a release have the same defaults as those of users. */
async function mkimage(...args: string[]): Promise<void> {
  await run(Deno.execPath(), ["run", "-A", join(ROOT, "mkimage", "main.ts"), ...args]);
}
