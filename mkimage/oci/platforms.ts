/** Images for several architectures under one name. */
import { type Arch, findArch } from "$lib/arch/mod.ts";
import { sha256 } from "../files.ts";
import type { BuiltImage } from "./build.ts";
import { type Descriptor, json, MEDIA, OciLayout } from "./image.ts";

/** Returns the architectures of a flag that can be repeated, or have commas. */
export function parseArchs(lists: readonly string[]): Arch[] {
  return [...new Set(lists.flatMap((list) => list.split(",")))].sort().map(findArch);
}

/**
 * Creates an index in the layout `directory`, from which each machine pulls the image of its
 * architecture.
 *
 * @throws {TypeError} if two images have the same architecture
 */
export async function combineImages(
  name: string,
  images: readonly BuiltImage[],
  directory: string,
): Promise<BuiltImage> {
  const layout = new OciLayout(directory);
  const byArch = new Map<string, Descriptor & { readonly platform: object }>();
  for (const image of images) {
    const { mediaType, digest, size } = image.manifest;
    const { config } = await image.layout.manifest(image.manifest);
    const { architecture, os } = JSON.parse(
      await Deno.readTextFile(image.layout.path(config.digest)),
    );
    if (byArch.has(architecture)) {
      throw new TypeError(`Cannot create ${name}: two of its images are for ${architecture}`);
    }
    byArch.set(architecture, { mediaType, digest, size, platform: { architecture, os } });
    await layout.link(name, image.layout, image.manifest);
  }
  const manifests = [...byArch.keys()].sort().map((arch) => byArch.get(arch));
  const bytes = json({ schemaVersion: 2, mediaType: MEDIA.index, manifests });
  const digest = `sha256:${sha256(bytes)}`;
  const manifest = { mediaType: MEDIA.index, digest, size: bytes.length };
  await layout.put(name, { manifest, blobs: new Map([[digest, bytes]]) });
  const sizeBytes = images.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
  return { name, layout, manifest, sizeBytes };
}
