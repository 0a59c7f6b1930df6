/** Makes a disk look like a member of a Linux RAID, without mdadm. blkid accepts the result. */
import type { BlockFile } from "../block_file.ts";

export const RAID_VERSIONS = ["0.90", "1.0", "1.1", "1.2"] as const;

const MAGIC = 0xa92b4efc;
/** Offsets in a version 1 superblock. */
const FIELDS = { major: 4, arrayId: 16, ownSector: 144 } as const;

/** Writes only the superblock, like an array whose data is still all zeros. */
export async function writeRaidSuperblock(
  disk: BlockFile,
  version: typeof RAID_VERSIONS[number],
): Promise<void> {
  // These offsets assume that the disk's size is a multiple of 64 KiB.
  const offsets = {
    "0.90": disk.sizeBytes - 65_536,
    "1.0": disk.sizeBytes - 8_192,
    "1.1": 0,
    "1.2": 4_096,
  };
  const superblock = new Uint8Array(4_096);
  const view = new DataView(superblock.buffer);
  view.setUint32(0, MAGIC, true);
  if (version !== "0.90") {
    view.setUint32(FIELDS.major, 1, true);
    superblock.fill(1, FIELDS.arrayId, FIELDS.arrayId + 16);
    view.setBigUint64(FIELDS.ownSector, BigInt(offsets[version] / 512), true);
  }
  await disk.write(offsets[version], superblock);
  await disk.flush();
}
