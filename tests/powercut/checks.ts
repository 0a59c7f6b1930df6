/** Checks the content of a disk after a power failure, without booting it. */
import { join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { bootloaderPath, ESP_FILES } from "$lib/bootloader/mod.ts";
import {
  type Gpt,
  type GptPartition,
  type MetaReading,
  openBlockFile,
  type Probe,
  probe,
  readGpt,
  readMeta,
  resized,
  withPartition,
} from "$lib/disk/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { sha256 } from "../../mkimage/files.ts";
import { type MenuEntry, readEntry, startedEntry } from "./entries.ts";
import type { LogEntry } from "./log.ts";
import { recoverVolume } from "./next_boot.ts";
import { checkVfat, extract, vfatFile, vfatPaths, xfsFile } from "./volumes.ts";

/** The relevant content of a partition. */
export interface Content {
  /** SHA-256 of the relevant file: the program that boots, or the saved configuration. */
  readonly hash?: string;
  /** UUID of the filesystem, for a partition that only has to be mountable. */
  readonly mounts?: string;
  readonly faults: readonly string[];
}

/** Functions that read the content of a partition. Other partitions are not checked. */
const READERS: Readonly<Record<string, (file: string) => Promise<Content>>> = {
  EFI: readEsp,
  META: readMetaValues,
  STATE: readState,
  EPHEMERAL: readEphemeral,
};

/** Contents of a disk, by partition name. */
export type Contents = ReadonlyMap<string, Content>;

/**
 * Reads the partitions that the writes in `changed` affect, or all partitions without `changed`.
 * Copies the content of the others from `before`.
 */
export async function readContents(
  disk: string,
  { work, before = new Map(), changed }: {
    /** Directory for copies of partitions. */
    readonly work: string;
    readonly before?: Contents;
    readonly changed?: readonly LogEntry[];
  },
): Promise<Contents> {
  const contents = new Map(before);
  const table = await readTable(disk);
  contents.set("GPT", { faults: table.faults });
  for (const partition of table.gpt ? await nextPartitions(disk, table.gpt) : []) {
    const read = READERS[partition.name];
    const known = contents.get(partition.name);
    if (!read || (changed && known && !touches(changed, partition))) continue;
    if (known?.mounts !== undefined && known.mounts === await mountableXfsUuid(disk, partition)) {
      continue;
    }
    const file = join(work, partition.name);
    await extract(disk, partition, file);
    contents.set(partition.name, await read(file).catch(fault));
  }
  return contents;
}

/**
 * Returns the problems of a disk. Each partition must have its content from before or after the
 * change.
 */
export function faultsOf(contents: Contents, allowed: readonly Contents[]): string[] {
  return [...contents].flatMap(([name, { hash, faults }]) => {
    const fine = allowed.some((one) => one.get(name)?.hash === hash);
    const odd = fine || faults.length > 0 ? [] : [`${hash ?? "nothing"} is neither old nor new`];
    return [...faults, ...odd].map((text) => `${name}: ${text}`);
  });
}

function touches(changed: readonly LogEntry[], { firstSector, lastSector }: GptPartition): boolean {
  return changed.some(({ offset, length }) =>
    offset < (lastSector + 1) * 512 && offset + length > firstSector * 512
  );
}

function fault(error: unknown): Content {
  return { faults: [messageOf(error)] };
}

/**
 * One valid copy of the partition table is enough, because the next boot restores the other one.
 */
async function readTable(
  disk: string,
): Promise<{ readonly gpt?: Gpt; readonly faults: readonly string[] }> {
  await using blockFile = await openBlockFile(disk);
  try {
    const reading = await readGpt(blockFile);
    return reading ? { gpt: reading.gpt, faults: [] } : { faults: ["there is no partition table"] };
  } catch (error) {
    return fault(error);
  }
}

/**
 * Returns the partitions after the next boot, which extends EPHEMERAL to the end of the disk unless
 * its formatting was interrupted.
 */
async function nextPartitions(disk: string, gpt: Gpt): Promise<readonly GptPartition[]> {
  const ephemeral = gpt.partitions.find(({ name }) => name === "EPHEMERAL");
  if (!ephemeral || (await probePartition(disk, ephemeral)).unfinished) return gpt.partitions;
  return withPartition(gpt, resized(gpt, ephemeral, (bytes) => bytes)).partitions;
}

async function readEsp(file: string): Promise<Content> {
  const paths = await vfatPaths(file);
  const entries: MenuEntry[] = [];
  for (const path of paths.filter((path) => /^\/loader\/entries\/.*\.conf$/.test(path))) {
    // An unreadable file was being written, so the boot loader ignores it, too.
    const bytes = await vfatFile(file, path).catch(() => new Uint8Array());
    const entry = readEntry(path, new TextDecoder().decode(bytes));
    if (entry) entries.push(entry);
  }
  const started = startedEntry(entries, (program) => paths.includes(program));
  if (!started) return { faults: ["there is no release to boot"] };
  const needed = [started.file, started.program, bootloaderPath(HOST_ARCH), ESP_FILES.settings];
  const hash = sha256(await vfatFile(file, started.program));
  return { hash, faults: await checkVfat(file, needed) };
}

async function readMetaValues(file: string): Promise<Content> {
  await using blockFile = await openBlockFile(file);
  return { faults: metaFaults(await readMeta(blockFile)) };
}

/** One valid copy is enough, or none if META was never written. */
export function metaFaults({ fault }: MetaReading): string[] {
  return fault !== undefined && /first copy: .*; second copy: /.test(fault) ? [fault] : [];
}

async function readState(file: string): Promise<Content> {
  await recoverVolume(file, "STATE");
  const config = await xfsFile(file, "config.yaml");
  return config === undefined ? { faults: [] } : { hash: sha256(config), faults: [] };
}

/** It is enough that the filesystem mounts. After that, the kernel's journal protects it. */
async function readEphemeral(file: string): Promise<Content> {
  await recoverVolume(file, "EPHEMERAL");
  await xfsFile(file, "lib");
  await using blockFile = await openBlockFile(file);
  return { mounts: uuidOf(await blockFile.read(0, XFS_UUID.end)), faults: [] };
}

/** Position of the UUID in an XFS superblock. */
const XFS_UUID = { start: 32, end: 48 } as const;

function uuidOf(superblock: Uint8Array<ArrayBuffer>): string {
  return superblock.subarray(XFS_UUID.start, XFS_UUID.end).toHex();
}

/** Returns the UUID of the partition's filesystem if the next boot would mount it. */
async function mountableXfsUuid(
  disk: string,
  partition: GptPartition,
): Promise<string | undefined> {
  const { xfsLabel, unfinished } = await probePartition(disk, partition);
  if (xfsLabel === undefined || unfinished) return undefined;
  await using blockFile = await openBlockFile(disk);
  return uuidOf(await blockFile.read(partition.firstSector * 512, XFS_UUID.end));
}

async function probePartition(
  disk: string,
  { firstSector, lastSector }: GptPartition,
): Promise<Probe> {
  await using blockFile = await openBlockFile(disk);
  return await probe({
    sizeBytes: (lastSector - firstSector + 1) * 512,
    read: (offset, length) => blockFile.read(firstSector * 512 + offset, length),
  });
}
