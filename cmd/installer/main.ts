/**
 * Entry point of the installer image, which writes its release to a disk. The node has verified the
 * image and runs it in a container.
 *
 * @module
 */
import { basename } from "node:path/posix";
import { isBusy, rereadPartitions, zeroDevice } from "$ffi/block_device.ts";
import { MS, whileMounted } from "$ffi/mount.ts";
import { openWholeDisk, waitForPartitions } from "$lib/disk/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type InstallerDeps, installRelease, readArguments } from "./installer.ts";

/** Mount point of the EFI system partition inside the container. */
const ESP = "/mnt";

/** Access to the disks of this machine. */
function hostDeps(log: (line: string) => void): InstallerDeps {
  return {
    openDisk: open,
    zero: (path, sizeBytes) => zeroDevice(path, { to: sizeBytes }),
    async showPartitions(disk, gpt) {
      rereadPartitions(disk);
      await waitForPartitions(disk, gpt);
    },
    makeFat: (device, label) =>
      run("/usr/sbin/mkfs.fat", ["-F", "32", "-n", label, "--mbr=n", device]),
    async withEsp(device, work) {
      const flags = MS.NOSUID | MS.NODEV | MS.NOEXEC;
      const request = { source: device, target: ESP, type: "vfat", flags, data: "umask=0077" };
      // Unmounting writes everything. A global sync could wait forever for a pod's dead storage.
      await whileMounted(request, () => work(ESP));
    },
    log,
  };
}

async function open(path: string, { unused }: { readonly unused: boolean }) {
  const info = await Deno.stat(path).catch(() => undefined);
  if (!info?.isBlockDevice) throw new Error("no such block device");
  if (Number(await Deno.readTextFile(`/sys/class/block/${basename(path)}/ro`)) === 1) {
    throw new Error("the disk is read-only");
  }
  if (unused && isBusy(path)) throw new Error("the disk or one of its partitions is in use");
  return await openWholeDisk(path, { writable: true });
}

async function run(path: string, args: readonly string[]): Promise<void> {
  const { code, stderr } = await new Deno.Command(path, {
    args: [...args],
    stdin: "null",
    stdout: "null",
    stderr: "piped",
  }).output();
  if (code === 0) return;
  throw new Error(`${path} exited with code ${code}: ${new TextDecoder().decode(stderr).trim()}`);
}

const encoder = new TextEncoder();
const log = (line: string) => void Deno.stdout.writeSync(encoder.encode(`${line}\n`));

try {
  await installRelease(readArguments(Deno.args), hostDeps(log));
} catch (error) {
  log(messageOf(error));
  Deno.exit(1);
}
