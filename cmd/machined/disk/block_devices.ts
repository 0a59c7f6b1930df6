/** The disks and partitions of this machine, with their contents. */
import { basename, dirname } from "node:path/posix";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { NO_DISK } from "$lib/config/mod.ts";
import {
  assignVolumes,
  type BlockDevice,
  type BlockFile,
  contentProperties,
  type DeviceFacts,
  diskIdentity,
  diskPaths,
  FILESYSTEM_HEAD_BYTES,
  filesystemId,
  findTalos,
  type FirmwareFacts,
  gptFacts,
  ignoreInterruptedInstallations,
  mbrFacts,
  openBlockFile,
  openWholeDisk,
  probe,
  readGpt,
  type Sysfs,
  type TableFacts,
} from "$lib/disk/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { entriesIn } from "../process/files.ts";
import { firmwareFacts, isNamedByFirmware } from "./system_disk.ts";

const CLASS = "/sys/class/block";
/** The unit of sizes in /sys, independent of the sector size of the disk. */
const SECTOR_BYTES = 512;

/**
 * Returns every disk and partition; `volumeName` is set on those that belong to the node.
 * Partitions of a disk whose installation was interrupted belong to no volume.
 */
export async function blockDevices(log: (line: string) => void): Promise<BlockDevice[]> {
  const devices = await readByDisk(await deviceNames(), (name) => {
    const fail = (error: unknown) => log(`Cannot read disk ${name}: ${messageOf(error)}`);
    // A bad sector must not hide the system disk: any client could then configure the machine.
    return blockDevice(name, fail).catch(fail);
  });
  const found = await markTalosDisks(devices.filter((device) => device !== undefined));
  lastTalosDisks = describeTalosDisks(found);
  const firmware = firmwareFacts(log);
  return await followMarker(assignVolumes(ignoreInterruptedInstallations(found), firmware));
}

/** Sets `talos` on the disks that hold Talos. Expects partition names in `volumeName`. */
export function markTalosDisks(devices: readonly BlockDevice[]): Promise<BlockDevice[]> {
  return Promise.all(devices.map(async (device) => {
    // Reads the partition devices: the page cache of the whole disk misses writes to them.
    const partitions = devices.filter(({ disk }) => disk === device.name).map((partition) => {
      const open = () => openBlockFile(`/dev/${partition.name}`, partition);
      return {
        name: partition.volumeName ?? "",
        sizeBytes: partition.sizeBytes,
        read: (offset: number, length: number) =>
          openAndRead(`/dev/${device.name}`, open, (file) => file.read(offset, length)),
      };
    });
    const talos = await findTalos(partitions);
    return talos === undefined ? device : { ...device, talos };
  }));
}

/** Returns one sentence for each disk that holds Talos. */
export function describeTalosDisks(devices: readonly BlockDevice[]): string[] {
  return devices.filter(({ talos }) => talos !== undefined)
    .map(({ name, talos }) => `/dev/${name} contains ${talos} and is not used as the system disk`)
    .toSorted();
}

let lastTalosDisks: readonly string[] = [];

/** Returns `describeTalosDisks()` of the last scan, so that the console never waits for a disk. */
export function knownTalosDisks(): readonly string[] {
  return lastTalosDisks;
}

/**
 * Gives the name EPHEMERAL to the partition on another disk that the system disk has a marker for.
 * If that one is missing, the partition with the marker keeps the name.
 */
export async function followMarker(devices: readonly BlockDevice[]): Promise<BlockDevice[]> {
  const marker = devices.find(({ volumeName, movedTo }) => volumeName === "EPHEMERAL" && movedTo);
  for (const moved of marker ? devices : []) {
    if (moved.foreignVolume !== "EPHEMERAL" || moved.disk === undefined) continue;
    const number = Number(await fact(`${CLASS}/${moved.name}/partition`));
    if (await partitionIdOf(moved.disk, number) !== marker?.movedTo) continue;
    return devices.map((device) => {
      const { volumeName: _, foreignVolume: __, ...unnamed } = device;
      if (device === moved) return { ...unnamed, volumeName: "EPHEMERAL" };
      return device === marker ? unnamed : device;
    });
  }
  return [...devices];
}

export async function deviceNames(): Promise<string[]> {
  const entries = await Array.fromAsync(Deno.readDir(CLASS));
  return entries.map(({ name }) => name).filter((name) => !NO_DISK.test(name));
}

/**
 * Reads several disks in parallel, so that those that never answer share one time limit. Reads the
 * partitions of a disk one after the other, because each hanging read occupies a thread.
 */
export async function readByDisk<T>(
  names: readonly string[],
  read: (name: string) => Promise<T>,
  parentOf: (name: string) => Promise<string> = diskOf,
): Promise<T[]> {
  const parents = await Promise.all(names.map((name) => parentOf(name).catch(() => "")));
  /** The last read of each disk. */
  const lastReads = new Map<string, Promise<unknown>>();
  return await Promise.all(names.map((name, index) => {
    const parent = parents[index]!;
    const disk = names.includes(parent) ? parent : name;
    const reading = (lastReads.get(disk) ?? Promise.resolve()).then(() => read(name));
    lastReads.set(disk, reading);
    return reading;
  }));
}

/**
 * Returns one disk or partition by its name in /dev. Undefined if it has no size.
 *
 * @param onUnreadable is called if the content cannot be read, which then counts as data. Default:
 * throw
 */
export async function blockDevice(
  name: string,
  onUnreadable?: (error: unknown) => void,
): Promise<BlockDevice | undefined> {
  const directory = `${CLASS}/${name}`;
  const sizeBytes = Number(await Deno.readTextFile(`${directory}/size`)) * SECTOR_BYTES;
  if (sizeBytes === 0) return undefined;
  const uevent = await Deno.readTextFile(`${directory}/uevent`);
  const isPartition = /^DEVTYPE=partition$/m.test(uevent);
  const path = `/dev/${name}`;
  const disk = isPartition ? `/dev/${await diskOf(name)}` : path;
  return {
    name,
    ...(isPartition ? await partitionFacts(name, uevent) : await diskFacts(name)),
    readOnly: await fact(`${directory}/ro`) === "1",
    sizeBytes,
    ...await openAndRead(disk, () => openBlockFile(path, { sizeBytes }), probe).catch((error) => {
      if (!onUnreadable) throw error;
      onUnreadable(error);
      return { blank: false };
    }),
  };
}

async function partitionFacts(
  name: string,
  uevent: string,
): Promise<Pick<BlockDevice, "disk" | "volumeName" | "partitionId">> {
  const volumeName = /^PARTNAME=(.*)$/m.exec(uevent)?.[1];
  const disk = await diskOf(name);
  if (volumeName !== "EFI") return { disk, ...(volumeName === undefined ? {} : { volumeName }) };
  // The firmware identifies the boot disk by the GUID of this partition.
  const number = Number(/^PARTN=(\d+)$/m.exec(uevent)?.[1]);
  const partitionId = await partitionIdOf(disk, number);
  return { disk, volumeName, ...(partitionId ? { partitionId } : {}) };
}

async function partitionIdOf(disk: string, number: number): Promise<string | undefined> {
  const path = `/dev/${disk}`;
  const table = await openAndRead(path, () => openWholeDisk(path), readGpt).catch(() => undefined);
  return table?.gpt.partitions.find((partition) => partition.number === number)?.id;
}

/** Returns whether the kernel has found the system disk that firmware names. */
export async function hasSystemDisk(firmware: FirmwareFacts): Promise<boolean> {
  return await isAny(await deviceNames(), async (name) => {
    const uevent = await fact(`${CLASS}/${name}/uevent`);
    const isDisk = /^DEVTYPE=disk$/m.test(uevent);
    if (!isDisk && !/^PARTNAME=EFI$/m.test(uevent)) return false;
    const facts = isDisk ? await diskFacts(name) : await partitionFacts(name, uevent);
    if (!isNamedByFirmware(facts, firmware)) return false;
    // The kernel lists a new disk immediately, but opens it only after it has read the partition
    // table.
    const path = `/dev/${name}`;
    if (isDisk) await openAndRead(path, () => openWholeDisk(path), () => Promise.resolve());
    return true;
  });
}

/**
 * Returns true as soon as `check` is true for one device, without waiting for the others. A check
 * that throws counts as false: that device is not ready yet.
 */
export async function isAny(
  names: readonly string[],
  check: (name: string) => Promise<boolean>,
): Promise<boolean> {
  const found = names.map(async (name) => {
    if (!await check(name)) throw new Error(`${name} now refers to a different device`);
  });
  return await Promise.any(found).then(() => true, () => false);
}

/** Returns the properties that identify a whole disk. */
export async function diskFacts(name: string): Promise<Pick<BlockDevice, "serial" | "hardware">> {
  const read = (file: string) => fact(`${CLASS}/${name}/${file}`);
  const serial = await read("serial");
  const hardware = await read("wwid") || await read("device/wwid") || serial ||
    dirname(dirname(await Deno.realPath(`${CLASS}/${name}`)));
  return { ...(serial ? { serial } : {}), hardware };
}

/** Returns the disk of a partition, which is its parent directory in /sys. */
async function diskOf(partition: string): Promise<string> {
  return basename(dirname(await Deno.readLink(`${CLASS}/${partition}`)));
}

/** Opens a whole disk for writing. */
export async function openDisk(name: string): Promise<BlockFile & AsyncDisposable> {
  return await openWholeDisk(`/dev/${name}`, { writable: true });
}

/**
 * The devices with persistent links in udev's rules. Device mapper and RAID devices have other
 * rules.
 */
const STORAGE = /^(loop|mmcblk|nvme|sd|sr|vd|xvd|nbd|pmem)/;
/**
 * Devices that get links from their hardware or name even if they aren't read: drives without a
 * medium, and device mapper devices, whose reads hang while they are suspended.
 */
const UNREAD = /^(sd|sr|dm-)/;
/** Time limit for reading a disk, so that a hanging disk does not delay the links of others. */
const READ_LIMIT_MS = 30_000;

/**
 * Disks with a read that still hangs, and the longest time limit that it has exceeded, in
 * milliseconds.
 */
const hanging = new Map<string, number>();

/**
 * Maximum number of concurrent reads, including hanging ones. Leaves 8 of the runtime's 32 threads
 * free.
 */
const MAX_READS = 24;
let runningReads = 0;
/** Functions that start the reads in the queue. */
const queuedReads: (() => void)[] = [];

async function limitReads<T>(read: () => Promise<T>): Promise<T> {
  if (runningReads < MAX_READS) runningReads++;
  else await new Promise<void>((start) => queuedReads.push(start));
  try {
    return await read();
  } finally {
    const start = queuedReads.shift();
    if (start) start();
    else runningReads--;
  }
}

/**
 * Reads a disk with a time limit. Fails immediately if an earlier read with at least this limit
 * still hangs: each hanging read occupies one of the 32 threads of the runtime, and each device
 * event starts another scan.
 */
export async function readDisk<T>(
  path: string,
  read: () => Promise<T>,
  limitMs = READ_LIMIT_MS,
): Promise<T> {
  if ((hanging.get(path) ?? 0) >= limitMs) throw new Error("a previous read is still pending");
  let ended = false;
  const reading = limitReads(read).finally(() => {
    ended = true;
    hanging.delete(path);
  });
  try {
    return await withTimeLimit(reading, limitMs, "the disk did not respond within");
  } finally {
    if (!ended) hanging.set(path, Math.max(limitMs, hanging.get(path) ?? 0));
  }
}

/**
 * Time limit for disks that can belong to the node. The kernel gives up most reads after three
 * minutes.
 */
const NODE_DISK_LIMIT_MS = 5 * 60_000;

/**
 * Opens and reads a disk or a partition of `disk`. The boot and upgrades read all disks, and must
 * continue even if one of them never answers.
 */
export function openAndRead<T>(
  disk: string,
  open: () => Promise<BlockFile & AsyncDisposable>,
  read: (blockFile: BlockFile) => Promise<T>,
  limitMs = NODE_DISK_LIMIT_MS,
): Promise<T> {
  return readDisk(disk, async () => {
    await using blockFile = await open();
    return await read(blockFile);
  }, limitMs);
}

/**
 * Returns the properties from which the links in /dev/disk are made. Omits devices that cannot be
 * read, and logs errors. Unlike `blockDevices`, includes removable drives and network volumes.
 *
 * @param includeUnread whether to add drives without a medium and device mapper devices
 */
export async function blockFacts(
  log: (line: string) => void,
  { includeUnread = false } = {},
): Promise<DeviceFacts[]> {
  const facts: DeviceFacts[] = [];
  const disks = new Map<string, Disk>();
  for (const name of (await SYSFS.list(CLASS)).sort()) {
    // The paths of a multipath NVMe namespace have its names, but no device file.
    if (/^nvme\d+c\d+n/.test(name)) continue;
    try {
      const isRead = STORAGE.test(name) && await sizeOf(name) > 0;
      if (!isRead && !(includeUnread && UNREAD.test(name))) continue;
      const path = await Deno.realPath(`${CLASS}/${name}`);
      const partition = Number(await fact(`${path}/partition`)) || undefined;
      const directory = partition ? dirname(path) : path;
      const disk = disks.get(directory) ?? new Disk(directory);
      disks.set(directory, disk);
      const head = isRead ? await readHead(name, log) : undefined;
      facts.push(await disk.facts(name, partition, head));
    } catch (error) {
      // The device was removed meanwhile.
      if (error instanceof Deno.errors.NotFound) continue;
      log(`Cannot read disk ${name}: ${messageOf(error)}`);
    }
  }
  return facts;
}

const SYSFS: Sysfs = {
  bytes: (path) => Deno.readFile(path).catch(() => new Uint8Array()),
  text: fact,
  list: async (directory) => (await entriesIn(directory)).map(({ name }) => name),
  realPath: (path) => Deno.realPath(path).catch(() => ""),
};

async function sizeOf(name: string): Promise<number> {
  return Number(await fact(`${CLASS}/${name}/size`)) * SECTOR_BYTES;
}

/** Reads a disk or a partition for its links. */
function readDevice<T>(name: string, read: (blockFile: BlockFile) => Promise<T>): Promise<T> {
  const open = async () =>
    openBlockFile(`/dev/${name}`, {
      sizeBytes: await sizeOf(name),
      sectorBytes: Number(await fact(`${CLASS}/${name}/queue/logical_block_size`)) || SECTOR_BYTES,
    });
  return openAndRead(`/dev/${name}`, open, read, READ_LIMIT_MS);
}

function readHead(name: string, log: (line: string) => void): Promise<Uint8Array | undefined> {
  return readDevice(name, (file) => file.read(0, Math.min(FILESYSTEM_HEAD_BYTES, file.sizeBytes)))
    .catch((error) => void log(`Cannot read the contents of ${name}: ${messageOf(error)}`));
}

/** Reads a partition table. The result describes a partition, or the disk if it gets no number. */
async function readTable(disk: BlockFile): Promise<(partition?: number) => TableFacts> {
  const table = await readGpt(disk).catch(() => undefined);
  if (table) return (partition) => gptFacts(table.gpt, partition);
  const sector = await disk.read(0, SECTOR_BYTES);
  return (partition) => mbrFacts(sector, partition);
}

/** A whole disk during one scan. Its partitions share its names and its partition table. */
class Disk {
  #names: Promise<Omit<DeviceFacts, "name">> | undefined;
  #table: ReturnType<typeof readTable> | undefined;

  /** @param directory the disk's directory below /sys/devices */
  constructor(readonly directory: string) {}

  /** Describes the disk or one of its partitions. `head` is absent if it wasn't read. */
  async facts(name: string, partition?: number, head?: Uint8Array): Promise<DeviceFacts> {
    const names = await (this.#names ??= this.#readNames());
    const filesystem = head && filesystemId(head);
    const content = head && contentProperties(head);
    const table = partition || content?.ID_PART_TABLE_TYPE ? await this.#tableFacts(partition) : {};
    return {
      name,
      ...names,
      ...table,
      ...partition && { partition },
      ...filesystem && { filesystem },
      ...content && { content },
      properties: { ...names.properties, ...table.properties },
    };
  }

  async #readNames(): Promise<Omit<DeviceFacts, "name">> {
    const { directory } = this;
    const { ids, properties } = await diskIdentity(SYSFS, directory);
    const paths = await diskPaths(SYSFS, directory);
    const sequence = await fact(`${directory}/diskseq`);
    return { ids, paths, properties, ...sequence && { sequence } };
  }

  #tableFacts(partition?: number): Promise<TableFacts> {
    this.#table ??= readDevice(basename(this.directory), readTable);
    return this.#table.then((describe) => describe(partition), () => ({}));
  }
}

/** Reads a file in /sys. Returns "" if it does not exist, which is common. */
export async function fact(path: string): Promise<string> {
  return (await Deno.readTextFile(path).catch(() => "")).trim();
}
