/** Repairs a copy of a volume like the next boot after a power failure. */
import { chooseVolume, filesystemBytes, openBlockFile, type Probe, probe } from "$lib/disk/mod.ts";
import { mkfsArguments } from "../../cmd/machined/disk/partitions.ts";
import { run } from "../../mkimage/tools.ts";

/**
 * Makes the same decisions as a node for the partition `label` in a file, and formats it if a node
 * would.
 *
 * @throws {Error} if a node could neither mount nor format the volume
 */
export async function recoverVolume(file: string, label: string): Promise<void> {
  const { size } = await Deno.stat(file);
  let found = await probeFile(file);
  if (found.unfinished?.work === "wipe") {
    await Deno.truncate(file, 0);
    await Deno.truncate(file, size);
    found = await probeFile(file);
  }
  const device = { name: "vda", volumeName: label, readOnly: false, sizeBytes: size, ...found };
  const volume = chooseVolume(label, [device]);
  if (!volume) throw new Error("it is neither mounted nor formatted by the next boot");
  if (!volume.format) return;
  const plan = { label, bytes: filesystemBytes(size), force: found.unfinished !== undefined };
  await run("/sbin/mkfs.xfs", mkfsArguments(file, plan));
}

async function probeFile(file: string): Promise<Probe> {
  await using blockFile = await openBlockFile(file);
  return await probe(blockFile);
}
