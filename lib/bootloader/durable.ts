/** Changes of files on the EFI system partition that are on the disk when they return. */
import { dirname } from "node:path/posix";
import { nodeFs } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** Replaces a file. After a crash it has either the old or the new content. */
export async function writeDurable(path: string, text: string): Promise<void> {
  const { mkdir, open } = await nodeFs();
  const temporary = `${path}.new`;
  await mkdir(dirname(path), { recursive: true });
  await using file = await open(temporary, "w");
  await file.writeFile(text);
  await file.sync();
  await renameDurable(temporary, path);
}

/**
 * Copies a file to the EFI system partition. Removes a partial copy, since the partition may be
 * full.
 */
export async function copyDurable(from: string, to: string): Promise<void> {
  const { copyFile, mkdir, open, rm } = await nodeFs();
  try {
    await mkdir(dirname(to), { recursive: true });
    await copyFile(from, to);
    await using file = await open(to, "r+");
    await file.sync();
  } catch (cause) {
    await rm(to, { force: true }).catch(() => {});
    const reason = messageOf(cause);
    throw new Error(`Cannot write the release to the EFI system partition: ${reason}`, { cause });
  }
}

export async function renameDurable(from: string, to: string): Promise<void> {
  const { open, rename } = await nodeFs();
  await rename(from, to);
  // FAT stores a file's size and location in its directory entry, which Linux writes
  // later.
  await using file = await open(to, "r+");
  await file.sync();
  await syncDirectory(dirname(to));
}

export async function syncDirectory(path: string): Promise<void> {
  const { open } = await nodeFs();
  await using directory = await open(path, "r");
  await directory.sync();
}
