/**
 * The disks of a node: their partition tables, which disks belong to the node, and interrupted
 * installations.
 *
 * Firmware and the hypervisor decide which disks belong to the node, never the content of a disk:
 * labels and partition names can be written by any program that formats a disk, even in a pod.
 * Content can only rule a disk out: one that holds Talos never belongs to the node.
 *
 * Until a disk is bootable, a marker in META says so. Its partitions are not used, and the next
 * installation may overwrite it.
 */
import { pollUntil } from "$lib/clock/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { copyDevice } from "$lib/text/mod.ts";
import type { BlockFile } from "./block_file.ts";
import { type Gpt, PARTITION_TYPE, type PartitionPlan, planGpt } from "./gpt.ts";
import { GptError, partitionFile, readGpt } from "./gpt_disk.ts";
import { initializeMeta } from "./meta.ts";
import { findTalosOnDisk, isErasedByTalos } from "./talos_disks.ts";
import {
  type BlockDevice,
  clearEnds,
  isBlank,
  markInstalling,
  MIN_XFS_BYTES,
  type Probe,
  probe,
  PROBE_BYTES,
  removeMarker,
} from "./volume.ts";

const MIB = 1 << 20;

/** The partitions of a node, in their order on the disk. The last one takes the remaining space. */
export const NODE_PARTITIONS = [
  // Two releases of about 120 MB each, and a third one while it is being written.
  { name: "EFI", type: PARTITION_TYPE.esp, sizeBytes: 512 * MIB },
  { name: "META", type: PARTITION_TYPE.linux, sizeBytes: MIB },
  { name: "STATE", type: PARTITION_TYPE.linux, sizeBytes: 100 * MIB },
  { name: "EPHEMERAL", type: PARTITION_TYPE.linux },
] as const satisfies readonly Omit<PartitionPlan, "id">[];

/** Names of a node's partitions. `reset` accepts them as labels. */
export type NodePartition = typeof NODE_PARTITIONS[number]["name"];

/** Returns the partitions of a node's disk. `id` returns the GUID of a partition. */
export function nodePartitions(id: (name: NodePartition) => string): PartitionPlan[] {
  return NODE_PARTITIONS.map((partition) => ({ ...partition, id: id(partition.name) }));
}

/**
 * Returns the device of a partition. After a disk name that ends in a digit, the number is
 * preceded by `p`.
 */
export function partitionDevice(disk: string, number: number): string {
  return `${disk}${/\d$/.test(disk) ? "p" : ""}${number}`;
}

/** Time in milliseconds for a partition's device to appear. */
const DEVICE_MS = 10_000;
const POLL_MS = 50;

/**
 * Waits until all partitions of a disk have devices.
 * @throws {Error} naming one that does not appear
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

/** Name of a partition created by this node. It is also the label of its filesystem. */
const USER_PARTITION = /^USER-\d{1,3}$/;

/**
 * Returns the table of a blank disk with partitions of these sizes in bytes. The last size may
 * be 0: that partition then takes the remaining space.
 *
 * @throws {RangeError} when the disk or a partition is too small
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
      `partition ${number} would have ${bytes >> 20} MiB, but a filesystem needs ` +
        `${MIN_XFS_BYTES >> 20} MiB: increase its size`,
    );
  }
  return gpt;
}

/** Whether this node created all partitions of a table, so that it may repair it. */
export function isUserGpt({ partitions }: Gpt): boolean {
  return partitions.length > 0 && partitions.every(({ name }) => USER_PARTITION.test(name));
}

/** Whether a table is that of a node's own disk. */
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
      ? "it is blank, but this node did not create it: format it with XFS, or " +
        `${copyDevice("DISK")} and wipe the whole disk`
      : `it has no XFS filesystem: configure another disk, or ${copyDevice("DISK")} and wipe the ` +
        "whole disk",
  };
}

/** The system disk, as it is recorded outside of all disks. */
export interface SystemDiskRecord {
  /** GUID of its EFI partition. */
  readonly efiPartition: string;
  /** `BlockDevice.hardware` of the disk, which a copy of its content does not have. */
  readonly hardware: string;
}

/** Information from the firmware about the system disk. */
export interface FirmwareFacts {
  /** GUID of the EFI partition that the boot loader was started from. */
  readonly startedFrom?: string | undefined;
  /** The last known system disk; `null` when the node is known to have none. */
  readonly recorded?: SystemDiskRecord | null | undefined;
  /** Whether the machine has UEFI, which stores the record. */
  readonly uefi: boolean;
  /**
   * Whether it starts its devices with a BIOS or U-Boot. It then has a record only after a start
   * from the system disk. With neither firmware there is no system disk.
   */
  readonly bios?: boolean;
}

/** Volumes that a virtual disk can hold. Its serial number is the name of the volume. */
const VOLUMES: readonly string[] = ["STATE", "EPHEMERAL"];
const VIRTUAL_DISK = /^vd[a-z]+$/;

/**
 * Returns the devices with `volumeName` only where they belong to the node: on the partitions of
 * the system disk, or, on a machine without one, on virtual disks chosen by their serial number.
 * Any other device that claims to be a volume of the node gets `foreignVolume` instead.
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
 * Returns the name of the system disk: the one with the EFI partition that the machine was started
 * from, or else with the recorded one. Copies of a disk have the same partition GUIDs, so the
 * recorded hardware decides between them. Ignores disks that lack one of a node's partitions, and
 * disks that hold Talos.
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
  // Started from another medium without a record: a BIOS keeps none, and UEFI can lose it.
  // Ignoring the disk would let any client configure the machine, and install over its data.
  const hasStateDisk = devices.some(({ serial }) => serial === "STATE");
  const canGuess = (uefi || (bios && !hasStateDisk)) && recorded === undefined;
  return canGuess && complete.length === 1 ? complete[0]!.name : undefined;
}

/** The EFI partition of a disk that has all partitions of a node. */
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
  // With a BIOS, the record was on that disk.
  if (bios && recorded === undefined) return true;
  return hardware !== undefined && hardware === recorded?.hardware;
}

/**
 * Names of virtual disks with the volume that each is for. Without a disk for EPHEMERAL, the first
 * one that has no serial number is used, provided that it is blank or holds that volume.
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

/** Whole disks in the order that the kernel names them: vdb before vdaa. */
function byName(devices: readonly BlockDevice[]): BlockDevice[] {
  return devices.filter(({ disk }) => disk === undefined)
    .toSorted((a, b) => a.name.length - b.name.length || (a.name < b.name ? -1 : 1));
}

/** Partitions that contain data once a machine has run from the disk. */
const FILLED_LATER: readonly NodePartition[] = ["STATE", "EPHEMERAL"];

/**
 * Marks a disk that is about to get this table as being installed, and writes `values` to META.
 * Clears the start and the end of STATE and EPHEMERAL: remains of earlier data would be taken for a
 * damaged volume, or for the volume of an earlier installation.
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
 * Whether the disk contains only an interrupted installation, or what a reset of all its partitions
 * left.
 */
export async function isInstallationInterrupted(disk: BlockFile): Promise<boolean> {
  const gpt = await readGpt(disk).then((reading) => reading?.gpt, (error) => {
    if (error instanceof GptError) return undefined;
    throw error;
  });
  // A reset of all partitions of the node keeps the user volumes behind them.
  if (!gpt || gpt.partitions.length > NODE_PARTITIONS.length) return false;
  const partitions = await Promise.all(
    gpt.partitions.map(async (place) => ({
      volumeName: place.name,
      ...await probe(partitionFile(disk, gpt, place)),
    })),
  );
  return isInterrupted(partitions);
}

/**
 * Returns the devices. Those on interrupted installations lose their volume names, and so do those
 * that a reset has erased together with the boot loader. The machine would not install itself again
 * if it found its STATE there.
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
    throw new RangeError(`Cannot install to ${disk.name}: no partition ${label} in its new table`);
  }
  return partitionFile(disk, gpt, place);
}

/**
 * Returns the partition table of a node for this disk.
 * @throws {RangeError} when the disk is too small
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

/**
 * Returns why a node cannot be installed to the disk, or undefined when it can. `wipe` allows
 * existing data to be lost. An interrupted installation, or what Talos' `reset` leaves behind, is
 * not an obstacle.
 */
export async function targetFault(disk: BlockFile, wipe: boolean): Promise<string | undefined> {
  try {
    nodeGpt(disk);
  } catch (error) {
    if (error instanceof RangeError) return error.message;
    throw error;
  }
  if (wipe || await isEmpty(disk) || await isInstallationInterrupted(disk)) return undefined;
  if (await isErasedByTalos(disk)) return undefined;
  const talos = await findTalosOnDisk(disk);
  if (talos !== undefined) {
    return `it holds ${talos}; set machine.install.disk to another disk, or ` +
      `${copyDevice("DISK")} and then erase the whole disk: reset the machine with Talos' own ` +
      "client, or set machine.install.wipe to true";
  }
  return "it is not blank; set machine.install.disk to another disk, or " +
    `${copyDevice("DISK")} and set machine.install.wipe to true to erase it`;
}

/** The size of a system disk that docs/install.md asks for. */
const RECOMMENDED_GB = 10;

/** Returns a warning if a system disk of this size leaves little space for /var. */
export function smallDiskWarning(path: string, sizeBytes: number): string | undefined {
  const gigabytes = Math.floor(sizeBytes / 1e8) / 10;
  if (gigabytes >= RECOMMENDED_GB) return undefined;
  return `the install disk ${path} has only ${gigabytes} GB, so images and logs can fill /var; ` +
    `use a disk of at least ${RECOMMENDED_GB} GB`;
}

async function isEmpty(disk: BlockFile): Promise<boolean> {
  const length = Math.min(PROBE_BYTES, disk.sizeBytes);
  return isBlank(await disk.read(0, length)) &&
    isBlank(await disk.read(disk.sizeBytes - length, length));
}
