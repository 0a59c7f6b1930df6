/** Partition tables with the volumes of a node. */
import { type Gpt, type GptPartition, lastAligned, PARTITION_TYPE } from "./gpt.ts";

const MIB = 1 << 20;
const MAX_PARTITIONS = 128;

/** Whether a partition has the name of a user volume or a raw volume. */
export function isVolumeName(name: string): boolean {
  return /^[ur]-[a-zA-Z0-9-]+$/.test(name);
}

/** Whether each partition is a user volume, a raw volume or EPHEMERAL. */
export function hasOnlyVolumes({ partitions }: Gpt): boolean {
  return partitions.every(({ name, type }) =>
    type === PARTITION_TYPE.linux && (isVolumeName(name) || name === "EPHEMERAL")
  );
}

/** Returns the largest range that no partition uses, in whole MiB. */
export function freeRange(gpt: Gpt): { readonly firstSector: number; readonly bytes: number } {
  const step = MIB / gpt.sectorBytes;
  const starts = [step, ...gpt.partitions.map(({ lastSector }) => lastSector + 1)];
  const ranges = starts.map((start) => {
    const firstSector = Math.ceil(start / step) * step;
    const later = gpt.partitions.filter(({ lastSector }) => lastSector >= firstSector);
    const end = Math.min(lastAligned(gpt), ...later.map((one) => one.firstSector));
    return { firstSector, bytes: Math.max(0, Math.floor((end - firstSector) / step)) * MIB };
  });
  return ranges.reduce((largest, range) => range.bytes > largest.bytes ? range : largest);
}

/** Returns a new partition of at most `bytes` at the start of `freeRange`, if one fits. */
export function newPartition(gpt: Gpt, name: string, bytes: number): GptPartition | undefined {
  const { firstSector, bytes: freeBytes } = freeRange(gpt);
  const sectors = Math.floor(Math.min(bytes, freeBytes) / MIB) * MIB / gpt.sectorBytes;
  let number = 1;
  while (gpt.partitions.some((partition) => partition.number === number)) number++;
  if (sectors <= 0 || number > MAX_PARTITIONS) return undefined;
  const type = PARTITION_TYPE.linux;
  const id = crypto.randomUUID();
  const lastSector = firstSector + sectors - 1;
  return { number, type, id, name, firstSector, lastSector, attributes: 0n };
}

/** Returns the table with a partition added, or instead of the one with its number. */
export function withPartition(gpt: Gpt, partition: GptPartition): Gpt {
  const others = gpt.partitions.filter(({ number }) => number !== partition.number);
  return { ...gpt, partitions: [...others, partition].sort((a, b) => a.number - b.number) };
}

/**
 * Returns a partition with the size that `limit` gives, at most up to the next partition. It can be
 * smaller than before. `limit` gets the space up to the end of the disk, so that a percentage keeps
 * its meaning when other volumes follow.
 */
export function resized(
  gpt: Gpt,
  partition: GptPartition,
  limit: (availableBytes: number) => number,
): GptPartition {
  const { firstSector } = partition;
  const later = gpt.partitions.map((one) => one.firstSector).filter((one) => one > firstSector);
  const bytesTo = (sector: number) => (sector - firstSector) * gpt.sectorBytes;
  const end = lastAligned(gpt);
  const wanted = Math.min(bytesTo(Math.min(end, ...later)), limit(bytesTo(end)));
  const bytes = Math.max(1, Math.floor(wanted / MIB)) * MIB;
  return { ...partition, lastSector: firstSector + bytes / gpt.sectorBytes - 1 };
}
