/**
 * The disk that the node is installed on, the record of it in firmware, and checks before an
 * installation.
 */
import { basename } from "node:path/posix";
import { isBusy } from "$ffi/block_device.ts";
import { BIOS_SECTOR_BYTES } from "$lib/bootloader/boot_area.ts";
import type { Bootloader } from "$lib/bootloader/loader.ts";
import type { Clock } from "$lib/clock/mod.ts";
import {
  type BlockDevice,
  type FirmwareFacts,
  type NodePartition,
  openWholeDisk,
  type SystemDiskRecord,
  targetFault,
} from "$lib/disk/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { KernelModules } from "../init/modules.ts";
import type { Task } from "../init/sequencer.ts";
import { ownBoard, ownBootloader } from "./bootloader.ts";

export interface SystemDisk {
  /** Path of the disk, e.g. /dev/vda. */
  readonly path: string;
  readonly partitions: Readonly<Record<NodePartition, BlockDevice>>;
}

/**
 * Returns the system disk among the devices of `blockDevices()`; undefined when the node has none.
 */
export function systemDisk(devices: readonly BlockDevice[]): SystemDisk | undefined {
  const named = (label: NodePartition) =>
    devices.find(({ disk, volumeName }) => disk !== undefined && volumeName === label);
  const EFI = named("EFI");
  const META = named("META");
  const STATE = named("STATE");
  const EPHEMERAL = named("EPHEMERAL");
  if (!EFI || !META || !STATE || !EPHEMERAL) return undefined;
  return { path: `/dev/${EFI.disk}`, partitions: { EFI, META, STATE, EPHEMERAL } };
}

/**
 * Refuses an installation to a machine that has a system disk. The disk appeared too late for the
 * boot to read its configuration, and `machine.install.wipe` would erase the node.
 *
 * @throws {Error} if there is a system disk
 */
export function refuseInstalled(devices: readonly BlockDevice[]): void {
  const disk = systemDisk(devices);
  if (!disk) return;
  throw new Error(
    `Cannot install: the system disk ${disk.path} appeared too late for its configuration to be ` +
      "read; rebooting to use it",
  );
}

const CLASS = "/sys/class/block";

/** Returns why the system cannot be installed to the disk at `path`, or undefined. */
export async function targetDiskFault(path: string, wipe: boolean): Promise<string | undefined> {
  const fault = await diskFault(path);
  if (fault !== undefined) return fault;
  if (isBusy(path)) return "the disk or one of its partitions is in use";
  await using disk = await openWholeDisk(path);
  if (ownBootloader()?.name === "GRUB" && disk.sectorBytes !== BIOS_SECTOR_BYTES) {
    const sectors = `a disk with ${disk.sectorBytes}-byte sectors`;
    if (ownBoard() !== undefined) return `this board cannot boot from ${sectors}; use another disk`;
    return `BIOS firmware cannot boot from ${sectors}; use UEFI`;
  }
  return await targetFault(disk, wipe);
}

/** Returns why `path` is not a writable disk, or undefined. */
export async function diskFault(path: string): Promise<string | undefined> {
  const info = await Deno.stat(path).catch(() => undefined);
  if (!info) return 'there is no such disk; run "talosctl disks" to list the available disks';
  if (!info.isBlockDevice) return "it is not a disk";
  const name = basename(await Deno.realPath(path));
  if (await exists(`${CLASS}/${name}/partition`)) {
    return "it is a partition, not a disk";
  }
  const readOnly = Number(await Deno.readTextFile(`${CLASS}/${name}/ro`)) === 1;
  return readOnly ? "it is read-only" : undefined;
}

/**
 * Asks the boot loader which disk is the system disk. Its record is the JSON of a
 * `SystemDiskRecord`, or `null` on a node without one. A record that cannot be read counts as none.
 */
export function firmwareFacts(
  log: (line: string) => void,
  bootloader = ownBootloader(),
): FirmwareFacts {
  if (!bootloader) return { uefi: false };
  const firmware = bootloader.name === "GRUB" ? { uefi: false, bios: true } : { uefi: true };
  try {
    const record = bootloader.readDiskRecord();
    return {
      ...firmware,
      startedFrom: bootloader.partition(),
      recorded: record === undefined ? undefined : readRecord(record),
    };
  } catch (error) {
    log(`Cannot read the system disk from firmware: ${messageOf(error)}`);
    return firmware;
  }
}

/** Returns `firmwareFacts()`, with `startedFrom` only if the machine was started from a slot. */
function bootFacts(log: (line: string) => void, bootloader = ownBootloader()): FirmwareFacts {
  const facts = firmwareFacts(log, bootloader);
  // A CD also has a partition that the machine was started from, but no boot loader that selects a
  // slot.
  return facts.startedFrom && bootloader?.start() ? facts : { ...facts, startedFrom: undefined };
}

/**
 * How long to wait for the system disk. Hard disks and RAID controllers can take half a minute to
 * start.
 */
const APPEAR_MS = 60_000;
/** Interval between checks for the system disk. */
const POLL_MS = 500;

interface SystemDiskWait {
  readonly modules: Pick<KernelModules, "loadDrivers">;
  /** Returns whether the kernel has found the system disk that firmware names. */
  readonly hasSystemDisk: (facts: FirmwareFacts) => Promise<boolean>;
  readonly clock: Pick<Clock, "sleep">;
  readonly log: (line: string) => void;
  /** Default: that of this machine. */
  readonly bootloader?: Bootloader;
}

/**
 * Waits until the kernel has found the system disk. Without the disk, the machine would have no
 * configuration, and any client could send it one. Or the machine would fetch one, and install
 * itself again when the disk appears. The task fails if the boot loader has started from the
 * recorded disk, but the kernel does not find it.
 */
export function awaitSystemDisk(
  { modules, hasSystemDisk, clock, log, bootloader }: SystemDiskWait,
): Task {
  return {
    name: "awaitSystemDisk",
    async run(signal) {
      const facts = bootFacts(log, bootloader);
      if (facts.startedFrom === undefined && !facts.recorded) return;
      // Count the pauses instead of reading a clock: the machine may be suspended while it waits.
      for (let waitedMs = 0; !await hasSystemDisk(facts); waitedMs += POLL_MS) {
        if (waitedMs === 0) log("waiting for the system disk");
        if (waitedMs >= APPEAR_MS) {
          const fault = `the kernel did not detect the disk within ${APPEAR_MS / 1_000} s`;
          if (isSameId(facts.startedFrom, facts.recorded?.efiPartition)) {
            throw new Error(
              `Cannot use the system disk: ${fault}; check the storage mode in the firmware settings`,
            );
          }
          log(`continuing without the system disk: ${fault}`);
          return;
        }
        await clock.sleep(POLL_MS, signal);
        signal.throwIfAborted();
        // Devices that the kernel has found meanwhile may need other drivers.
        await modules.loadDrivers(signal);
      }
    },
  };
}

/**
 * Returns whether a device is the EFI partition that the machine was started from, or else the
 * recorded one. The recorded disk also counts without its partitions: an interrupted reset
 * continues, and the machine can be installed again without a delay.
 */
export function isNamedByFirmware(
  { partitionId, hardware }: Pick<BlockDevice, "partitionId" | "hardware">,
  firmware: FirmwareFacts,
): boolean {
  const { startedFrom, recorded } = firmware;
  if (partitionId !== undefined) {
    return isSameId(partitionId, startedFrom ?? recorded?.efiPartition);
  }
  const isRecorded = startedFrom === undefined || isSameId(startedFrom, recorded?.efiPartition);
  return isRecorded && hardware !== undefined && hardware === recorded?.hardware;
}

function isSameId(a: string | undefined, b: string | undefined): boolean {
  return a !== undefined && a.toLowerCase() === b?.toLowerCase();
}

function readRecord(text: string): SystemDiskRecord | null | undefined {
  try {
    const value: Partial<SystemDiskRecord> | null = JSON.parse(text);
    if (value === null) return null;
    const { efiPartition, hardware } = value;
    if (typeof efiPartition !== "string" || typeof hardware !== "string") return undefined;
    return { efiPartition, hardware };
  } catch {
    return undefined;
  }
}

/**
 * Records the system disk in firmware, where no disk that is attached later can change it. Machines
 * started from a CD or the network find it by this record.
 *
 * @param installed path of the disk that was just installed to; the record may still name an
 * earlier one
 */
export function recordSystemDisk(
  { log, blockDevices }: {
    readonly log: (line: string) => void;
    readonly blockDevices: () => Promise<readonly BlockDevice[]>;
  },
  installed?: string,
): Task {
  return {
    name: "recordSystemDisk",
    async run() {
      const bootloader = ownBootloader();
      if (!bootloader) return;
      const { recorded } = firmwareFacts(log);
      const name = installed && basename(await Deno.realPath(installed));
      await writeRecord(await blockDevices(), { recorded, installed: name }, log, bootloader);
    },
  };
}

/** Writes the record if it has changed. A disk that is missing at one boot stays recorded. */
export async function writeRecord(
  devices: readonly BlockDevice[],
  { recorded, installed }: Pick<FirmwareFacts, "recorded"> & {
    /** Name of the disk that was just installed to. */
    readonly installed?: string | undefined;
  },
  log: (line: string) => void,
  bootloader: Bootloader,
): Promise<void> {
  const record = installed ? recordOfDisk(devices, installed) : recordOf(devices);
  if (record === undefined || (record === null && recorded !== undefined)) return;
  if (JSON.stringify(record) === JSON.stringify(recorded)) return;
  try {
    await bootloader.writeDiskRecord(JSON.stringify(record));
  } catch (error) {
    log(`Cannot record the system disk in firmware: ${messageOf(error)}`);
  }
}

function recordOf(devices: readonly BlockDevice[]): SystemDiskRecord | null | undefined {
  const disk = systemDisk(devices)?.partitions.EFI.disk;
  return disk === undefined ? null : recordOfDisk(devices, disk);
}

function recordOfDisk(devices: readonly BlockDevice[], name: string): SystemDiskRecord | undefined {
  const hardware = devices.find((device) => device.name === name)?.hardware;
  // Only EFI partitions have an ID here.
  const efi = devices.find(({ disk, partitionId }) => disk === name && partitionId !== undefined);
  const efiPartition = efi?.partitionId;
  return hardware && efiPartition ? { efiPartition, hardware } : undefined;
}
