/** Recognizes a filesystem, RAID member or other format that takes up a whole disk. */
import type { BlockFile } from "./block_file.ts";
import { FILESYSTEM_HEAD_BYTES } from "./device_links.ts";
import { contentProperties } from "./udev_properties.ts";

/** The magic number of a Linux RAID superblock. Metadata 0.90 uses the byte order of its host. */
const RAID_MAGIC = ["fc4e2ba9", "a92b4efc"];

/**
 * Returns blkid's name for the format of a disk, such as `ext4`. Partition tables don't count.
 * Neither does anything in an unreadable sector, which must not keep volumes from being mounted.
 */
export async function findSignature(disk: BlockFile): Promise<string | undefined> {
  const read = (offset: number, length: number) =>
    disk.read(offset, length).catch(() => new Uint8Array());
  for (const offset of trailingRaidOffsets(disk.sizeBytes)) {
    const magic = await read(offset, 4);
    if (RAID_MAGIC.includes(magic.toHex())) return "linux_raid_member";
  }
  const head = await read(0, Math.min(FILESYSTEM_HEAD_BYTES, disk.sizeBytes));
  return contentProperties(head).ID_FS_TYPE;
}

/** Returns where RAID metadata 0.90 and 1.0 have their superblocks, near the end of the disk. */
function trailingRaidOffsets(sizeBytes: number): number[] {
  const roundDown = (unit: number) => sizeBytes - sizeBytes % unit;
  return [roundDown(65_536) - 65_536, roundDown(4_096) - 8_192].filter((offset) => offset >= 0);
}
