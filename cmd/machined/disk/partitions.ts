/** Repairs, grows, wipes and formats the node's partitions. */
import { isBusy, zeroDevice } from "$ffi/block_device.ts";
import {
  type BlockDevice,
  type BlockFile,
  formatWithMarker,
  markWiping,
  openBlockFile,
  PROBE_BYTES,
  readGpt,
  wipeWithMarker,
  writeGpt,
} from "$lib/disk/mod.ts";
import { type ProcessLauncher } from "$lib/service/mod.ts";
import { copyDevice, messageOf } from "$lib/text/mod.ts";
import type { Task } from "../init/sequencer.ts";
import { type ProgramSpec, runProgram } from "../process/program.ts";
import { describeTalosDisks } from "./block_devices.ts";
import { systemDisk } from "./system_disk.ts";

/** Log text for a device whose formatting was interrupted. */
export const FORMAT_INTERRUPTED = "is partially formatted";

export interface VolumeDeps {
  readonly log: (line: string) => void;
  readonly blockDevices: () => Promise<readonly BlockDevice[]>;
  /** Makes an XFS filesystem with a label on a device that is blank or partially formatted. */
  readonly format: (device: BlockDevice, label: string, signal: AbortSignal) => Promise<void>;
}

/**
 * Refuses to start without a volume whose device exists but cannot be used. Without STATE, any
 * client could configure the machine. Without /var, etcd would join as a new member, or start a
 * new, empty cluster.
 *
 * @throws {Error} with a remedy if the device for `label` has other content, or cannot be read
 */
export function refuseUnusable(label: string, devices: readonly BlockDevice[]): void {
  const device = devices.find(({ volumeName, blank }) => volumeName === label && !blank);
  if (!device) return;
  const path = `/dev/${device.name}`;
  const reason = device.readOnly ? "it is read-only" : "it has no XFS filesystem or cannot be read";
  throw new Error(
    `Cannot use ${path} as the ${label} volume: ${reason}; ${repairHint(label, path)}`,
  );
}

/** Returns how to repair the filesystem of a volume. */
export function repairHint(label: string, path: string): string {
  return `${copyDevice(path)}, and then repair the device with "xfs_repair ${path}", or reformat ` +
    `it with "mkfs.xfs -f -L ${label} ${path}", which erases its data`;
}

/** System calls that resize disks in use. Implemented by `$ffi/mount.ts`. */
export interface DiskGrower {
  /** Extends the filesystem at `target` to the size of its device. Returns whether it grew. */
  growXfs(target: string, deviceBytes: number): boolean;
}

export interface PartitionDeps extends Pick<VolumeDeps, "log" | "blockDevices"> {
  readonly openDisk: (name: string) => Promise<BlockFile & AsyncDisposable>;
  readonly wipe: typeof wipeDevices;
}

/**
 * Finishes wiping the node's disks after an interrupted reset, and repairs the partition table of
 * the system disk. Reports disks that hold Talos, or only claim to belong to the node.
 */
export function preparePartitions(deps: PartitionDeps): Task {
  return {
    name: "preparePartitions",
    async run(signal) {
      const devices = await deps.blockDevices();
      for (const line of describeTalosDisks(devices)) deps.log(line);
      for (const device of devices) {
        const { name, disk, foreignVolume, unfinished, volumeName, isSystemDisk } = device;
        if (foreignVolume !== undefined) {
          deps.log(
            `ignoring /dev/${name}: it is labeled ${foreignVolume} but does not belong to this ` +
              "node",
          );
        }
        // A foreign disk could also contain a reset marker, and erasing it would delay the boot.
        const own = volumeName !== undefined || isSystemDisk;
        if (own && unfinished?.work === "wipe") await finishWiping(deps, device, signal);
        if (unfinished?.work === "install" && volumeName === undefined) {
          deps.log(`/dev/${disk}: an installation was interrupted; the next one will start over`);
        }
      }
      const disk = systemDisk(devices);
      if (!disk) return;
      // The boot continues if the partition table cannot be written.
      await repairPartitionTable(deps, disk.path.slice("/dev/".length))
        .catch(
          (error) =>
            deps.log(`${disk.path}: cannot repair the partition table: ${messageOf(error)}`),
        );
    },
  };
}

async function finishWiping(
  { log, wipe }: PartitionDeps,
  device: BlockDevice,
  signal: AbortSignal,
): Promise<void> {
  log(`/dev/${device.name}: resuming an interrupted wipe`);
  try {
    await wipe([device], { log, signal });
  } catch (error) {
    signal.throwIfAborted();
    log(`Cannot wipe /dev/${device.name}: ${messageOf(error)}`);
  }
}

async function repairPartitionTable(deps: PartitionDeps, name: string): Promise<void> {
  await using disk = await deps.openDisk(name);
  const reading = await readGpt(disk);
  if (reading?.fault === undefined) return;
  deps.log(`/dev/${name}: restoring the partition table from its other copy: ${reading.fault}`);
  await writeGpt(disk, reading.gpt);
}

/** Time limit of mkfs.xfs, for large and slow disks. */
export const MKFS_MS = 10 * 60_000;
/** Default block size of mkfs.xfs. Sizes must be a multiple of it. */
const XFS_BLOCK_BYTES = 4096;

/**
 * Creates XFS filesystems. A marker on the device allows the next boot to repeat an
 * interrupted format.
 *
 * @param limit returns the size of a filesystem, from the space that its device has for it
 */
export function formatXfs(
  programs: ProcessLauncher<ProgramSpec>,
  limit: (label: string, bytes: number) => number = (_, bytes) => bytes,
): VolumeDeps["format"] {
  return async ({ name, sizeBytes, unfinished }, label, signal) => {
    await using device = await openBlockFile(`/dev/${name}`, { writable: true, sizeBytes });
    await formatWithMarker(device, label, (available) => {
      const bytes = limit(label, available);
      const args = mkfsArguments(device.name, { label, bytes, force: unfinished !== undefined });
      const spec = { path: "/sbin/mkfs.xfs", args };
      const late = AbortSignal.timeout(MKFS_MS);
      return runProgram(programs, spec, AbortSignal.any([signal, late]));
    });
  };
}

/** A filesystem to create. `force` overwrites a partially written one. */
export interface XfsPlan {
  readonly label: string;
  readonly bytes: number;
  readonly force: boolean;
}

/** Returns the arguments of mkfs.xfs. Without `force` it refuses a device that is not empty. */
export function mkfsArguments(device: string, { label, bytes, force }: XfsPlan): string[] {
  return [
    // --unsupported allows less than 300 MB, which STATE has. -K does not discard blocks, because
    // that would remove the marker of the running format.
    ...["-q", "--unsupported", "-K", ...(force ? ["-f"] : [])],
    ...["-L", label, "-d", `size=${bytes - bytes % XFS_BLOCK_BYTES}`, device],
  ];
}

type Device = Pick<BlockDevice, "name" | "sizeBytes" | "disk">;

/**
 * Time limit for overwriting the data of a partition. On a hard disk, all of it would take hours.
 */
const PARTITION_MS = 60_000;
/**
 * Always overwritten at the start of a partition. Covers STATE, and the keys of encrypted volumes.
 */
const START_BYTES = 128 << 20;

export interface WipeOptions {
  readonly log: (line: string) => void;
  readonly signal: AbortSignal;
  /** Time limit for the data of each partition in milliseconds. Default: 60,000. */
  readonly partitionMs?: number;
}

/**
 * Overwrites devices with zeros: all of a disk, but only as much of a partition as the time limit
 * allows. Marks all devices first, so that the next boot finishes an interrupted reset.
 */
export async function wipeDevices(
  devices: readonly Device[],
  { log, signal, partitionMs = PARTITION_MS }: WipeOptions,
): Promise<void> {
  // Check before the first write, so that no mounted device gets a marker.
  const busy = devices.filter(({ name }) => isBusy(`/dev/${name}`));
  if (busy.length > 0) {
    throw new Error(`Cannot wipe ${busy.map(({ name }) => `/dev/${name}`).join(", ")}: in use`);
  }
  for (const one of devices) {
    await using device = await open(one);
    await markWiping(device);
  }
  for (const one of devices) {
    await using device = await open(one);
    let isComplete = true;
    await wipeWithMarker(device, async (from, to) => {
      const range = { from, to, limitMs: partitionMs };
      if (one.disk === undefined) await zeroDevice(device.name, range, signal);
      else isComplete = await zeroPartition(device.name, range, signal);
    });
    const part = ` (headers, keys, and as much data as possible in ${partitionMs / 1_000} s)`;
    log(`wiped ${device.name}${isComplete ? "" : part}`);
  }
}

/**
 * Overwrites both ends of a partition with zeros, so that it counts as blank. Then overwrites the
 * data between them for at most `limitMs`. Returns whether all of it was overwritten.
 */
async function zeroPartition(
  path: string,
  { from, to, limitMs }: { readonly from: number; readonly to: number; readonly limitMs: number },
  signal: AbortSignal,
): Promise<boolean> {
  const end = Math.max(from, to - PROBE_BYTES);
  const start = Math.min(from + START_BYTES, end);
  await zeroDevice(path, { from: end, to }, signal);
  await zeroDevice(path, { from, to: start }, signal);
  const late = AbortSignal.timeout(limitMs);
  try {
    await zeroDevice(path, { from: start, to: end }, AbortSignal.any([signal, late]));
    return true;
  } catch (error) {
    if (signal.aborted || error !== late.reason) throw error;
    return false;
  }
}

function open({ name, sizeBytes }: Device) {
  return openBlockFile(`/dev/${name}`, { writable: true, sizeBytes });
}
