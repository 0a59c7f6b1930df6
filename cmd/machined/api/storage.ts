/** The storage service: lists disks, and wipes those that the node does not use. */
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { isBusy, rereadPartitions, zeroDevice } from "$ffi/block_device.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { type BlockDevice, isVolumeName } from "$lib/disk/mod.ts";
import type { DiskSpec } from "$lib/resources/mod.ts";
import { COPY_VAR } from "$lib/text/mod.ts";
import {
  BlockDeviceWipeDescriptor_Method as WipeMethod,
  Disk_Type,
  type StorageService,
} from "$proto/storage/storage_pb.ts";
import { precondition } from "../config/refusals.ts";
import { blockDevices } from "../disk/block_devices.ts";
import { diskSpecs } from "../disk/disk_specs.ts";
import { partitionRemover } from "../disk/volume_disks.ts";

export interface Storage {
  /** Returns the whole disks by name. Reads only /sys. */
  readonly disks: () => Promise<Record<string, DiskSpec>>;
  /** Returns the disks and partitions with their roles. Reads each of them. */
  readonly devices: () => Promise<readonly BlockDevice[]>;
}

/** A machine without disks. /sys/block would list those of the host. */
export const NO_STORAGE: Storage = { disks: async () => ({}), devices: async () => [] };

/** Returns the disks of this machine. Concurrent calls share one scan. */
export function hostStorage(log: (line: string) => void, root = "/sys/block"): Storage {
  let scan: Promise<BlockDevice[]> | undefined;
  return {
    disks: () => diskSpecs(root),
    devices: () => scan ??= blockDevices(log).finally(() => scan = undefined),
  };
}

function diskType({ transport, rotational }: DiskSpec): Disk_Type {
  if (transport === "nvme") return Disk_Type.NVME;
  if (transport === "mmc") return Disk_Type.SD;
  return rotational ? Disk_Type.HDD : Disk_Type.SSD;
}

/** A disk that does not respond must not hide the list, which then marks no system disk. */
const SCAN_MS = 5_000;

/** Lists the disks that the system can be installed to, and wipes unused ones. */
export function storageService(storage: Storage): ServiceImpl<typeof StorageService> {
  return {
    async disks() {
      const devices = await withTimeLimit(storage.devices(), SCAN_MS, "disk scan timed out after")
        .catch(() => []);
      const disks = Object.entries(await storage.disks()).map(([name, disk]) => ({
        size: BigInt(disk.size),
        model: disk.model,
        deviceName: disk.dev_path,
        serial: disk.serial,
        wwid: disk.wwid,
        type: diskType(disk),
        busPath: disk.bus_path,
        systemDisk: devices.some((device) => device.name === name && device.isSystemDisk),
        readonly: disk.readonly,
        otherSystem: devices.find((device) => device.name === name)?.talos ?? "",
      }));
      return { messages: [{ disks }] };
    },
    async blockDeviceWipe({ devices: requested }, { signal }) {
      const devices = await storage.devices();
      // All devices are checked before the first write.
      const wipes = await Promise.all(
        requested.map(async ({ device: name, method, dropPartition }) => {
          const found = unused(name, devices);
          return {
            ...found,
            method,
            drop: dropPartition ? await dropper(found.device) : undefined,
          };
        }),
      );
      for (const { method, device, partitions, drop } of wipes) {
        if (method === WipeMethod.ZEROES) {
          await zeroDevice(`/dev/${device.name}`, { to: device.sizeBytes }, signal);
        } else for (const one of [...partitions, device]) await zeroEnds(one, signal);
        if (partitions.length > 0) rereadPartitions(`/dev/${device.name}`);
        await drop?.();
      }
      return { messages: [{}] };
    },
  };
}

/** Returns a device with its partitions. @throws {ConnectError} unless it may be wiped */
function unused(name: string, devices: readonly BlockDevice[]) {
  const device = devices.find((one) => one.name === name);
  if (!device) {
    const message = `Cannot wipe "${name}": there is no such disk or partition; use a name from ` +
      '"talosctl get disks", such as sdb';
    throw new ConnectError(message, Code.NotFound);
  }
  const partitions = devices.filter(({ disk }) => disk === name);
  const related = [device, ...partitions, ...devices.filter((one) => one.name === device.disk)];
  const isUserVolume = isVolumeName(device.volumeName ?? "");
  if (
    !isUserVolume &&
    related.some(({ isSystemDisk, volumeName }) => isSystemDisk || volumeName !== undefined)
  ) {
    throw precondition(
      `Cannot wipe ${name}: it holds system data; to erase the node, ${COPY_VAR} and then run ` +
        '"talosctl reset"',
    );
  }
  if (device.readOnly) throw precondition(`Cannot wipe ${name}: it is read-only`);
  if (isBusy(`/dev/${name}`)) {
    throw precondition(
      `Cannot wipe ${name}: the device is in use; remove it from the configuration or from ` +
        "the pod that uses it",
    );
  }
  return { device, partitions };
}

async function dropper(device: BlockDevice): Promise<() => Promise<void>> {
  const remove = await partitionRemover(device);
  if (remove) return remove;
  throw precondition(
    `Cannot drop ${device.name}: it is not a user volume or raw volume partition on this node, ` +
      "or its partition table is damaged; omit --drop-partition",
  );
}

/** Covers partition tables, and the signatures of filesystems, RAID, LVM, LUKS and ZFS. */
const END_BYTES = 16 << 20;

async function zeroEnds({ name, sizeBytes }: BlockDevice, signal: AbortSignal): Promise<void> {
  const bytes = Math.min(END_BYTES, sizeBytes);
  await zeroDevice(`/dev/${name}`, { from: sizeBytes - bytes, to: sizeBytes }, signal);
  await zeroDevice(`/dev/${name}`, { to: bytes }, signal);
}
