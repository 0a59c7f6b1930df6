/** Starts copies of a saved QEMU machine, so that tests need not boot each one. */
import { convertDisk } from "../cluster/disks.ts";
import { diskOf, monitorCommand, waitUntilLoaded } from "../cluster/saved_machine.ts";

/** Copies the saved disks to `disks`, in the order in which they were saved. */
export async function copyDisks(directory: string, disks: readonly string[]): Promise<void> {
  for (const [index, disk] of disks.entries()) await convertDisk(diskOf(directory, index), disk);
}

/** Waits until QEMU has loaded a saved machine, and resumes it. */
export async function resumeMachine(monitor: string): Promise<void> {
  await waitUntilLoaded(monitor);
  await monitorCommand(monitor, "cont");
}
