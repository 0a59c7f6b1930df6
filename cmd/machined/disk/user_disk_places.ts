/**
 * Tracks the disks in `machine.disks` across reboots, when the kernel may assign different device
 * names. Going by name alone could give etcd or a pod another disk's data, or an empty disk.
 */
import type { Clock } from "$lib/clock/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { type BlockFile, isUserGpt, openWholeDisk, probe, readGpt } from "$lib/disk/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { StateFile, StateVolume } from "../config/state_volume.ts";
import { deviceNames, diskFacts, openAndRead, readByDisk } from "./block_devices.ts";

/** An entry of `machine.disks`. */
export type UserDisk = NonNullable<MachineConfig["machine"]["disks"]>[number];

/** A disk that has been mounted before. Clones share a GUID, so the hardware tells them apart. */
interface KnownDisk {
  readonly id: string;
  readonly hardware?: string;
}

/** Each entry's disks, newest last. Older ones are kept because a replaced disk can come back. */
export type KnownDisks = Readonly<Record<string, readonly KnownDisk[]>>;

/** A disk that contains data. */
export interface DiskTable {
  /** The disk's GUID. Undefined if it has no partition table, like an LVM physical volume. */
  readonly id: string | undefined;
  /** The disk's `BlockDevice.hardware`. */
  readonly hardware: string;
  /** Whether a node partitioned the disk for `machine.disks`. */
  readonly isUserDisk: boolean;
}

/** All disks that contain data, by device path. */
export type DiskTables = ReadonlyMap<string, DiskTable>;

/** Links in /dev/disk are stable: they always refer to the same disk or slot. */
const LINKS = "/dev/disk/";

/** The `KnownDisks` key for disks whose entries have been removed from the configuration. */
const REMOVED = "removed";

/**
 * Returns an entry's key in `KnownDisks`. Changing the mount points makes it a new entry, which
 * uses whichever disk currently has its device name.
 */
function keyOf({ device = "", partitions = [] }: UserDisk): string {
  return [device, ...partitions.map(({ mountpoint = "" }) => mountpoint)].join(" ");
}

/** Parses `<GUID> <hardware>`, as stored in user-disks.json. The hardware can contain spaces. */
function parseDisk(text: string): KnownDisk {
  const [id = "", ...words] = text.split(" ");
  return words.length === 0 ? { id } : { id, hardware: words.join(" ") };
}

function parseDisks(texts: readonly unknown[]): KnownDisk[] {
  return texts.filter((text) => typeof text === "string").map(parseDisk);
}

function formatDisk({ id, hardware }: KnownDisk): string {
  return hardware === undefined ? id : `${id} ${hardware}`;
}

function formatKnown(known: KnownDisks): string {
  const entries = Object.entries(known).map(([key, disks]) => [key, disks.map(formatDisk)]);
  return JSON.stringify(Object.fromEntries(entries));
}

/** Whether `disk` is the known disk or a clone of it. */
function hasId(known: KnownDisk, disk: Pick<DiskTable, "id">): boolean {
  return known.id === disk.id;
}

/** Whether `disk` is the known disk itself, rather than a clone. */
function isSame(known: KnownDisk, disk: DiskTable): boolean {
  return hasId(known, disk) && known.hardware === disk.hardware;
}

/** Returns the current path of each entry's known disk, or undefined if it isn't present. */
function findKnown(
  disks: readonly UserDisk[],
  known: KnownDisks,
  tables: DiskTables,
): (string | undefined)[] {
  const found: (string | undefined)[] = disks.map(() => undefined);
  // Exact matches go first, so that no entry takes a clone that belongs to another entry.
  for (const matches of [isSame, hasId]) {
    for (const [i, disk] of disks.entries()) {
      if (found[i] !== undefined) continue;
      const own = (known[keyOf(disk)] ?? []).toReversed();
      const free = [...tables].filter(([path]) => !found.includes(path));
      const pathsOf = (one: KnownDisk) =>
        free.filter(([, table]) => matches(one, table)).map(([path]) => path);
      const paths = own.flatMap(pathsOf);
      found[i] = paths.find((path) => path === disk.device) ?? paths[0];
    }
  }
  return found;
}

/**
 * Returns the device to use for each entry, or undefined if its disk is missing and another disk
 * has taken the name. An empty disk is accepted as a replacement. So is an unknown disk that a node
 * has partitioned, because the power may have failed before it was recorded.
 */
export function placeDisks(
  disks: readonly UserDisk[],
  known: KnownDisks,
  tables: DiskTables,
): (string | undefined)[] {
  const found = findKnown(disks, known, tables);
  const all = Object.values(known).flat();
  return disks.map((disk, i) => {
    const { device = "" } = disk;
    if (device.startsWith(LINKS)) return device;
    if (found[i] !== undefined) return found[i];
    const current = tables.get(device);
    const isOther = known[keyOf(disk)] !== undefined && current !== undefined &&
      (!current.isUserDisk || all.some((one) => hasId(one, current)));
    return isOther || found.includes(device) ? undefined : device;
  });
}

/** Adds a mounted disk to an entry's disks. A clone replaces the record of its original. */
function withDisk(own: readonly KnownDisk[], table: DiskTable | undefined): readonly KnownDisk[] {
  if (table?.id === undefined || own.some((one) => isSame(one, table))) return own;
  return [...own.filter((one) => !hasId(one, table)), { id: table.id, hardware: table.hardware }];
}

export interface PlacesDeps {
  readonly volume: StateVolume;
  /** Defaults to reading this machine's disks. */
  readonly readTables?: () => Promise<DiskTables>;
  /** How long to wait for a known disk to appear. */
  readonly appearMs: number;
  readonly clock: Pick<Clock, "sleep">;
  readonly log: (line: string) => void;
}

const POLL_MS = 500;

/** Records on the STATE volume which disk each `machine.disks` entry uses. */
export class UserDiskPlaces {
  readonly #readTables: () => Promise<DiskTables>;

  constructor(readonly deps: PlacesDeps) {
    this.#readTables = deps.readTables ?? readTables;
  }

  /**
   * Returns the entries with their current device paths. `missing` lists the entries whose disk is
   * gone, such as `machine.disks[0]`.
   */
  async find(
    disks: readonly UserDisk[],
    signal: AbortSignal,
  ): Promise<{ readonly disks: readonly UserDisk[]; readonly missing: ReadonlySet<string> }> {
    const { appearMs, clock, log } = this.deps;
    const known = await this.#read();
    const missing = new Set<string>();
    const wanted = disks.filter(({ device }) => !device?.startsWith(LINKS))
      .map((disk) => known[keyOf(disk)] ?? []).filter(({ length }) => length > 0);
    if (wanted.length === 0) return { disks, missing };
    let tables = await this.#readTables();
    const isComplete = () => {
      const present = [...tables.values()];
      return wanted.every((own) => own.some((one) => present.some((table) => hasId(one, table))));
    };
    for (let waitedMs = 0; waitedMs < appearMs && !isComplete(); waitedMs += POLL_MS) {
      await clock.sleep(POLL_MS, signal);
      signal.throwIfAborted();
      tables = await this.#readTables();
    }
    const paths = placeDisks(disks, known, tables);
    const found = disks.map((disk, i) => {
      const device = paths[i];
      if (device === undefined) missing.add(`machine.disks[${i}]`);
      if (device === undefined || device === disk.device) return disk;
      log(
        `machine.disks[${i}].device: the disk ${disk.device} is now named ${device}`,
      );
      return { ...disk, device };
    });
    return { disks: found, missing };
  }

  /**
   * Records the disks that are in use. Errors are logged, not thrown.
   *
   * @param used maps each mounted disk's path to its entry, such as `machine.disks[0]`
   */
  async remember(disks: readonly UserDisk[], used: ReadonlyMap<string, string>): Promise<void> {
    const { volume, log } = this.deps;
    if (!volume.available) return;
    try {
      const known = await this.#read();
      const tables: DiskTables = used.size === 0 ? new Map() : await this.#readTables();
      const next: KnownDisks = Object.fromEntries(disks.flatMap((disk, i) => {
        const [path = ""] = [...used].find(([, entry]) => entry === `machine.disks[${i}]`) ?? [];
        const own = withDisk(known[keyOf(disk)] ?? [], tables.get(path));
        return own.length === 0 ? [] : [[keyOf(disk), own]];
      }));
      const kept = Object.values(next).flat();
      const removed = Object.values(known).flat()
        .filter((one) => !kept.some((other) => hasId(one, other)));
      const text = formatKnown(removed.length === 0 ? next : { ...next, [REMOVED]: removed });
      if (text !== formatKnown(known)) await this.#file.write(text);
    } catch (error) {
      log(`Cannot record which disks machine.disks uses: ${messageOf(error)}`);
    }
  }

  get #file(): StateFile {
    return this.deps.volume.file("user-disks.json");
  }

  async #read(): Promise<KnownDisks> {
    try {
      const value: unknown = JSON.parse(await this.#file.read() ?? "{}");
      const entries = Object.entries(value ?? {}).filter(([, ids]) => Array.isArray(ids));
      return Object.fromEntries(entries.map(([key, texts]) => [key, parseDisks(texts)]));
    } catch (error) {
      this.deps.log(`Cannot read which disks machine.disks previously used: ${messageOf(error)}`);
      return {};
    }
  }
}

/** Timeout for reading one disk's partition table. */
const READ_MS = 30_000;

/** Reads the partition table of every disk that contains data. Skips unreadable disks. */
async function readTables(): Promise<DiskTables> {
  type Entry = readonly [path: string, table: DiskTable];
  const found = await readByDisk(await deviceNames(), async (name): Promise<readonly Entry[]> => {
    const path = `/dev/${name}`;
    const isPartition = await Deno.stat(`/sys/class/block/${name}/partition`)
      .then(() => true, () => false);
    if (isPartition) return [];
    try {
      const table = await openAndRead(path, () => openWholeDisk(path), readTable, READ_MS);
      return table ? [[path, { ...table, hardware: (await diskFacts(name)).hardware ?? "" }]] : [];
    } catch {
      return [];
    }
  });
  return new Map(found.flat());
}

/** Reads a disk's partition table. Returns undefined if the disk is empty or partly wiped. */
export async function readTable(
  disk: BlockFile,
): Promise<Omit<DiskTable, "hardware"> | undefined> {
  const reading = await readGpt(disk);
  if (reading) return { id: reading.gpt.diskId, isUserDisk: isUserGpt(reading.gpt) };
  const { blank, unfinished } = await probe(disk);
  return blank || unfinished?.work === "wipe" ? undefined : { id: undefined, isUserDisk: false };
}
