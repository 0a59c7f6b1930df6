/** Verifies the files of a release, after the build or a download. */
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { installerDirectory, verifyManifest } from "$lib/image/mod.ts";
import { openRelease } from "$lib/release/mod.ts";
import { hashFile } from "../files.ts";
import type { BuiltImage } from "../oci/build.ts";
import { run } from "../tools.ts";
import { IMAGE_NAMES } from "../paths.ts";

/** Checks the files in `directory` with a trusted key (PEM), and says what it has not checked. */
export async function verifyFiles(
  directory: string,
  publicKey: string,
  say: (line: string) => void,
): Promise<void> {
  using release = await openRelease(directory, publicKey);
  const { files, absent, unknown } = release;
  for (const name of files.keys()) say(`ok  ${name}`);
  for (const name of unknown) say(`not part of the release  ${name}`);
  say(`${files.size} of ${files.size + absent.length} files are present and verified`);
}

/** Checks that nodes which trust `publicKey` accept signature and files of an installer. */
export async function verifyInstaller(
  { name, layout, manifest: index }: BuiltImage,
  publicKey: string,
): Promise<void> {
  for (const image of await layout.parts(index)) {
    const { config, layers } = await layout.manifest(image);
    const { architecture } = JSON.parse(await Deno.readTextFile(layout.path(config.digest)));
    await using root = await tempDir("mkimage-verify-");
    for (const { digest } of layers) {
      await run("tar", ["-xf", layout.path(digest), "-C", root.path]);
    }
    const path = (file: string) => join(root.path, installerDirectory(file, architecture), file);
    const { version, parts } = await verifyManifest(
      await Deno.readFile(path(IMAGE_NAMES.manifest)),
      await Deno.readFile(path(IMAGE_NAMES.signature)),
      publicKey,
    );
    if (!name.endsWith(`:${version}`)) {
      throw new Error(`Cannot trust ${name}: it contains version ${version}`);
    }
    for (const part of parts) {
      if ((await hashFile(path(part.name))).sha256 === part.sha256) continue;
      throw new Error(`Cannot trust ${name}: its ${part.name} does not match the signed manifest`);
    }
  }
}
