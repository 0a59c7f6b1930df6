/** A signed release of the image in dist/, made in seconds. */
import { join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { KUBERNETES_ARCHIVE } from "$lib/release/mod.ts";
import { packInstaller } from "../../mkimage/assets/installer.ts";
import { readRelease } from "../../mkimage/assets/release.ts";
import { developmentKeys } from "../../mkimage/keys.ts";
import { writeArchive } from "../../mkimage/oci/build.ts";
import { combineImages } from "../../mkimage/oci/platforms.ts";
import { CACHE, DIST, KEY_DIR } from "../../mkimage/paths.ts";
import { imagesFor } from "../../mkimage/registry/cluster_images.ts";
import { writeChecksums } from "../../mkimage/release/checksums.ts";
import { writeNetworkBoot } from "../../mkimage/release/network_boot.ts";

/**
 * Writes what `talosctl serve` needs to a new folder in `parent`. `key` is the path for `--key`.
 */
export async function releaseFolder(
  parent: string,
  { kubernetes = true }: { readonly kubernetes?: boolean } = {},
): Promise<{ directory: string; key: string }> {
  const directory = join(parent, "release");
  await Deno.mkdir(directory, { recursive: true });
  await using work = await tempDir();
  const { privateKey, publicKey } = await developmentKeys(KEY_DIR);
  const say = () => {};
  const release = await readRelease({ image: DIST, cache: CACHE, say });
  const output = join(work.path, "installer");
  const installer = await packInstaller(release, { output, privateKey, extraArguments: [], say });
  const index = await combineImages(installer.name, [installer], join(work.path, "index"));
  await writeArchive([index], join(directory, "installer.oci.tar"));
  const others = kubernetes ? await imagesFor([HOST_ARCH], [], work.path) : [];
  if (kubernetes) await writeArchive(others, join(directory, KUBERNETES_ARCHIVE));
  await writeNetworkBoot(DIST, HOST_ARCH, directory);
  const images = [index, ...others].map(({ name, manifest }) => `${name}@${manifest.digest}`);
  const facts = { version: release.manifest.version, images };
  await Deno.writeTextFile(join(directory, "release.json"), JSON.stringify(facts));
  await Deno.copyFile(publicKey, join(directory, "signing.pub"));
  await writeChecksums(directory, privateKey);
  return { directory, key: publicKey };
}
