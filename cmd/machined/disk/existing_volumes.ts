/** Finds the filesystem of an `ExistingVolumeConfig`. Nothing here writes to a disk. */
import { MS } from "$ffi/mount.ts";
import { type Facts, matchesVolume } from "$lib/cel/mod.ts";
import type { VolumeConfig } from "$lib/config/mod.ts";
import { type BlockDevice, type DeviceFacts, isVolumeName } from "$lib/disk/mod.ts";
import { advice, ProblemError } from "$lib/problems/mod.ts";
import { prettySize, type SelectableDisk } from "./disk_specs.ts";

/** The names of contents in Talos that differ from those of udev. */
export const CONTENT_NAMES: Readonly<Record<string, string>> = {
  ext2: "extfs",
  ext3: "extfs",
  ext4: "extfs",
  crypto_LUKS: "luks",
  LVM2_member: "lvm2-pv",
  ceph_bluestore: "bluestore",
};

/** The type for mount(2), by the name of a content. */
const MOUNT_TYPES: Readonly<Record<string, string>> = { xfs: "xfs", extfs: "ext4", vfat: "vfat" };

/** A disk or a partition, with the variables of a selector. */
export interface DiscoveredVolume {
  readonly device: BlockDevice;
  readonly volume: Facts<"volume">;
  readonly disk: SelectableDisk;
}

/** Returns the devices on `disks`, without the node's or Talos' system partitions. */
export function discoverVolumes(
  disks: readonly SelectableDisk[],
  devices: readonly BlockDevice[],
  contents: readonly DeviceFacts[],
): DiscoveredVolume[] {
  return devices.flatMap((device) => {
    const disk = disks.find(({ id }) => id === (device.disk ?? device.name));
    const facts = contents.find(({ name }) => name === device.name);
    if (!disk || !facts || device.volumeName) return [];
    const isOnTalosDisk = devices.some(({ name, talos }) => name === disk.id && talos);
    if (isOnTalosDisk && !isVolumeName(facts.partitionName ?? "")) return [];
    const content = facts.content?.ID_FS_TYPE ?? "";
    const volume = {
      name: CONTENT_NAMES[content] ?? content,
      uuid: facts.filesystem?.uuid,
      label: facts.filesystem?.label,
      size: device.sizeBytes,
      pretty_size: prettySize(device.sizeBytes),
      type: device.disk ? "partition" : "disk",
      dev_path: `/dev/${device.name}`,
      parent: device.disk,
      parent_dev_path: device.disk && disk.dev_path,
      partition_uuid: facts.partitionId,
      partition_label: facts.partitionName,
      partition_index: facts.partition,
    };
    return [{ device, volume, disk }];
  });
}

/** The filesystem that a volume mounts. */
export interface SelectedFilesystem {
  readonly device: BlockDevice;
  /** The type for mount(2). */
  readonly type: string;
  /** What the node remembers about this choice: the UUID, a space, and the selector. */
  readonly record: string;
}

/** Returns the UUID in a `record`, unless the administrator has changed the selector since. */
function rememberedUuid(record: string, match: string): string | undefined {
  const [uuid = ""] = record.split(" ", 1);
  return uuid !== "" && record === `${uuid} ${match}` ? uuid : undefined;
}

/**
 * Returns the one filesystem that the selector of a volume matches. With the `record` of an earlier
 * choice, it accepts only that filesystem, because a tenant can give any label to its own disk.
 *
 * @throws {Error} if there are several; a `ProblemError` if there is none
 */
export function selectExisting(
  { id, discovery }: VolumeConfig,
  discovered: readonly DiscoveredVolume[],
  record = "",
): SelectedFilesystem {
  const match = discovery?.volumeSelector?.match ?? "false";
  const uuid = rememberedUuid(record, match);
  const selected = discovered
    .filter(({ volume }) => uuid === undefined || volume.uuid === uuid)
    .filter(({ volume, disk }) => matchesVolume(match, volume, disk));
  const usable = selected.flatMap(({ device, volume }) => {
    const type = MOUNT_TYPES[volume.name ?? ""];
    return type ? [{ device, type, record: `${volume.uuid ?? ""} ${match}` }] : [];
  });
  if (usable.length > 1) {
    const paths = usable.map(({ device }) => `/dev/${device.name}`).join(" and ");
    const field = uuid === undefined ? "volume.uuid" : "disk.serial";
    throw new Error(`the selector matches ${paths}; use ${field} to select one of them`);
  }
  if (usable[0]) return usable[0];
  if (uuid !== undefined) {
    throw new ProblemError({
      code: "volume.noDisk",
      subject: id,
      detail: `${id}: the selector no longer matches the previously used filesystem ${uuid}`,
      remedy: advice("volume.attachDisk"),
    });
  }
  const reasons = selected.map(({ volume }) =>
    `${volume.dev_path} contains ${volume.name || "no recognized filesystem"}`
  );
  throw new ProblemError({
    code: "volume.noDisk",
    subject: id,
    detail: `${id}: ${reasons.join(", ") || "no unused filesystem matches its selector"}`,
    remedy: advice("volume.compareSelector"),
  });
}

export function existingMountFlags({ mount = {} }: VolumeConfig): number {
  const { readOnly, disableAccessTime, secure = true } = mount;
  return (readOnly ? MS.RDONLY : 0) | (disableAccessTime ? MS.NOATIME : 0) |
    (secure ? MS.NOSUID | MS.NODEV : 0);
}
