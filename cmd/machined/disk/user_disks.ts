/** Partitions, formats and mounts the disks in `machine.disks`. */
import { dirname, normalize } from "node:path/posix";
import { pollUntil, systemClock } from "$lib/clock/mod.ts";
import { formatPath, originalPath, type Path } from "$lib/config/mod.ts";
import {
  type BlockDevice,
  type BlockFile,
  type DeviceFacts,
  findSignature,
  findTalosOnDisk,
  type Gpt,
  inspectDisk,
  isNodeGpt,
  isUserGpt,
  markWiping,
  openWholeDisk,
  partitionDevice,
  probe,
  readGpt,
  userGpt,
  userPartitionStep,
  waitForPartitions,
  wipeWithMarker,
  withEvidence,
  writeGpt,
} from "$lib/disk/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { copyDevice, messageOf } from "$lib/text/mod.ts";
import { isBusy, rereadPartitions, zeroDevice } from "$ffi/block_device.ts";
import { MS } from "$ffi/mount.ts";
import type { StateVolume } from "../config/state_volume.ts";
import { type ConfigStore, type RunningConfig } from "../config/store.ts";
import type { Task } from "../init/sequencer.ts";
import { blockDevice, openAndRead } from "./block_devices.ts";
import type { Mounter } from "../init/rootfs.ts";
import { diskFault } from "./system_disk.ts";
import { devicePath } from "./udevd.ts";
import { unmountAll, type UnmountDeps } from "./unmount.ts";
import { FORMAT_INTERRUPTED, type VolumeDeps } from "./partitions.ts";
import { type PlacesDeps, type UserDisk, UserDiskPlaces } from "./user_disk_places.ts";

export interface UserDiskDeps extends Pick<VolumeDeps, "format" | "log"> {
  readonly mounter: Mounter;
  /** Makes the kernel use the new partition table of a disk. */
  readonly showPartitions: (disk: string, gpt: Gpt) => Promise<void>;
  /** How long to wait for a disk to appear. */
  readonly appearMs: number;
  /**
   * Entries with invalid values, such as `machine.disks[0]`. Their disks are not partitioned yet,
   * because the partitions could not be corrected later. Default: none.
   */
  readonly incomplete?: ReadonlySet<string>;
  /** Entries whose disk is missing, while another disk has its name. Default: none. */
  readonly missing?: ReadonlySet<string>;
  /** Called with the entry of each partition that cannot be mounted. Default: it is only logged. */
  readonly onFault?: (place: Path, problem: string) => void;
}

interface UserDiskConfig {
  readonly config: Pick<ConfigStore, "running">;
}

interface Partition {
  readonly number: number;
  /** Its name in the partition table. */
  readonly name: string;
  readonly device: BlockDevice;
}

/** An entry of `machine.disks[].partitions`, with the partition or the reason why there is none. */
interface MountPoint {
  readonly field: string;
  readonly place: Path;
  readonly target: string;
  readonly partition: Partition | { readonly fault: string };
}

/** Maps the device path of each disk to the entry of `machine.disks` that uses it. */
type UsedDisks = Map<string, string>;

/** How long to wait for disks on slow buses. */
const APPEAR_MS = 10_000;
const POLL_MS = 100;
const DIRECTORY_MODE = 0o755;

/**
 * Prepares and mounts `machine.disks`. Logs disks that cannot be used, and continues. Makes their
 * mount points read-only, so that pods do not write the data to /var instead.
 */
export function mountUserDisks(
  { config, savedConfig, ...deps }: Pick<UserDiskDeps, "mounter" | "format" | "log"> & {
    readonly config: Pick<ConfigStore, "running" | "refuseDisk">;
    readonly savedConfig: StateVolume;
  },
): Task {
  const places = new UserDiskPlaces({
    volume: savedConfig,
    appearMs: APPEAR_MS,
    clock: systemClock,
    log: deps.log,
  });
  return {
    name: "mountUserDisks",
    async run(signal) {
      const disks = config.running.value?.config.machine.disks ?? [];
      const startMs = systemClock.monotonic();
      const found = await places.find(disks, signal);
      // The search has already waited for missing disks.
      const appearMs = Math.max(0, APPEAR_MS - (systemClock.monotonic() - startMs));
      const used = await mountDisks(found.disks, {
        ...deps,
        incomplete: incompleteDisks(config.running.value),
        missing: found.missing,
        appearMs,
        onFault: (place, problem) => config.refuseDisk(place, problem),
        async showPartitions(disk, gpt) {
          rereadPartitions(disk);
          await waitForPartitions(disk, gpt);
        },
      }, signal);
      await places.remember(disks, used);
    },
  };
}

/**
 * Returns the entries of `machine.disks` with invalid values, which the running configuration does
 * not contain.
 */
export function incompleteDisks(running: RunningConfig | undefined): Set<string> {
  const { config, invalid = [], positions = new Map() } = running ?? {};
  const fields = (config?.machine.disks ?? []).map((_, i) => ["machine", "disks", i]);
  const isIncomplete = (field: Path) => {
    const given = `${formatPath(originalPath(field, positions))}.`;
    return invalid.some(({ path }) => formatPath(path).startsWith(given));
  };
  return new Set(fields.filter(isIncomplete).map(formatPath));
}

/** Unmounts `machine.disks` and all mounts inside them. */
export function unmountUserDisks(
  { config, ...deps }: UnmountDeps & UserDiskConfig,
): Task {
  return {
    name: "unmountUserDisks",
    run() {
      const disks = config.running.value?.config.machine.disks ?? [];
      const targets = disks.flatMap(({ partitions = [] }) =>
        partitions.map(({ mountpoint = "" }) => mountpoint.replace(/\/+$/, ""))
      );
      return unmountAll(
        deps,
        (mounted) =>
          targets.some((target) =>
            target !== "" && (mounted === target || mounted.startsWith(`${target}/`))
          ),
      );
    },
  };
}

/**
 * Returns why `machine.disks` is refused: two entries name the same disk, for example by its name
 * and by a link in /dev/disk. The links need not exist yet.
 */
export async function sameDiskFault(
  disks: readonly UserDisk[],
  facts: () => Promise<readonly DeviceFacts[]>,
): Promise<string | undefined> {
  if (disks.length < 2) return undefined;
  let known: ReturnType<typeof facts> | undefined;
  const entries = new Map<string, string>();
  for (const [i, { device = "" }] of disks.entries()) {
    const path = await devicePath(device, () => known ??= facts());
    const other = entries.get(path);
    if (other !== undefined) {
      return `machine.disks[${i}].device: ${device}: ${sameDiskReason(other)}`;
    }
    entries.set(path, `machine.disks[${i}]`);
  }
  return undefined;
}

/** Returns a problem for each new entry of `machine.disks` that does not name a writable disk. */
export async function newDiskProblems(
  disks: readonly UserDisk[],
  running: readonly UserDisk[],
  facts: () => Promise<readonly DeviceFacts[]>,
): Promise<Problem[]> {
  const problems: Problem[] = [];
  for (const [i, { device = "" }] of disks.entries()) {
    // The node finds a known disk also under another name.
    if (running.some((known) => known.device === device)) continue;
    const fault = await diskFault(await devicePath(device, facts));
    if (fault === undefined) continue;
    const subject = `machine.disks[${i}].device`;
    const detail = `${subject}: ${device}: ${fault}`;
    problems.push({
      code: "config.diskRefused",
      subject,
      detail,
      remedy: advice("volume.correctDevice"),
    });
  }
  return problems;
}

/** Returns the reason to refuse a disk that `entry` uses already. */
function sameDiskReason(entry: string): string {
  return `this disk is already listed in ${entry}; list all of its partitions in that entry`;
}

/**
 * Prepares and mounts disks, parent directories first. Returns the disks of which it has mounted a
 * partition.
 */
export async function mountDisks(
  disks: readonly UserDisk[],
  deps: UserDiskDeps,
  signal: AbortSignal,
): Promise<ReadonlyMap<string, string>> {
  const mountPoints: MountPoint[] = [];
  const used: UsedDisks = new Map();
  for (const [i, disk] of disks.entries()) {
    const hasAppeared = () => exists(disk.device ?? "");
    await pollUntil(hasAppeared, { pauseMs: POLL_MS, limitMs: deps.appearMs, signal });
    signal.throwIfAborted();
    mountPoints.push(...await mountPointsOf(disk, ["machine", "disks", i], used, deps));
  }
  mountPoints.sort((a, b) => a.target < b.target ? -1 : 1);
  const mounted = new Set<string>();
  for (const { field, place, target, partition } of mountPoints) {
    signal.throwIfAborted();
    try {
      if ("fault" in partition) throw new Error(partition.fault);
      await mountPartition(target, partition, deps, signal);
      mounted.add(formatPath(place.slice(0, 3)));
    } catch (error) {
      signal.throwIfAborted();
      const reason = messageOf(error);
      deps.log(`Cannot mount ${field} at ${target}: ${reason}`);
      deps.onFault?.(place, `Cannot mount ${target}: ${reason}`);
      await protectMountPoint(target, deps);
    }
  }
  return new Map([...used].filter(([, entry]) => mounted.has(entry)));
}

/**
 * Returns the current names in /dev of the configured disks that exist. The kernel may have renamed
 * them.
 */
export async function userDiskNames(
  disks: readonly UserDisk[],
  deps: Pick<PlacesDeps, "volume" | "readTables">,
): Promise<Set<string>> {
  // Only mountUserDisks() waits for disks and logs their new names.
  const places = new UserDiskPlaces({ ...deps, appearMs: 0, clock: systemClock, log: () => {} });
  const found = await places.find(disks, new AbortController().signal);
  const present = found.disks.filter((_, i) => !found.missing.has(`machine.disks[${i}]`));
  const paths = await Promise.all(
    present.map(({ device = "" }) => Deno.realPath(device).catch(() => "")),
  );
  return new Set(paths.map((path) => path.replace(/^\/dev\//, "")));
}

/** Returns the mount points of the entry of `machine.disks` at `entry`. Adds its disk to `used`. */
async function mountPointsOf(
  disk: UserDisk,
  entry: Path,
  used: UsedDisks,
  deps: UserDiskDeps,
): Promise<MountPoint[]> {
  const field = formatPath(entry);
  let partitions: readonly Partition[] = [];
  let diskError: string | undefined;
  try {
    partitions = await partitionsOf(disk, field, used, deps);
  } catch (error) {
    diskError = `${field}.device: ${disk.device ?? '""'}: ${messageOf(error)}`;
  }
  return (disk.partitions ?? []).flatMap(({ mountpoint: target }, i) => {
    // An invalid mount point was left out.
    if (!target) return [];
    const fault = diskError ??
      `${disk.device} has no partition ${i + 1}; a disk that already has partitions is never ` +
        "repartitioned";
    const partition = partitions.find(({ number }) => number === i + 1) ?? { fault };
    const place = [...entry, "partitions", i];
    return [{ field: formatPath(place), place, target, partition }];
  });
}

/**
 * Links that depend on the content of a disk. On a partitioned disk they point to a partition, not
 * the disk.
 */
const CONTENT_LINKS = /^\/dev\/disk\/by-((label|uuid|partlabel|partuuid)\/|id\/lvm-pv-uuid-)/;

/** Returns the partitions of a disk. Partitions an empty disk first. */
async function partitionsOf(
  disk: UserDisk,
  field: string,
  used: UsedDisks,
  deps: UserDiskDeps,
): Promise<Partition[]> {
  const given = disk.device ?? "";
  if (deps.missing?.has(field)) {
    throw new Error(
      "the disk is missing, and its name now belongs to another disk that contains data; to use " +
        "that disk, specify its link in /dev/disk/by-id",
    );
  }
  if (CONTENT_LINKS.test(normalize(given))) {
    throw new Error(
      "a pod could give its own disk the same label or UUID; use a link in /dev/disk/by-id",
    );
  }
  const fault = await diskFault(given);
  if (fault !== undefined) throw new Error(fault);
  const path = await Deno.realPath(given);
  // Two entries would format and mount the same partitions.
  const other = used.get(path);
  if (other !== undefined) throw new Error(sameDiskReason(other));
  used.set(path, field);
  // The next steps have no time limit, since formatting a disk can take long.
  await openAndRead(path, () => openWholeDisk(path), (disk) => disk.read(0, disk.sectorBytes));
  await using file = await openWholeDisk(path, { writable: true });
  let gpt = await readPartitionTable(file, deps);
  if (!gpt && deps.incomplete?.has(field)) {
    throw new Error(
      `the disk was not partitioned because ${field} contains invalid values; fix them`,
    );
  }
  gpt ??= await createPartitions(file, disk, deps);
  const partitions: Partition[] = [];
  for (const { number, name } of gpt.partitions) {
    const device = await blockDevice(partitionDevice(path, number).replace(/^\/dev\//, ""));
    if (device) partitions.push({ number, name, device });
  }
  return partitions;
}

/**
 * Reads the partition table of a disk, unless it has no partitions. Repairs it if a node has
 * written it for `machine.disks`.
 */
async function readPartitionTable(
  disk: BlockFile,
  deps: UserDiskDeps,
): Promise<Gpt | undefined> {
  const reading = await readGpt(disk);
  if (!reading || reading.gpt.partitions.length === 0) return undefined;
  const { gpt, fault } = reading;
  const talos = await findTalosOnDisk(disk);
  if (talos !== undefined) throw new Error(`it contains ${talos}; choose another disk`);
  if (isNodeGpt(gpt)) throw new Error("it is a system disk; choose another disk");
  if (fault !== undefined && isUserGpt(gpt)) {
    // The repair would overwrite the superblock that has replaced a part of the table.
    const signature = await findSignature(disk);
    if (signature) throw new Error(`it has been reformatted as ${signature}; choose another disk`);
    deps.log(`${disk.name}: restoring the partition table from its other copy: ${fault}`);
    await writeGpt(disk, gpt);
    await deps.showPartitions(disk.name, gpt);
  }
  return gpt;
}

/**
 * Partitions an empty disk. After an interruption, the next boot finds either the new partition
 * table, or the marker of `markWiping`, and starts again.
 */
async function createPartitions(
  disk: BlockFile,
  wanted: UserDisk,
  deps: UserDiskDeps,
): Promise<Gpt> {
  const inspection = await inspectDisk(disk, "userVolume");
  const isEmpty = inspection.content === "nothing";
  if (!isEmpty || isBusy(disk.name)) {
    const why = isEmpty ? "it is in use" : withEvidence("it is not blank", inspection);
    throw new Error(
      `${why}; choose another disk, or ${copyDevice(disk.name)} and erase the disk with ` +
        `"wipefs -a ${disk.name}" and "blkdiscard -z ${disk.name}"`,
    );
  }
  if ((await probe(disk)).unfinished?.work === "wipe") {
    deps.log(`${disk.name}: resuming an interrupted wipe`);
    await wipeWithMarker(disk, (from, to) => zeroDevice(disk.name, { from, to }));
  }
  const gpt = userGpt(disk, (wanted.partitions ?? []).map(({ size = 0 }) => size));
  deps.log(`${disk.name} is blank: creating ${gpt.partitions.length} partitions on it`);
  await markWiping(disk);
  await writeGpt(disk, gpt);
  await deps.showPartitions(disk.name, gpt);
  return gpt;
}

/** Mounts a partition. Creates its filesystem first if necessary. */
async function mountPartition(
  target: string,
  { device, name }: Partition,
  { format, mounter, log }: UserDiskDeps,
  signal: AbortSignal,
): Promise<void> {
  const path = `/dev/${device.name}`;
  const step = userPartitionStep(name, device);
  if (typeof step === "object") throw new Error(`${path}: ${step.fault}`);
  await makeDirectory(target);
  if (step === "format") {
    const state = device.blank ? "is blank" : FORMAT_INTERRUPTED;
    log(`${path} ${state}: creating the filesystem for ${target}`);
    await format(device, name, signal);
  }
  const hidden = await findFile(target).catch(() => undefined);
  if (hidden !== undefined) {
    log(
      `mounting ${path} hides existing files such as ${JSON.stringify(hidden)}; to access them, ` +
        "use a different mount point",
    );
  }
  const flags = MS.NOATIME | MS.NOSUID | MS.NODEV;
  await mounter.mount({ type: "xfs", source: path, target, flags });
  log(`${target} is on ${path}`);
}

/** Returns a file below `directory`. Looks into a limited number of directories. */
async function findFile(directory: string): Promise<string | undefined> {
  const queue = [directory];
  for (const parent of queue) {
    for await (const { name, isFile, isDirectory } of Deno.readDir(parent)) {
      if (isFile) return `${parent}/${name}`;
      if (isDirectory && queue.length < 1_000) queue.push(`${parent}/${name}`);
    }
  }
  return undefined;
}

/**
 * Creates a mount point. Throws if its path contains a symbolic link, which a pod could have
 * created on /var.
 */
export async function makeDirectory(target: string): Promise<void> {
  if (!target.startsWith("/")) throw new Error("mountpoint is not an absolute path");
  let path = "";
  // Checks each directory before creating the next one, because mkdir follows links.
  for (const name of target.split("/").filter((name) => name !== "")) {
    path += `/${name}`;
    await Deno.mkdir(path, { recursive: true, mode: DIRECTORY_MODE });
    const real = await Deno.realPath(path);
    if (real !== path) {
      throw new Error(
        `mountpoint resolves to ${real}: remove the symbolic link in ${dirname(path)}`,
      );
    }
  }
}

/** Makes the mount point of a missing or unusable disk read-only. */
export async function protectMountPoint(
  target: string,
  { mounter, log }: Pick<UserDiskDeps, "mounter" | "log">,
): Promise<void> {
  try {
    await makeDirectory(target);
    const request = { type: "tmpfs", source: "missing", target, flags: MS.RDONLY, data: "size=4k" };
    await mounter.mount(request);
  } catch (error) {
    log(`Cannot make ${target} read-only: ${messageOf(error)}`);
  }
}
