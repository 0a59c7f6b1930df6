/**
 * Decides whether a disk may be overwritten. The installer, EPHEMERAL, user volumes and
 * `machine.disks` all ask `inspectDisk()` before they partition or format a disk.
 */
import { copyDevice } from "$lib/text/mod.ts";
import type { BlockFile } from "./block_file.ts";
import { type Gpt, MBR, usableSectors } from "./gpt.ts";
import { GptError, hasDamagedCopy, isProtected, readGpt } from "./gpt_disk.ts";
import { isInstallationInterrupted, nodeGpt } from "./node_disks.ts";
import { findSignature } from "./signatures.ts";
import { findTalosOnDisk, isErasedByTalos } from "./talos_disks.ts";
import { isBlank, isMarkedWiping, probe, PROBE_BYTES } from "./volume.ts";
import { hasOnlyVolumes } from "./volume_table.ts";

const MIB = 1 << 20;

/** What a disk is wanted for. */
export type DiskUse = "installation" | "ephemeral" | "userVolume";

interface Verdict {
  /**
   * - `nothing`: the whole disk may be overwritten.
   * - `volumes`: it has only partitions of volumes, and its free space may be used.
   * - `other`: it must not be changed.
   */
  readonly content: "nothing" | "volumes" | "other";
  /** Why the content is `other`, if the disk could be mistaken for an empty one. */
  readonly evidence?: string;
}

export interface DiskInspection extends Verdict {
  /**
   * The partition table, even if one copy is damaged, so that existing volumes can be mounted. It
   * has no partitions if no copy is readable.
   */
  readonly gpt: Gpt;
}

const DAMAGED: Verdict = { content: "other", evidence: "its partition table is damaged" };

interface Table {
  readonly gpt: Gpt;
  readonly isDamaged: boolean;
}

/**
 * Returns what a disk contains, as far as `use` is concerned. It reads the partition table and a
 * few MiB at both ends, so it can miss data that is only in the middle of the disk.
 *
 * @throws {Error} if the disk cannot be read
 */
export async function inspectDisk(disk: BlockFile, use: DiskUse): Promise<DiskInspection> {
  let table: Table | undefined;
  try {
    table = await readTable(disk);
  } catch (error) {
    // The kernel reads whole pages, so a bad sector in the primary header also hides the MBR.
    const backup = await readGpt(disk).catch(() => undefined);
    if (!backup) throw error;
    return { gpt: backup.gpt, ...DAMAGED };
  }
  const verdict = await judge(disk, table, use);
  if (table) return { gpt: table.gpt, ...verdict };
  const isUnrecognized = verdict.content === "other" && verdict.evidence === undefined;
  const gpt = isUnrecognized ? await readTableAfterZeroing(disk) : undefined;
  return gpt ? { gpt, ...DAMAGED } : { gpt: emptyGpt(disk), ...verdict };
}

async function judge(disk: BlockFile, table: Table | undefined, use: DiskUse): Promise<Verdict> {
  // An interrupted wipe leaves the signatures and tables that it hasn't reached yet.
  if (await isMarkedWiping(disk)) return { content: "nothing" };
  const signature = await findSignature(disk);
  if (signature) return { content: "other", evidence: `its signature is ${signature}` };
  if (use === "installation" && await isInstallationInterrupted(disk)) {
    return { content: "nothing" };
  }
  // A user volume's own disk looks the same after it has lost its partition table.
  if (use !== "userVolume" && await isErasedByTalos(disk)) return { content: "nothing" };
  if (!table) return { content: await isUnused(disk) ? "nothing" : "other" };
  // Whatever has overwritten a part of the table may be using the whole disk.
  if (table.isDamaged) return DAMAGED;
  const { gpt } = table;
  if (gpt.partitions.length > 0) return { content: hasOnlyVolumes(gpt) ? "volumes" : "other" };
  const { first, last } = usableSectors(gpt);
  const isEmpty = await hasBlankEnds(disk, first * gpt.sectorBytes, (last + 1) * gpt.sectorBytes);
  if (isEmpty) return { content: "nothing" };
  return { content: "other", evidence: "it has no partitions, but their data is still there" };
}

/** Returns undefined if the disk doesn't start with a GPT's protective MBR. */
async function readTable(disk: BlockFile): Promise<Table | undefined> {
  // A filesystem on the whole disk can leave the backup of an earlier table intact.
  if (!await isProtected(disk)) return undefined;
  try {
    const reading = await readGpt(disk);
    return reading && { gpt: reading.gpt, isDamaged: hasDamagedCopy(reading) };
  } catch (error) {
    if (error instanceof GptError) return { gpt: emptyGpt(disk), isDamaged: true };
    throw error;
  }
}

/**
 * Returns the table of a disk whose protective MBR has been zeroed, alone or together with the
 * primary copy. Returns undefined if anything else has been written in their place.
 */
async function readTableAfterZeroing(disk: BlockFile): Promise<Gpt | undefined> {
  const reading = await readGpt(disk).catch(() => undefined);
  if (!reading) return undefined;
  const zeroedBytes = hasDamagedCopy(reading) ? Math.min(MIB, disk.sizeBytes) : 512;
  return isBlank(await disk.read(0, zeroedBytes)) ? reading.gpt : undefined;
}

function emptyGpt({ sizeBytes, sectorBytes }: BlockFile): Gpt {
  const sectors = Math.floor(sizeBytes / sectorBytes);
  return { diskId: crypto.randomUUID(), sectorBytes, sectors, partitions: [] };
}

/** Whether a disk without a GPT is blank, or has nothing but an MBR without partitions. */
async function isUnused(disk: BlockFile): Promise<boolean> {
  if ((await probe(disk)).blank) return true;
  const sector = await disk.read(0, 512);
  const isMbr = sector.subarray(MBR.signature).toHex() === "55aa";
  const hasNoEntries = isBlank(sector.subarray(MBR.entry, MBR.signature));
  return isMbr && hasNoEntries && await hasBlankEnds(disk, sector.length, disk.sizeBytes);
}

/** Whether both ends of a disk are blank, apart from the tables before `from` and after `to`. */
async function hasBlankEnds(disk: BlockFile, from: number, to: number): Promise<boolean> {
  // The first partition usually starts after 1 MiB, and on SD cards after 4 MiB.
  const headEnd = Math.min(to, MIB + PROBE_BYTES);
  const tailStart = Math.max(from, disk.sizeBytes - PROBE_BYTES);
  return isBlank(await disk.read(from, headEnd - from)) &&
    isBlank(await disk.read(tailStart, to - tailStart));
}

/** Appends an inspection's evidence to a statement about the disk. */
export function withEvidence(statement: string, { evidence }: DiskInspection): string {
  return evidence === undefined ? statement : `${statement} (${evidence})`;
}

/**
 * Returns why the disk can't be installed to, or undefined if it can. `wipe` allows overwriting
 * existing data.
 */
export async function targetFault(disk: BlockFile, wipe: boolean): Promise<string | undefined> {
  try {
    nodeGpt(disk);
  } catch (error) {
    if (error instanceof RangeError) return error.message;
    throw error;
  }
  if (wipe) return undefined;
  const inspection = await inspectDisk(disk, "installation");
  if (inspection.content === "nothing") return undefined;
  const talos = await findTalosOnDisk(disk);
  if (talos !== undefined) {
    return `it contains ${talos}; set machine.install.disk to another disk, or ` +
      `${copyDevice("DISK")} and then erase the whole disk, either by resetting the machine with ` +
      "Talos' own client or by setting machine.install.wipe to true";
  }
  const cause = withEvidence("it is not blank", inspection);
  return `${cause}; set machine.install.disk to another disk, or ` +
    `${copyDevice("DISK")} and set machine.install.wipe to true to erase the disk`;
}
