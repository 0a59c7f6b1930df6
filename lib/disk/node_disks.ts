/**
 * A node's disks: their partition tables, which disks belong to the node, and how interrupted
 * installations are detected.
 *
 * The firmware and the hypervisor decide which disks belong to the node. A disk's content never
 * does, because anything that formats a disk, even a pod, can write labels and partition names.
 * Content can only rule a disk out: one that holds Talos never belongs to the node.
 *
 * Until a disk is bootable, META holds a marker. A marked disk's partitions aren't used, and the
 * next installation may overwrite them.
 */
import { pollUntil } from "$lib/clock/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { copyDevice } from "$lib/text/mod.ts";
import type { BlockFile } from "./block_file.ts";
import { type Gpt, PARTITION_TYPE, type PartitionPlan, planGpt } from "./gpt.ts";
import { GptError, hasDamagedCopy, partitionFile, readGpt } from "./gpt_disk.ts";
import { initializeMeta } from "./meta.ts";
import {
  type BlockDevice,
  clearEnds,
  markInstalling,
  MIN_XFS_BYTES,
  type Probe,
  probe,
  removeMarker,
} from "./volume.ts";

const MIB = 1 << 20;

/** The system disk's partitions, in order. The last one takes up the remaining space. */
export const NODE_PARTITIONS = [
  // Room for two releases of about 120 MB each, plus a third while it is being written.
  { name: "EFI", type: PARTITION_TYPE.esp, sizeBytes: 512 * MIB },
  { name: "META", type: PARTITION_TYPE.linux, sizeBytes: MIB },
  { name: "STATE", type: PARTITION_TYPE.linux, sizeBytes: 100 * MIB },
  { name: "EPHEMERAL", type: PARTITION_TYPE.linux },
] as const satisfies readonly Omit<PartitionPlan, "id">[];

/** The partition names, which `reset` also accepts as labels. */
export type NodePartition = typeof NODE_PARTITIONS[number]["name"];

/** Plans the system disk's partitions. `id` supplies each partition's GUID. */
export function nodePartitions(id: (name: NodePartition) => string): PartitionPlan[] {
  return NODE_PARTITIONS.map((partition) => ({ ...partition, id: id(partition.name) }));
}

/** Returns a partition's device name. A `p` is inserted if the disk's name ends in a digit. */
export function partitionDevice(disk: string, number: number): string {
  return `${disk}${/\d$/.test(disk) ? "p" : ""}${number}`;
}

/** How long to wait for the partitions' device nodes to appear. */
const DEVICE_MS = 10_000;
const POLL_MS = 50;

/**
 * Waits until each of a disk's partitions has a device node.
 * @throws {Error} naming a partition that doesn't appear
 */
export async function waitForPartitions(
  disk: string,
  { partitions }: Pick<Gpt, "partitions">,
): Promise<void> {
  const deadline = performance.now() + DEVICE_MS;
  for (const { number } of partitions) {
    const path = partitionDevice(disk, number);
    const limitMs = deadline - performance.now();
    if (!await pollUntil(() => exists(path), { pauseMs: POLL_MS, limitMs })) {
      throw new Error(`Cannot use ${path}: the kernel does not list this partition`);
    }
  }
}

/** The next action for a partition, or why it cannot be used. */
export type UserPartitionStep = "mount" | "format" | { readonly fault: string };

/** Matches the name of a user partition that a node created. It is also the filesystem label. */
const USER_PARTITION = /^USER-\d{1,3}$/;

/**
 * Plans a partition table for a blank disk. Sizes are in bytes, and the last one may be 0 to use
 * the remaining space.
 *
 * @throws {RangeError} if the disk or a partition is too small
 */
export function userGpt(
  { sizeBytes, sectorBytes }: Pick<BlockFile, "sizeBytes" | "sectorBytes">,
  sizes: readonly number[],
): Gpt {
  const sectors = Math.floor(sizeBytes / sectorBytes);
  const gpt = planGpt(
    { diskId: crypto.randomUUID(), sectorBytes, sectors },
    sizes.map((size, i) => ({
      name: `USER-${i + 1}`,
      type: PARTITION_TYPE.linux,
      id: crypto.randomUUID(),
      ...(size === 0 ? {} : { sizeBytes: size }),
    })),
  );
  for (const { number, firstSector, lastSector } of gpt.partitions) {
    const bytes = (lastSector - firstSector + 1) * sectorBytes;
    if (bytes >= MIN_XFS_BYTES) continue;
    throw new RangeError(
      `partition ${number} would be ${bytes >> 20} MiB, but a filesystem needs at least ` +
        `${MIN_XFS_BYTES >> 20} MiB; increase the partition size`,
    );
  }
  return gpt;
}

/** Whether a node created every partition in the table, which makes it safe to repair. */
export function isUserGpt({ partitions }: Gpt): boolean {
  return partitions.length > 0 && partitions.every(({ name }) => USER_PARTITION.test(name));
}

/** Whether the table has all the partitions of a system disk. */
export function isNodeGpt({ partitions }: Gpt): boolean {
  const names = new Set(partitions.map(({ name }) => name));
  return NODE_PARTITIONS.every(({ name }) => names.has(name));
}

/**
 * Returns what to do with a partition. Only partitions that this node created are formatted, and
 * only when they are blank or their formatting was interrupted.
 */
export function userPartitionStep(name: string, found: Probe): UserPartitionStep {
  const { blank, unfinished, xfsLabel } = found;
  if (unfinished?.work === "format" && unfinished.label === name) return "format";
  if (unfinished === undefined && xfsLabel !== undefined) return "mount";
  if (blank && USER_PARTITION.test(name)) return "format";
  return {
    fault: blank
      ? "it is blank, but this node did not create it; format it with XFS, or " +
        `${copyDevice("DISK")} and wipe the whole disk`
      : `it has no XFS filesystem; configure another disk, or ${copyDevice("DISK")} and wipe the ` +
        "whole disk",
  };
}

/** Identifies the system disk. It is stored where no other disk can change it. */
export interface SystemDiskRecord {
  /** GUID of its EFI partition. */
  readonly efiPartition: string;
  /** The disk's `BlockDevice.hardware`, which tells it apart from its clones. */
  readonly hardware: string;
}

/** Information from the firmware about the system disk. */
export interface FirmwareFacts {
  /** GUID of the EFI partition that the boot loader was loaded from. */
  readonly startedFrom?: string | undefined;
  /** The last known system disk; `null` when the node is known to have none. */
  readonly recorded?: SystemDiskRecord | null | undefined;
  /** Whether the machine has UEFI, which stores the record. */
  readonly uefi: boolean;
  /**
   * Whether the machine boots with a BIOS or U-Boot. If so, the record is only available after
   * booting from the system disk. A machine with neither kind of firmware has no system disk.
   */
  readonly bios?: boolean;
}

/** Volumes that can have a virtual disk to themselves, whose serial number is the volume name. */
const VOLUMES: readonly string[] = ["STATE", "EPHEMERAL"];
const VIRTUAL_DISK = /^vd[a-z]+$/;

/**
 * Keeps `volumeName` only on devices that belong to the node: the system disk's partitions or, if
 * there is no system disk, virtual disks selected by serial number. Any other device that claims to
 * be one of the node's volumes gets `foreignVolume` instead.
 */
export function assignVolumes(
  devices: readonly BlockDevice[],
  firmware: FirmwareFacts,
): BlockDevice[] {
  const system = systemDiskName(devices, firmware);
  const virtual = system === undefined ? virtualVolumes(devices) : new Map<string, string>();
  return devices.map(({ volumeName, ...device }) => {
    const isSystemDisk = device.name === system ||
      (system === undefined && isHalfWiped(device, firmware));
    const found = { ...device, ...(isSystemDisk ? { isSystemDisk } : {}) };
    const own = device.disk === undefined ? virtual.get(device.name) : volumeName;
    if (own !== undefined && (device.disk === undefined || device.disk === system)) {
      return { ...found, volumeName: own };
    }
    const claimed = [volumeName, device.xfsLabel, device.luksLabel].find((name) =>
      name !== undefined && VOLUMES.includes(name)
    );
    return claimed === undefined ? found : { ...found, foreignVolume: claimed };
  });
}

/**
 * Returns the system disk's name. That is the disk whose EFI partition the machine booted from or,
 * failing that, the recorded one. Clones share their partition GUIDs, so the recorded hardware
 * breaks the tie. Disks that lack one of a node's partitions, or that hold Talos, are ignored.
 */
function systemDiskName(
  devices: readonly BlockDevice[],
  { startedFrom, recorded, uefi, bios }: FirmwareFacts,
): string | undefined {
  const complete = byName(devices).filter(({ name, talos }) =>
    talos === undefined && efiPartitionOf(devices, name) !== undefined
  );
  const withEfi = (id: string | undefined) =>
    id === undefined
      ? []
      : complete.filter(({ name }) =>
        efiPartitionOf(devices, name)?.partitionId?.toLowerCase() === id.toLowerCase()
      );
  const started = withEfi(startedFrom);
  const named = started.length > 0 ? started : withEfi(recorded?.efiPartition);
  const original = named.find(({ hardware }) => hardware === recorded?.hardware) ?? named[0];
  if (original) return original.name;
  // We booted from other media and have no record: a BIOS doesn't keep one, and UEFI can lose it.
  // Ignoring the disk would let any client configure the machine and install over its data.
  const hasStateDisk = devices.some(({ serial }) => serial === "STATE");
  const canGuess = (uefi || (bios && !hasStateDisk)) && recorded === undefined;
  return canGuess && complete.length === 1 ? complete[0]!.name : undefined;
}

/** Returns a disk's EFI partition, provided that the disk has all of a node's partitions. */
function efiPartitionOf(devices: readonly BlockDevice[], disk: string): BlockDevice | undefined {
  const on = (label: NodePartition) =>
    devices.find((device) => device.disk === disk && device.volumeName === label);
  return NODE_PARTITIONS.every(({ name }) => on(name)) ? on("EFI") : undefined;
}

/** Whether an interrupted reset left the system disk without its partition table. */
function isHalfWiped(
  { disk, hardware, unfinished }: BlockDevice,
  { recorded, bios }: FirmwareFacts,
): boolean {
  if (disk !== undefined || unfinished?.work !== "wipe") return false;
  // With a BIOS, the record was stored on the disk that was wiped.
  if (bios && recorded === undefined) return true;
  return hardware !== undefined && hardware === recorded?.hardware;
}

/**
 * Maps virtual disk names to their volumes. If no disk is marked as EPHEMERAL, the first one
 * without a serial number is used, provided that it is blank or already holds that volume.
 */
function virtualVolumes(devices: readonly BlockDevice[]): Map<string, string> {
  const disks = byName(devices).filter(({ name }) => VIRTUAL_DISK.test(name));
  const volumes = new Map<string, string>();
  for (const volume of VOLUMES) {
    const disk = disks.find(({ serial }) => serial === volume);
    if (disk) volumes.set(disk.name, volume);
  }
  if (disks.some(({ serial }) => serial === "EPHEMERAL")) return volumes;
  const first = disks.find(({ serial }) => serial === undefined);
  if (first && isUsableFor("EPHEMERAL", first)) volumes.set(first.name, "EPHEMERAL");
  return volumes;
}

function isUsableFor(
  label: string,
  { blank, unfinished, xfsLabel, luksLabel }: BlockDevice,
): boolean {
  if (unfinished) return unfinished.work !== "format" || unfinished.label === label;
  return blank || xfsLabel === label || luksLabel === label;
}

/** Returns the whole disks in the kernel's naming order, with vdb before vdaa. */
function byName(devices: readonly BlockDevice[]): BlockDevice[] {
  return devices.filter(({ disk }) => disk === undefined)
    .toSorted((a, b) => a.name.length - b.name.length || (a.name < b.name ? -1 : 1));
}

/** Partitions that stay blank until a machine has booted from the disk. */
const FILLED_LATER: readonly NodePartition[] = ["STATE", "EPHEMERAL"];

/**
 * Marks an installation as in progress, before the partition table is written, and stores `values`
 * in META. Also clears both ends of STATE and EPHEMERAL, where leftover data could be mistaken for
 * a corrupted volume or for an earlier installation.
 */
export async function markInstallation(
  disk: BlockFile,
  gpt: Gpt,
  values: Parameters<typeof initializeMeta>[1] = {},
): Promise<void> {
  const meta = partitionOf(disk, gpt, "META");
  await markInstalling(meta);
  await initializeMeta(meta, values);
  for (const label of FILLED_LATER) await clearEnds(partitionOf(disk, gpt, label));
}

/** Marks the installation as complete. */
export async function finishInstallation(disk: BlockFile, gpt: Gpt): Promise<void> {
  await removeMarker(partitionOf(disk, gpt, "META"));
}

/**
 * Whether the disk holds nothing but an interrupted installation or the remains of a full reset.
 */
export async function isInstallationInterrupted(disk: BlockFile): Promise<boolean> {
  const reading = await readGpt(disk).catch((error) => {
    if (error instanceof GptError) return undefined;
    throw error;
  });
  // Resetting the node's partitions preserves any user volumes that follow them.
  if (!reading || reading.gpt.partitions.length > NODE_PARTITIONS.length) return false;
  const { gpt } = reading;
  const partitions = await Promise.all(
    gpt.partitions.map(async (place) => ({
      volumeName: place.name,
      ...await probe(partitionFile(disk, gpt, place)),
    })),
  );
  // Only the installer can have left a half-written table.
  const isInstalling = partitions.some(({ unfinished }) => unfinished?.work === "install");
  return isInterrupted(partitions) && (isInstalling || !hasDamagedCopy(reading));
}

/**
 * Clears the volume names on disks whose installation was interrupted, or that a reset erased along
 * with the boot loader. The machine wouldn't reinstall itself if it found STATE there.
 */
export function ignoreInterruptedInstallations(devices: readonly BlockDevice[]): BlockDevice[] {
  const interrupted = new Set(
    [...new Set(devices.flatMap(({ disk }) => disk ?? []))]
      .filter((disk) => isInterrupted(devices.filter((device) => device.disk === disk))),
  );
  return devices.map((device) => {
    const { volumeName: _, ...unnamed } = device;
    return interrupted.has(device.disk ?? "") ? unnamed : device;
  });
}

function isInterrupted(partitions: readonly (Probe & { readonly volumeName?: string })[]): boolean {
  const named = (label: NodePartition) => partitions.find(({ volumeName }) => volumeName === label);
  const isBootable = named("META")?.unfinished?.work !== "install" &&
    !(named("EFI")?.blank && named("META")?.blank);
  return !isBootable && FILLED_LATER.every((label) => named(label)?.blank);
}

function partitionOf(disk: BlockFile, gpt: Gpt, label: NodePartition): BlockFile {
  const place = gpt.partitions.find(({ name }) => name === label);
  if (!place) {
    throw new RangeError(
      `Cannot install to ${disk.name}: the new partition table has no ${label} partition`,
    );
  }
  return partitionFile(disk, gpt, place);
}

/**
 * Plans a system disk's partition table.
 * @throws {RangeError} if the disk is too small
 */
export function nodeGpt(
  { sizeBytes, sectorBytes }: Pick<BlockFile, "sizeBytes" | "sectorBytes">,
): Gpt {
  const sectors = Math.floor(sizeBytes / sectorBytes);
  return planGpt(
    { diskId: crypto.randomUUID(), sectorBytes, sectors },
    nodePartitions(() => crypto.randomUUID()),
  );
}

/** The system disk size that docs/install.md recommends. */
const RECOMMENDED_GB = 10;

/** Returns a warning if a system disk of this size leaves little space for /var. */
export function smallDiskWarning(path: string, sizeBytes: number): string | undefined {
  const gigabytes = Math.floor(sizeBytes / 1e8) / 10;
  if (gigabytes >= RECOMMENDED_GB) return undefined;
  return `the install disk ${path} is only ${gigabytes} GB, so images and logs may fill /var; ` +
    `use a disk of at least ${RECOMMENDED_GB} GB`;
}
