/**
 * Releases the storage that pods leave behind when they stop. Otherwise it keeps /var busy, which
 * fails an upgrade or a reset, or it blocks the final sync before a reboot.
 */
import { detachLoop } from "$ffi/block_device.ts";
import { removeUnusedDmDevices } from "$ffi/device_mapper.ts";
import { pollUntil, withTimeLimit } from "$lib/clock/mod.ts";
import { parseMeminfo } from "$lib/procfs/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { entriesIn } from "../process/files.ts";
import type { Task } from "../init/sequencer.ts";
import { fact } from "./block_devices.ts";

/**
 * How long NFS mounts may outlive the pods. Closing a file writes its data to the server, so a
 * mount that's still there by then is usually waiting for a server that's gone.
 */
const NFS_TIMEOUT_MS = 30_000;
/** The wait is repeated, up to this many times, while the node writes at least this much data. */
const MAX_NFS_ROUNDS = 20;
const PROGRESS_KIB = 1_024;

/**
 * Waits for all NFS mounts to disappear, and then shuts down those that remain.
 *
 * A process with unwritten data for an unreachable server can't exit, even after SIGKILL, and it
 * keeps its container's filesystems mounted. `umount -f` doesn't help: the mount may only exist in
 * that container, and the client would send its next request. The `shutdown` file in sysfs fails
 * all current and future requests, in every mount namespace.
 */
export function disconnectNfsMounts(
  log: (line: string) => void,
  { root = "", timeoutMs = NFS_TIMEOUT_MS } = {},
): Task {
  return {
    name: "disconnectNfsMounts",
    async run(signal) {
      const areGone = async () => (await nfsShutdownFiles(root)).length === 0;
      let unwritten = await unwrittenKib(root);
      for (let round = 0; round < MAX_NFS_ROUNDS; round++) {
        if (await pollUntil(areGone, { pauseMs: 200, limitMs: timeoutMs, signal })) return;
        const before = unwritten;
        unwritten = await unwrittenKib(root);
        // A server that is only slow must still get all of the data.
        if (before - unwritten < PROGRESS_KIB) break;
      }
      log(
        `NFS mounts from ${await nfsServers(root)} are still in use: disconnecting them, which ` +
          "discards any data that the server hasn't received",
      );
      for (const path of await nfsShutdownFiles(root)) {
        await Deno.writeTextFile(path, "1", { create: false })
          .catch((error) => log(`Cannot disconnect an NFS mount: ${messageOf(error)}`));
      }
    },
  };
}

/** Returns how much data in the page cache has yet to be written, for all filesystems together. */
async function unwrittenKib(root: string): Promise<number> {
  const { dirty, writeback } = parseMeminfo(await fact(`${root}/proc/meminfo`));
  return Number(dirty + writeback);
}

/** Returns one file for each NFS filesystem that's mounted, or still being unmounted. */
async function nfsShutdownFiles(root: string): Promise<string[]> {
  const directory = `${root}/sys/fs/nfs`;
  const names = (await entriesIn(directory)).map(({ name }) => name);
  return names.filter((name) => name !== "net").map((name) => `${directory}/${name}/shutdown`);
}

async function nfsServers(root: string): Promise<string> {
  const [, ...rows] = (await fact(`${root}/proc/fs/nfsfs/servers`)).split("\n");
  const hostnames = rows.map((row) => row.split(" ").at(-1));
  return [...new Set(hostnames)].join(", ");
}

/** Releasing a device flushes it, which never finishes if the storage behind it is gone. */
const RELEASE_TIMEOUT_MS = 60_000;

/**
 * Detaches loop devices and removes device-mapper devices, such as LUKS and LVM volumes. Devices
 * that are still mounted, including the node's own, keep working. Logs errors.
 */
export async function releaseVirtualDevices(log: (line: string) => void): Promise<void> {
  const logError = (error: unknown) => log(`Cannot release a pod's device: ${messageOf(error)}`);
  const release = async () => {
    for (const { name } of await entriesIn("/sys/block")) {
      // Only attached loop devices have this file. With 1, the kernel detaches them by itself.
      if (await fact(`/sys/block/${name}/loop/autoclear`) !== "0") continue;
      await detachLoop(`/dev/${name}`).catch(logError);
    }
    await removeUnusedDmDevices();
  };
  await withTimeLimit(release(), RELEASE_TIMEOUT_MS, "its storage did not respond within")
    .catch(logError);
}
