/** Checks that a disk boots after a power failure. */
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { freshFirmware } from "../support/disk_image.ts";
import { BOOT_MS, startNode } from "../support/node.ts";
import { copyDisk } from "./volumes.ts";

/** Console output of a machine that is running or in maintenance mode. */
const UP = /maintenance mode: |(?<!re)boot sequence: done/;
/** Console output of the kernel or of PID 1 after a fatal error. */
const BROKEN = /Kernel panic|rebooting in \d+ seconds|Call Trace:/;

/**
 * Boots a copy of the disk.
 *
 * @throws {Error} with the end of the console if it does not boot
 */
export async function bootCopy(disk: string): Promise<void> {
  await using directory = await tempDir("powercut-boot-");
  const copy = join(directory.path, "disk.raw");
  await copyDisk(disk, copy);
  await using node = await startNode({
    disks: [copy],
    firmware: await freshFirmware(directory.path),
    memoryMib: 2048,
  });
  const [seen] = await node.vm.until(new RegExp(`${UP.source}|${BROKEN.source}`), BOOT_MS);
  if (!BROKEN.test(seen)) return;
  const tail = (await node.vm.console()).split("\n").slice(-40).join("\n");
  throw new Error(`Cannot boot after a power cut:\n${tail}`);
}
