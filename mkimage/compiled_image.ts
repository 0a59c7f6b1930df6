/** Builds the compiled image of a release, and keeps it only if it is small enough and works. */
import { join } from "node:path";
import { tempDir, writeAtomically } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { buildImage, type ImageOptions, type PartSize } from "./image.ts";
import { checkNode, type NodeCheckOptions } from "./node_check.ts";
import { IMAGE_NAMES } from "./paths.ts";

/** The size limit of the root filesystem, which stays in the memory of a node. */
export const ROOTFS_LIMIT_BYTES = 80e6;

/** @throws {Error} with the reason if there is no such image. `output` is then unchanged. */
export async function buildCompiledImage(options: ImageOptions): Promise<PartSize[]> {
  await using work = await tempDir("mkimage-compiled-");
  try {
    const candidate = join(work.path, "image");
    const parts = await buildImage({ ...options, output: candidate });
    await keepIfGood(candidate, options.output, options);
    return parts;
  } catch (cause) {
    throw new Error(`Cannot build a compiled image: ${messageOf(cause)}`, { cause });
  }
}

/**
 * Copies the image in `candidate` to `output` if it is within the size limit, and its node becomes
 * Ready and installs itself as an upgrade.
 *
 * @throws {Error} with the reason otherwise
 */
export async function keepIfGood(
  candidate: string,
  output: string,
  options: NodeCheckOptions,
): Promise<void> {
  const { size } = await Deno.stat(join(candidate, IMAGE_NAMES.rootfs));
  if (size >= ROOTFS_LIMIT_BYTES) {
    throw new Error(
      `${IMAGE_NAMES.rootfs} is ${size} bytes, but the limit is ${ROOTFS_LIMIT_BYTES}`,
    );
  }
  await checkNode(candidate, options);
  await Deno.mkdir(output, { recursive: true });
  for await (const { name, isFile } of Deno.readDir(candidate)) {
    if (!isFile) continue;
    await writeAtomically(join(output, name), await Deno.readFile(join(candidate, name)));
  }
}
