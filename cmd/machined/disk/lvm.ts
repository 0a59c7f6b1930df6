/** Activates logical volumes of LVM, so that pods can use them. */
import { DmDevice } from "$ffi/device_mapper.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import {
  type LogicalVolume,
  openBlockFile,
  type PhysicalVolume,
  planLvm,
  readPhysicalVolume,
} from "$lib/disk/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Host } from "../init/host.ts";
import type { Task } from "../init/sequencer.ts";
import { runProgram } from "../process/program.ts";
import { openAndRead } from "./block_devices.ts";
import type { VolumeDeps } from "./partitions.ts";

/** The program from the extension lvm2. */
const LVM = "/usr/sbin/lvm";
const LVM_TIMEOUT_MS = 2 * 60_000;

/**
 * Activates the logical volumes on all disks except the system disk. Without the extension lvm2,
 * only linear and striped volumes are supported. Logs errors.
 */
export function activateLogicalVolumes(
  { log, blockDevices }: Pick<VolumeDeps, "log" | "blockDevices">,
  programs: Host["programs"],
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
          log(`Cannot scan /dev/${device.name} for LVM: ${messageOf(error)}`);
        }
      }
      if (disks.length > 0 && await exists(LVM)) {
        return await activateWithLvm(disks, { programs, log }, signal);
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

async function activateWithLvm(
  disks: readonly PhysicalVolume[],
  { programs, log }: Pick<Host, "programs"> & Pick<VolumeDeps, "log">,
  signal: AbortSignal,
): Promise<void> {
  const devices = disks.map(({ path }) => path).join(",");
  const spec = { path: LVM, args: ["vgchange", "--activate", "ay", "--devices", devices] };
  const finished = runProgram(programs, spec, signal, (line) => log(`lvm: ${line.trim()}`));
  // The boot continues without killing lvm, which could leave a device suspended.
  await withTimeLimit(finished, LVM_TIMEOUT_MS, "lvm timed out after")
    .catch((error) => log(`Cannot activate all LVM volumes: ${messageOf(error)}`));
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
