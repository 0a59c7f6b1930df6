/** Creates disks and CDs without a release. */
import { dirname, join } from "node:path";
import { run } from "../../mkimage/tools.ts";

/** Creates an empty disk image. Replaces an existing file. */
export async function blankDisk(path: string, sizeBytes: number): Promise<void> {
  await Deno.writeFile(path, new Uint8Array());
  await Deno.truncate(path, sizeBytes);
}

/**
 * Creates a disk with a STATE volume, on which a node stores its configuration. Needs `mkfs.xfs`.
 */
export async function makeStateDisk(path: string): Promise<void> {
  await blankDisk(path, 512 << 20);
  await run("/sbin/mkfs.xfs", ["-q", "-L", "STATE", path]);
}

/** Creates a CD with the label `metal-iso` and this configuration. Needs `genisoimage`. */
export async function configVolume(file: string, yaml: string): Promise<void> {
  const root = await Deno.makeTempDir({ dir: dirname(file), prefix: "config-volume-" });
  await Deno.writeTextFile(join(root, "config.yaml"), yaml);
  await run("genisoimage", ["-quiet", "-V", "metal-iso", "-R", "-J", "-o", file, root]);
  await Deno.remove(root, { recursive: true });
}
