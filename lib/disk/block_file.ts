/** Random access to a disk, a partition or an image file. */
import type { FileHandle } from "node:fs/promises";
import { basename } from "node:path/posix";
import { nodeFs } from "$lib/files/mod.ts";

/** Storage that can be read and written at any offset. */
export interface BlockFile {
  /** Name in messages, such as /dev/vda. */
  readonly name: string;
  readonly sizeBytes: number;
  /** Size of a logical block. */
  readonly sectorBytes: number;
  /**
   * Reads `length` bytes at `offset`.
   * @throws {Error} when that is beyond the end
   */
  read(offset: number, length: number): Promise<Uint8Array<ArrayBuffer>>;
  write(offset: number, bytes: Uint8Array): Promise<void>;
  /** Resolves once everything written is on stable storage. */
  flush(): Promise<void>;
}

/** Properties that cannot be read from the path. */
export interface BlockFileOptions {
  readonly writable?: boolean;
  /** Size of a block device. Default: the size of the file. */
  readonly sizeBytes?: number;
  /** Default: 512. */
  readonly sectorBytes?: number;
}

/**
 * Opens the disk, partition or file at `path`.
 * @throws {Error} when it does not exist or access is denied
 */
export async function openBlockFile(
  path: string,
  { writable = false, sizeBytes, sectorBytes = 512 }: BlockFileOptions = {},
): Promise<BlockFile & AsyncDisposable> {
  const { open } = await nodeFs();
  const file = await open(path, writable ? "r+" : "r");
  return {
    name: path,
    sectorBytes,
    sizeBytes: sizeBytes ?? (await file.stat()).size,
    read: (offset, length) => readAt(file, path, offset, length),
    write: (offset, bytes) => writeAt(file, offset, bytes),
    flush: () => file.sync(),
    [Symbol.asyncDispose]: () => file.close(),
  };
}

async function readAt(
  file: FileHandle,
  name: string,
  offset: number,
  length: number,
): Promise<Uint8Array<ArrayBuffer>> {
  const bytes = new Uint8Array(length);
  for (let done = 0; done < length;) {
    const { bytesRead } = await file.read(bytes, done, length - done, offset + done);
    if (bytesRead === 0) {
      throw new Error(
        `Cannot read ${length} bytes at offset ${offset} of ${name}: past the end of the device`,
      );
    }
    done += bytesRead;
  }
  return bytes;
}

async function writeAt(file: FileHandle, offset: number, bytes: Uint8Array): Promise<void> {
  for (let done = 0; done < bytes.length;) {
    const { bytesWritten } = await file.write(bytes, done, bytes.length - done, offset + done);
    done += bytesWritten;
  }
}

/** The kernel reports sizes in these units for every disk. */
const SECTOR_BYTES = 512;

/**
 * Opens the disk at `path`, which must not be a partition. Reads its sizes from /sys/class/block
 * (Documentation/ABI/stable/sysfs-block).
 *
 * @throws {Error} when it is not a disk or access is denied
 */
export async function openWholeDisk(
  path: string,
  { writable = false }: Pick<BlockFileOptions, "writable"> = {},
): Promise<BlockFile & AsyncDisposable> {
  const directory = `/sys/class/block/${basename(await Deno.realPath(path))}`;
  const number = async (file: string) => Number(await Deno.readTextFile(`${directory}/${file}`));
  return await openBlockFile(path, {
    writable,
    sizeBytes: await number("size") * SECTOR_BYTES,
    sectorBytes: await number("queue/logical_block_size"),
  });
}
