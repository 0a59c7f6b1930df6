/** Disk images of local machines, and the disks that the user adds to them. */
import { SECRET } from "../files.ts";
import { UsageError } from "$lib/cli/mod.ts";
import { type GenerateInput, parseByteSize } from "$lib/config/mod.ts";
import { MIN_XFS_BYTES } from "$lib/disk/mod.ts";

/** Magic numbers of the formats, at the start of the file. */
const FORMATS = [
  { format: "qcow2", magic: "514649fb" },
  { format: "xz", magic: "fd377a585a00" },
] as const;

/** Offset of the disk size in a qcow2 header: eight bytes, big-endian. */
const QCOW2_BYTES_AT = 24;

export interface DiskImage {
  readonly format: "raw" | "qcow2";
  readonly sizeBytes: number;
}

/**
 * Returns the format and size of a disk image, based on its first bytes and its length.
 *
 * @throws {TypeError} if the file is compressed
 */
export function diskImage(head: Uint8Array<ArrayBuffer>, fileBytes: number): DiskImage {
  const format = FORMATS.find(({ magic }) => head.toHex().startsWith(magic))?.format ?? "raw";
  if (format === "xz") {
    throw new TypeError('it is compressed: unpack it with "xz --decompress --keep" first');
  }
  if (format === "raw") return { format, sizeBytes: fileBytes };
  const size = new DataView(head.buffer, head.byteOffset).getBigUint64(QCOW2_BYTES_AT);
  return { format, sizeBytes: Number(size) };
}

/**
 * Reads the format and size of a disk image.
 *
 * @throws {Error} if the file cannot be read or used as it is
 */
export async function readDiskImage(path: string): Promise<DiskImage> {
  using file = await Deno.open(path);
  const head = new Uint8Array(QCOW2_BYTES_AT + 8);
  await file.read(head);
  return diskImage(head, (await file.stat()).size);
}

/** Creates a sparse file for a disk, or changes the size of an existing one. */
export async function makeDisk(path: string, bytes: number): Promise<void> {
  using file = await Deno.open(path, { create: true, write: true, mode: SECRET });
  await file.truncate(bytes);
}

/** Creates a disk of `bytes` at `path` that starts with the content of `image`. */
export async function copyDisk(
  image: string,
  { path, bytes }: { readonly path: string; readonly bytes: number },
): Promise<void> {
  const { format } = await readDiskImage(image);
  // Create the file first, so that other users cannot read what the machine writes to it.
  await makeDisk(path, 0);
  await convertDisk(image, path, format);
  await makeDisk(path, bytes);
}

/** Copies a disk image to a raw disk. Skips zeros, which keeps the file sparse. */
export async function convertDisk(
  from: string,
  to: string,
  format: DiskImage["format"] = "raw",
): Promise<void> {
  const { success, stderr } = await qemuImg(["convert", "-f", format, "-O", "raw", from, to]);
  if (success) return;
  const reason = new TextDecoder().decode(stderr).trim().split("\n").at(-1);
  throw new Error(
    `Cannot copy the disk "${from}": ${reason || "qemu-img failed without an error message"}`,
  );
}

async function qemuImg(args: string[]): Promise<Deno.CommandOutput> {
  try {
    return await new Deno.Command("qemu-img", { args, stdin: "null", stdout: "null" }).output();
  } catch (cause) {
    if (!(cause instanceof Deno.errors.NotFound)) throw cause;
    throw new Error(
      "Cannot find qemu-img: install it (Debian: apt-get install qemu-utils, macOS: brew install qemu)",
      { cause },
    );
  }
}

/** An additional disk of every machine, and its partitions. */
export interface UserDisk {
  /** The partitions in their order on the disk. Sizes are in bytes. */
  readonly partitions: readonly { readonly mountpoint: string; readonly size: number }[];
}

const MIB = 2 ** 20;

/**
 * Parses `<mount point>:<size>[:<mount point>:<size>…]`.
 *
 * @throws {UsageError} that names the invalid part
 */
export function parseUserDisk(text: string): UserDisk {
  const fault = (reason: string) => new UsageError(`cannot use --user-disk "${text}": ${reason}`);
  const words = text.split(":");
  if (words.length % 2 !== 0) {
    throw fault('expected "<mount point>:<size>", e.g. /var/mnt/data:1GB');
  }
  const partitions = [];
  for (let at = 0; at < words.length; at += 2) {
    const [mountpoint = "", written = ""] = words.slice(at, at + 2);
    if (!mountpoint.startsWith("/var/")) {
      throw fault(`"${mountpoint}" is not a directory under /var`);
    }
    const size = parseByteSize(written);
    if (size === undefined) throw fault(`"${written}" is not a valid size (e.g. 500MB or 1GiB)`);
    if (size < MIN_XFS_BYTES) {
      throw fault(`"${written}" is too small; XFS needs at least ${MIN_XFS_BYTES / MIB} MiB`);
    }
    // Align partitions to whole MiB.
    partitions.push({ mountpoint, size: Math.ceil(size / MIB) * MIB });
  }
  return { partitions };
}

/**
 * Returns the size of the disk in bytes: its partitions, and 1 MiB for the partition table at each
 * end.
 */
export function userDiskBytes({ partitions }: UserDisk): number {
  return partitions.reduce((sum, { size }) => sum + size, 2 * MIB);
}

/** Returns the name of a user disk's file in the machine's directory. */
export function userDiskFile(index: number): string {
  return `user-${index + 1}.raw`;
}

/**
 * Returns `machine.disks` for the user disks. `before` is the number of other disks of the machine.
 */
export function userDisksConfig(
  disks: readonly UserDisk[],
  before: number,
): Pick<GenerateInput, "disks"> {
  if (disks.length === 0) return {};
  const letter = (index: number) => String.fromCharCode("a".charCodeAt(0) + before + index);
  return {
    disks: disks.map(({ partitions }, index) => ({
      device: `/dev/vd${letter(index)}`,
      partitions: partitions.map((partition) => ({ ...partition })),
    })),
  };
}
