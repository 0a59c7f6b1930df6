/** Activates logical volumes of LVM, so that pods can use them. */
import { DmDevice } from "$ffi/device_mapper.ts";
import {
  type LogicalVolume,
  openBlockFile,
  type PhysicalVolume,
  planLvm,
  readPhysicalVolume,
} from "$lib/disk/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Task } from "../init/sequencer.ts";
import { openAndRead } from "./block_devices.ts";
import type { VolumeDeps } from "./partitions.ts";

/** Activates the logical volumes on all disks except the system disk. Logs errors. */
export function activateLogicalVolumes(
  { log, blockDevices }: Pick<VolumeDeps, "log" | "blockDevices">,
): Task {
  return {
    name: "activateLogicalVolumes",
    async run(signal) {
      const disks: PhysicalVolume[] = [];
      for (const device of await blockDevices()) {
        signal.throwIfAborted();
        if (device.volumeName !== undefined || device.isSystemDisk) continue;
        try {
          const { name, disk = name } = device;
          const open = () => openBlockFile(`/dev/${name}`, device);
          const found = await openAndRead(`/dev/${disk}`, open, readPhysicalVolume);
          if (found) disks.push(found);
        } catch (error) {
          log(`Cannot look for LVM on /dev/${device.name}: ${messageOf(error)}`);
        }
      }
      const { volumes, faults } = planLvm(disks);
      for (const fault of faults) log(fault);
      const directories = new Set<string>();
      for (const volume of volumes) {
        const path = `/dev/${volume.group}/${volume.name}`;
        try {
          const device = activate(volume);
          Deno.symlinkSync(`../${device}`, `/dev/mapper/${volume.mapped}`);
          // A volume group must not use an existing directory of the kernel or another program.
          if (!directories.has(volume.group)) {
            Deno.mkdirSync(`/dev/${volume.group}`, { mode: 0o755 });
          }
          directories.add(volume.group);
          Deno.symlinkSync(`../mapper/${volume.mapped}`, path);
          log(`LVM volume ${path} is active`);
        } catch (error) {
          log(`Cannot activate LVM volume ${path}: ${messageOf(error)}`);
        }
      }
    },
  };
}

/** Maps a volume and returns its name under /dev. */
function activate({ mapped, uuid, readOnly, segments }: LogicalVolume): string {
  const device = DmDevice.create(mapped, { readOnly, uuid });
  try {
    device.load(segments, { readOnly });
    device.resume();
    return device.path().replace(/^\/dev\//, "");
  } catch (error) {
    device.remove();
    throw error;
  }
}
