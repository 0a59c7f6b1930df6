/**
 * Recognizes a Talos system disk, and a disk that Talos' `reset` has erased. Nothing here mounts a
 * filesystem or writes to a disk.
 *
 * With systemd-boot, Talos uses the same four partition names as we do, and META can be blank on
 * both systems. A disk therefore counts as Talos' only on positive evidence. All of that evidence
 * is in the partition table, EFI and META, so forging it on our system disk takes the same access
 * as destroying that disk.
 */
import type { BlockFile } from "./block_file.ts";
import { listFatDirectory } from "./fat.ts";
import { partitionFile, readGpt } from "./gpt_disk.ts";
import { isBlank, isMarkedInstalling } from "./volume.ts";

const MIB = 1 << 20;

/** A partition with its name in the partition table. */
export interface NamedPartition extends Pick<BlockFile, "sizeBytes" | "read"> {
  readonly name: string;
}

/** The directory of our releases on the EFI partition. */
const OWN_RELEASES = ["EFI", "slots"];
/** The directory of Talos' unified kernel images (UKIs), and their file names. */
const UKI_DIRECTORY = ["EFI", "Linux"];
const UKI_NAME = /^Talos-(v[\w.-]{1,32})?.*\.efi$/i;
/** Sizes of the EFI partition that Talos creates for systemd-boot. Ours has 512 MiB. */
const UKI_PARTITION_BYTES: readonly number[] = [1101 * MIB, 2101 * MIB];

/**
 * Returns the name of the Talos installation on a disk with these partitions, such as "Talos
 * v1.12.6", or undefined if there is none. Anything that cannot be read is not evidence.
 */
export async function findTalos(
  partitions: readonly NamedPartition[],
): Promise<string | undefined> {
  const named = (wanted: string) => partitions.find(({ name }) => name === wanted);
  const efi = named("EFI");
  const meta = named("META");
  const list = async (path: readonly string[]) =>
    efi && await listFatDirectory(efi, path).catch(() => undefined);
  // Talos' ISO adopts our disks and can write its own META to them, but it leaves our boot files.
  if (await list(OWN_RELEASES)) return undefined;
  // Until our installer has formatted EFI, that partition can still contain Talos' files.
  if (meta && await isMarkedInstalling(meta).catch(() => false)) return undefined;
  const images = (await list(UKI_DIRECTORY) ?? []).filter((name) => UKI_NAME.test(name));
  if (images.length > 0) return nameWithVersion(images);
  if (!meta) return undefined;
  const hasGrubLayout = named("BIOS") !== undefined;
  const hasUkiLayout = efi !== undefined && UKI_PARTITION_BYTES.includes(efi.sizeBytes);
  return hasGrubLayout || hasUkiLayout || await hasTalosMeta(meta) ? "Talos" : undefined;
}

/** After an upgrade there are two images, and only an EFI variable says which one is in use. */
function nameWithVersion(images: readonly string[]): string {
  const versions = new Set(images.map((name) => UKI_NAME.exec(name)?.[1]));
  const [version] = versions;
  return version !== undefined && versions.size === 1 ? `Talos ${version}` : "Talos";
}

/** Checks for the magic numbers of Talos' META formats. Each format has two copies. */
async function hasTalosMeta({ read, sizeBytes }: NamedPartition): Promise<boolean> {
  const signatures = [
    { offset: 0, magic: "5a4b3c2d" },
    { offset: 256 << 10, magic: "5a4b3c2d" },
    // The older format is Syslinux' auxiliary data vector.
    { offset: sizeBytes - 1024, magic: "a52f2d5a" },
    { offset: sizeBytes - 512, magic: "a52f2d5a" },
  ];
  for (const { offset, magic } of signatures) {
    const bytes = await read(offset, magic.length / 2).catch(() => undefined);
    if (bytes?.toHex() === magic) return true;
  }
  return false;
}

/** Like `findTalos()`, for a whole disk. One intact copy of the partition table is enough. */
export async function findTalosOnDisk(disk: BlockFile): Promise<string | undefined> {
  const gpt = (await readGpt(disk).catch(() => undefined))?.gpt;
  if (!gpt) return undefined;
  return await findTalos(
    gpt.partitions.map((place) => ({ ...partitionFile(disk, gpt, place), name: place.name })),
  );
}

/**
 * Returns whether a disk looks like the `reset` of Talos 1.x has erased it. Unless the disk
 * supports discard, the old filesystems are still there, starting at the second MiB:
 *
 * - Talos 1.8 and later zero the first and the last MiB.
 * - Earlier 1.x releases zero only the first MiB, which leaves the backup partition table.
 */
export async function isErasedByTalos(disk: BlockFile): Promise<boolean> {
  if (disk.sizeBytes < 2 * MIB) return false;
  if (!isBlank(await disk.read(0, MIB))) return false;
  if (isBlank(await disk.read(disk.sizeBytes - MIB, MIB))) return true;
  return await findTalosOnDisk(disk) !== undefined;
}
