/** Finds the partition of a volume, or the place for a new one, and writes partition tables. */
import { addPartition, isBusy, removePartition, resizePartition } from "$ffi/block_device.ts";
import { matchesDisk } from "$lib/cel/mod.ts";
import { parseSizeLimit, type Provisioning } from "$lib/config/mod.ts";
import {
  type BlockDevice,
  clearEnds,
  clearEndsWithMarker,
  type DiskInspection,
  type DiskUse,
  freeRange,
  type Gpt,
  type GptPartition,
  inspectDisk,
  isNodeGpt,
  isVolumeName,
  newPartition,
  openWholeDisk,
  partitionDevice,
  partitionFile,
  resized,
  waitForPartitions,
  withEvidence,
  withPartition,
  writeGpt,
} from "$lib/disk/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { blockDevice, blockFacts, fact, openAndRead, openDisk } from "./block_devices.ts";
import { prettySize, type SelectableDisk, selectableDisks } from "./disk_specs.ts";
import { wantedLinks } from "./udevd.ts";

/** A disk that a selector can choose. */
export interface VolumeDisk {
  readonly spec: SelectableDisk;
  /** The value of `system_disk`. */
  readonly isSystem: boolean;
  /** Absent if the disk cannot be read. */
  readonly table?: DiskInspection;
  /** Why nothing may be created on it. Follows its name in messages. */
  readonly fault?: string;
}

/** Time limit for reading the table of a disk. */
const READ_MS = 30_000;

/** Returns the disks of this machine with their links, which udevd may not have created yet. */
export async function disksWithLinks(log: (line: string) => void): Promise<SelectableDisk[]> {
  const links = [...wantedLinks(await blockFacts(log))];
  return (await selectableDisks()).map((disk) => ({
    ...disk,
    symlinks: links.filter(([, name]) => name === disk.id).map(([link]) => `/dev/${link}`),
  }));
}

/** Reads the partition tables. A disk that `devices` lacks belongs to `machine.disks`. */
export function readVolumeDisks(
  specs: readonly SelectableDisk[],
  devices: readonly Pick<BlockDevice, "name" | "isSystemDisk" | "volumeName" | "talos">[],
  use: DiskUse = "userVolume",
): Promise<VolumeDisk[]> {
  return Promise.all(specs.map(async (spec): Promise<VolumeDisk> => {
    const device = devices.find(({ name }) => name === spec.id);
    if (!device) {
      return { spec, isSystem: false, fault: "is listed in machine.disks or is unreadable" };
    }
    if (device.volumeName) return { spec, isSystem: true, fault: `is ${device.volumeName}` };
    const path = spec.dev_path;
    const isSystem = device.isSystemDisk === true;
    try {
      const table = await inspect(path, use);
      const fault = creationFault(spec, device, table);
      return { spec, isSystem, table, ...fault ? { fault } : {} };
    } catch (error) {
      return { spec, isSystem, fault: `cannot be read: ${messageOf(error)}` };
    }
  }));
}

/** Returns why no volume may be created on a disk, or undefined if one may. */
function creationFault(
  spec: SelectableDisk,
  { isSystemDisk, talos }: Pick<BlockDevice, "isSystemDisk" | "talos">,
  table: DiskInspection,
): string | undefined {
  if (spec.readonly) return "is read-only";
  if (table.content === "nothing") return isBusy(spec.dev_path) ? "is in use" : undefined;
  if (table.content === "volumes") return undefined;
  if (isSystemDisk && isNodeGpt(table.gpt)) return undefined;
  return talos ? `contains ${talos}` : withEvidence("contains other data", table);
}

function inspect(path: string, use: DiskUse): Promise<DiskInspection> {
  return openAndRead(path, () => openWholeDisk(path), (disk) => inspectDisk(disk, use), READ_MS);
}

/** Returns whether the selector of a volume matches a disk. Without one, the system disk does. */
export function isSelected(
  { diskSelector }: Provisioning,
  { spec, isSystem }: VolumeDisk,
): boolean {
  return matchesDisk(diskSelector?.match || "system_disk", spec, isSystem);
}

/** Returns a function from the free bytes to those that a volume may have. */
export function sizeLimit({ maxSize = "" }: Provisioning = {}): (freeBytes: number) => number {
  return parseSizeLimit(maxSize) ?? ((freeBytes) => freeBytes);
}

/** A partition that exists, or that is to be written to the table. */
export interface Place {
  readonly disk: VolumeDisk;
  readonly gpt: Gpt;
  readonly partition: GptPartition;
}

/** The free space that a volume needs by default, as in Talos. */
const MIN_BYTES = 100 << 20;

/** Returns the error of a volume that waits for a disk. */
export function noDisk(name: string, reasons: readonly string[]): ProblemError {
  const cause = reasons.join(", ") || "no disk matches its selector";
  return new ProblemError({ code: "volume.noDisk", subject: name, detail: `${name}: ${cause}` });
}

/**
 * Returns the partition `name`, or a new one on the first selected disk with enough space. Never
 * returns a new one if the data may be somewhere else.
 *
 * @param knownId the GUID of the partition that the volume has used before
 * @throws {Error} if there is no place; a `ProblemError` if only a suitable disk is missing
 */
export function placeVolume(
  name: string,
  wanted: Provisioning,
  disks: readonly VolumeDisk[],
  knownId?: string,
): Place {
  const named = disks.flatMap((disk) => {
    const gpt = disk.table?.gpt;
    const found = gpt?.partitions.filter((one) =>
      one.name === name && one.id === (knownId ?? one.id)
    );
    return gpt && found ? found.map((partition) => ({ disk, gpt, partition })) : [];
  });
  const paths = named.map(({ disk }) => disk.spec.dev_path).join(" and ");
  // Anyone who can write to a disk can name a partition, so the name alone is not enough.
  const own = knownId && named.length === 1
    ? named
    : named.filter(({ disk }) => isSelected(wanted, disk));
  if (own.length === 1) return own[0]!;
  if (named.length > 0) {
    throw new Error(
      `found a partition named ${name} on ${paths}; the selector must match exactly one disk ` +
        "that has this partition",
    );
  }
  if (knownId) {
    throw new Error(
      "the volume's partition is missing; attach its disk, or remove the volume from the " +
        "configuration and re-add it to create an empty volume",
    );
  }
  const reasons: string[] = [];
  for (const disk of disks.filter((one) => isSelected(wanted, one))) {
    const gpt = disk.fault === undefined ? disk.table?.gpt : undefined;
    const freeBytes = gpt ? freeRange(gpt).bytes : 0;
    const bytes = sizeLimit(wanted)(freeBytes);
    const fits = wanted.minSize ? bytes >= wanted.minSize : freeBytes >= MIN_BYTES;
    const partition = gpt && fits ? newPartition(gpt, name, bytes) : undefined;
    if (gpt && partition) return { disk, gpt, partition };
    reasons.push(`${disk.spec.dev_path} ${disk.fault ?? `has only ${prettySize(freeBytes)} free`}`);
  }
  throw noDisk(name, reasons);
}

/** Returns a place with the size that `maxSize` allows. Only a blank partition may shrink. */
export function withSize(place: Place, wanted: Provisioning, mayShrink = false): Place {
  const partition = resized(place.gpt, place.partition, sizeLimit(wanted));
  const isAllowed = mayShrink || partition.lastSector > place.partition.lastSector;
  return isAllowed && place.disk.fault === undefined ? { ...place, partition } : place;
}

/**
 * Writes a new or resized partition to the table, and returns its device.
 *
 * @param isBlank whether an existing partition has no data, and must count as blank afterwards
 */
export async function usePlace(
  { disk: { spec, table }, gpt, partition }: Place,
  { log, isBlank = false }: { readonly log: (line: string) => void; readonly isBlank?: boolean },
): Promise<BlockDevice> {
  const before = gpt.partitions.find(({ id }) => id === partition.id);
  const { number, name, firstSector, lastSector } = partition;
  const startBytes = firstSector * gpt.sectorBytes;
  const lengthBytes = (lastSector + 1) * gpt.sectorBytes - startBytes;
  if (before?.lastSector !== lastSector) {
    await using disk = await openDisk(spec.id);
    // The marker lets a half-written table count as nothing after a power failure. A signature
    // that an interrupted wipe has left would make the new table count as other data.
    if (table?.content === "nothing") await clearEndsWithMarker(disk);
    // Old data in the free space would be taken for the content of the volume.
    if (!before || isBlank) await clearEnds(partitionFile(disk, gpt, partition));
    await writeGpt(disk, withPartition(gpt, partition));
    log(`${spec.dev_path}: ${name} is now ${Math.floor(lengthBytes / 1e6)} MB`);
  }
  const device = partitionDevice(spec.id, number);
  const [start, length] = await Promise.all(
    ["start", "size"].map(async (file) =>
      Number(await fact(`/sys/class/block/${device}/${file}`)) * 512
    ),
  );
  const extent = { number, startBytes, lengthBytes };
  if (start === 0) addPartition(spec.dev_path, extent);
  else if (start !== startBytes) {
    throw new Error(`the kernel is still using the old layout for /dev/${device}; reboot the node`);
  } else if (length !== lengthBytes) resizePartition(spec.dev_path, extent);
  await waitForPartitions(spec.dev_path, { partitions: [partition] });
  return (await blockDevice(device))!;
}

/** Returns a function that removes a partition from its table, if it is that of a volume. */
export async function partitionRemover(
  { name, disk }: Pick<BlockDevice, "name" | "disk">,
): Promise<(() => Promise<void>) | undefined> {
  if (disk === undefined) return undefined;
  const path = `/dev/${disk}`;
  const read = () => inspect(path, "userVolume");
  const { gpt, content } = await read();
  const own = gpt.partitions.find(({ number }) => partitionDevice(disk, number) === name);
  if (!own || !isVolumeName(own.name) || content === "other" && !isNodeGpt(gpt)) return undefined;
  return async () => {
    const { gpt } = await read();
    removePartition(path, own.number);
    await using file = await openDisk(disk);
    await writeGpt(file, { ...gpt, partitions: gpt.partitions.filter(({ id }) => id !== own.id) });
  };
}
