/**
 * Finds the disks in `machine.disks` again after the kernel has named them differently. With the
 * names alone, etcd or a pod would get the data of another disk, or an empty one.
 */
import type { Clock } from "$lib/clock/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { type BlockFile, isUserGpt, openWholeDisk, probe, readGpt } from "$lib/disk/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { StateFile, StateVolume } from "../config/state_volume.ts";
import { deviceNames, diskFacts, openAndRead, readByDisk } from "./block_devices.ts";

/** An entry of `machine.disks`. */
export type UserDisk = NonNullable<MachineConfig["machine"]["disks"]>[number];

/**
 * The disks that each entry has used, the newest last. Older ones are kept, because a replaced disk
 * can return. Each is stored as `<GUID> <hardware>`, because copies of a disk have the same GUID.
 */
export type KnownDisks = Readonly<Record<string, readonly string[]>>;

/** A disk with data. */
export interface DiskTable {
  /** GUID of the disk. Undefined if it has data but no partition table, such as a volume of LVM. */
  readonly id: string | undefined;
  /** `BlockDevice.hardware` of the disk. */
  readonly hardware: string;
  /** Whether a node has partitioned the disk for `machine.disks`. */
  readonly isUserDisk: boolean;
}

/** The disks with data, by path. */
export type DiskTables = ReadonlyMap<string, DiskTable>;

/** Links in /dev/disk always name the same disk or slot. */
const LINKS = "/dev/disk/";

/** The key in `KnownDisks` of disks whose entries were removed from the configuration. */
const REMOVED = "removed";

/**
 * Returns the key of an entry. With other mount points it counts as new, and uses the disk that has
 * its name now.
 */
function keyOf({ device = "", partitions = [] }: UserDisk): string {
  return [device, ...partitions.map(({ mountpoint = "" }) => mountpoint)].join(" ");
}

/** Whether `known` is a disk with this GUID. */
function hasId(known: string, { id }: DiskTable): boolean {
  return id !== undefined && known.split(" ", 1)[0] === id;
}

/** Whether `known` is this disk, and not a copy of it. */
function isSame(known: string, { id, hardware }: DiskTable): boolean {
  return known === `${id} ${hardware}`;
}

/** Returns the current paths of the disks that the entries have used. */
function findKnown(
  disks: readonly UserDisk[],
  known: KnownDisks,
  tables: DiskTables,
): (string | undefined)[] {
  const found: (string | undefined)[] = disks.map(() => undefined);
  // Looks for the disks themselves first, so that no entry gets a copy that another one uses.
  for (const matches of [isSame, hasId]) {
    for (const [i, disk] of disks.entries()) {
      if (found[i] !== undefined) continue;
      const own = (known[keyOf(disk)] ?? []).toReversed();
      const free = [...tables].filter(([path]) => !found.includes(path));
      const pathsOf = (one: string) =>
        free.filter(([, table]) => matches(one, table)).map(([path]) => path);
      const paths = own.flatMap(pathsOf);
      found[i] = paths.find((path) => path === disk.device) ?? paths[0];
    }
  }
  return found;
}

/**
 * Returns the current path of each disk. Undefined: the disk is missing, and its name belongs to
 * another one. An empty disk replaces a missing one, and so does an unknown one that a node has
 * partitioned: power may have failed before it was recorded.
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

export interface PlacesDeps {
  readonly volume: StateVolume;
  /** Default: those of this machine. */
  readonly readTables?: () => Promise<DiskTables>;
  /** How long to wait for a known disk. */
  readonly appearMs: number;
  readonly clock: Pick<Clock, "sleep">;
  readonly log: (line: string) => void;
}

const POLL_MS = 500;

/** Remembers on STATE which disk each entry of `machine.disks` uses. */
export class UserDiskPlaces {
  readonly #readTables: () => Promise<DiskTables>;

  constructor(readonly deps: PlacesDeps) {
    this.#readTables = deps.readTables ?? readTables;
  }

  /**
   * Returns the entries with the current paths of their disks, and the fields of those whose disk
   * is missing.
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
        `machine.disks[${i}].device: the kernel calls the disk ${device} now, not ${disk.device}`,
      );
      return { ...disk, device };
    });
    return { disks: found, missing };
  }

  /**
   * Remembers the disks that are in use. Errors are only logged.
   *
   * @param used the entry of each mounted disk, such as `machine.disks[0]`, by the path of the disk
   */
  async remember(disks: readonly UserDisk[], used: ReadonlyMap<string, string>): Promise<void> {
    const { volume, log } = this.deps;
    if (!volume.available) return;
    try {
      const known = await this.#read();
      const tables: DiskTables = used.size === 0 ? new Map() : await this.#readTables();
      const next = Object.fromEntries(disks.flatMap((disk, i) => {
        const own = known[keyOf(disk)] ?? [];
        const [path = ""] = [...used].find(([, entry]) => entry === `machine.disks[${i}]`) ?? [];
        const table = tables.get(path);
        const all = table?.id === undefined || own.some((one) => isSame(one, table))
          ? own
          : [...own.filter((one) => !hasId(one, table)), `${table.id} ${table.hardware}`];
        return all.length === 0 ? [] : [[keyOf(disk), all]];
      }));
      const removed = Object.values(known).flat().filter((one) =>
        !Object.values(next).flat().some((other) => other.split(" ", 1)[0] === one.split(" ", 1)[0])
      );
      const text = JSON.stringify(removed.length === 0 ? next : { ...next, [REMOVED]: removed });
      if (text !== JSON.stringify(known)) await this.#file.write(text);
    } catch (error) {
      log(`Cannot remember the disks of machine.disks: ${messageOf(error)}`);
    }
  }

  get #file(): StateFile {
    return this.deps.volume.file("user-disks.json");
  }

  async #read(): Promise<KnownDisks> {
    try {
      const value: unknown = JSON.parse(await this.#file.read() ?? "{}");
      const entries = Object.entries(value ?? {}).filter(([, ids]) => Array.isArray(ids));
      return Object.fromEntries(entries);
    } catch (error) {
      this.deps.log(`Cannot read which disks machine.disks names: ${messageOf(error)}`);
      return {};
    }
  }
}

/** Time limit for reading the partition table of a disk. */
const READ_MS = 30_000;

/** Reads the partition tables of all disks with data. Omits disks that cannot be read. */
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

/** Reads the partition table of a disk. Returns undefined if the disk is empty. */
export async function readTable(
  disk: BlockFile,
): Promise<Omit<DiskTable, "hardware"> | undefined> {
  const reading = await readGpt(disk);
  if (reading) return { id: reading.gpt.diskId, isUserDisk: isUserGpt(reading.gpt) };
  const { blank, unfinished } = await probe(disk);
  return blank || unfinished?.work === "wipe" ? undefined : { id: undefined, isUserDisk: false };
}
