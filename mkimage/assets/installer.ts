/** The installer image, from which nodes are installed and upgraded. */
import { join } from "node:path";
import { removeTree, tempDir } from "$lib/files/mod.ts";
import { bootloaderName, INSTALLER, installerDirectory } from "$lib/image/mod.ts";
import { IMAGE_PREFIX, isSafe, OLDEST_SAFE } from "$lib/version/mod.ts";
import { bundle } from "../bundle.ts";
import { sha256, Tree } from "../files.ts";
import type { ImageManifest } from "../image.ts";
import { publicKeyOf, signWith } from "../keys.ts";
import { IMAGE_NAMES, ROOT } from "../paths.ts";
import type { BuiltImage } from "../oci/build.ts";
import { ociImage, OciLayout, tarLayer } from "../oci/image.ts";
import { verifyImage } from "../verify.ts";
import { type AssetOptions, readRelease, type Release, releaseArguments } from "./release.ts";

export interface InstallerOptions extends AssetOptions {
  /** Path of the key that signed the release, as PEM. */
  readonly privateKey: string;
  /**
   * Path of a key that signs the installer instead. Nodes that trust it accept the installer, and
   * then trust only the key in the new image.
   */
  readonly previousKey?: string | undefined;
}

/** The repository of installers for the previous key. Their tag must be the plain version. */
export const PREVIOUS_KEY_INSTALLER = "installer-previous-key";

/** Returns the image reference of a version's installer. */
export function installerName(version: string, repository = "installer"): string {
  return `${IMAGE_PREFIX}/${repository}:${version}`;
}

/**
 * Builds the installer of a built image as an OCI image layout in the directory `output`.
 *
 * @throws {ManifestError} when the image is damaged or signed with another key
 */
export async function buildInstaller(options: InstallerOptions): Promise<BuiltImage> {
  const { image, privateKey, say } = options;
  say("checking the image");
  await verifyImage(image, await publicKeyOf(privateKey), () => {});
  const release = await readRelease(options);
  const { version } = release.manifest;
  if (!isSafe(version, OLDEST_SAFE)) {
    throw new Error(
      `Cannot build an installer for ${version}: nodes only accept ${OLDEST_SAFE} or later; ` +
        "rebuild the image with a newer --tag",
    );
  }
  return await packInstaller(release, options);
}

/** Packs and signs the installer of a release. */
export async function packInstaller(
  release: Release,
  { output, privateKey, previousKey, extraArguments, say }: Pick<
    InstallerOptions,
    "output" | "privateKey" | "previousKey" | "extraArguments" | "say"
  >,
): Promise<BuiltImage> {
  const { arch, manifest, grub, boardFiles } = release;
  say("building the EFI boot executable");
  const files = {
    [INSTALLER.bootProgram]: release.program(releaseArguments(release, extraArguments)),
    [bootloaderName(arch)]: release.bootloader,
    ...grub && { [INSTALLER.biosBootloader]: grub.disk },
    ...boardFiles?.parts,
    ...await release.layers(),
    [INSTALLER.program]: await bundleInstaller(manifest),
  };
  const boards = boardFiles && { boards: boardFiles.boards.map(({ name }) => name) };
  const signed = new TextEncoder().encode(installerManifest({ ...manifest, ...boards }, files));
  say("creating the image layer");
  await using work = await tempDir("mkimage-installer-");
  const tree = new Tree(work.path);
  const contents = {
    ...files,
    [IMAGE_NAMES.manifest]: signed,
    [IMAGE_NAMES.signature]: await signWith(previousKey ?? privateKey, signed),
  };
  for (const [name, content] of Object.entries(contents)) {
    await tree.write(`${installerDirectory(name, arch.name)}/${name}`, content);
  }
  await tree.write("/usr/share/doc/systemd-boot-efi/copyright", release.bootloaderLicence);
  if (grub) await tree.write("/usr/share/doc/grub-pc-bin/copyright", grub.licence);
  for (const [name, licence] of Object.entries(boardFiles?.licences ?? {})) {
    await tree.write(`/usr/share/doc/${name}/copyright`, licence);
  }
  const layer = await tarLayer(tree);
  await removeTree(output);
  const layout = new OciLayout(output);
  const name = installerName(manifest.version, previousKey && PREVIOUS_KEY_INSTALLER);
  await layout.put(
    name,
    ociImage(layer, { arch, entrypoint: [`${INSTALLER.directory}/${INSTALLER.program}`] }),
  );
  return { name, layout, manifest: (await layout.find(name))!, sizeBytes: layer.length };
}

/** Returns the bundle of the program that installs the release. */
async function bundleInstaller(manifest: ImageManifest): Promise<Uint8Array<ArrayBuffer>> {
  const { version: tag, sha, built } = manifest;
  const output = await Deno.makeTempFile({ prefix: "mkimage-installer-", suffix: ".js" });
  try {
    await bundle(join(ROOT, "cmd", "installer", "main.ts"), output, { tag, sha, built });
    return await Deno.readFile(output);
  } finally {
    await Deno.remove(output);
  }
}

/** Returns the manifest of a release with the files of the installer. */
function installerManifest(
  manifest: ImageManifest,
  files: Readonly<Record<string, Uint8Array>>,
): string {
  const parts = Object.entries(files).map(([name, content]) => ({
    name,
    sizeBytes: content.length,
    sha256: sha256(content),
  }));
  return JSON.stringify({ ...manifest, parts }, null, 2) + "\n";
}

/** Returns the directory of the installer of a built image. */
export function installerLayout(image: string): string {
  return join(image, "installer");
}
