/** Creates, recognizes and extends the filesystems of user volumes. */
import { growXfs } from "$ffi/mount.ts";
import {
  type BlockDevice,
  contentEnd,
  FILESYSTEM_HEAD_BYTES,
  filesystemBytes,
  filesystemId,
  formatWithMarker,
  openBlockFile,
} from "$lib/disk/mod.ts";
import { mkfsArguments } from "./partitions.ts";

/** Runs a program of the image. @throws {Error} with its output if it fails */
export type Run = (path: string, args: readonly string[]) => Promise<unknown>;

/** The types that a volume can have. */
export type Filesystem = "xfs" | "ext4";

/** Maximum length of a label. XFS and the marker of an interrupted format have no room for more. */
const LABEL_LENGTH = 12;

/** Returns the label of the filesystem of a volume. */
export function filesystemLabel(id: string): string {
  return id.slice(0, LABEL_LENGTH);
}

/** Returns the size of the filesystem on a device, as the programs for ext4 take it. */
function ext4Size({ sizeBytes }: BlockDevice): string {
  return `${Math.floor(filesystemBytes(sizeBytes) / 4096) * 4}k`;
}

/** Formats a device that is blank, or whose format was interrupted. */
export async function makeFilesystem(
  type: Filesystem,
  device: BlockDevice,
  { id, run }: { readonly id: string; readonly run: Run },
): Promise<void> {
  const { name, sizeBytes, unfinished } = device;
  await using file = await openBlockFile(`/dev/${name}`, { writable: true, sizeBytes });
  const label = filesystemLabel(id);
  await formatWithMarker(file, label, async (bytes) => {
    const force = unfinished !== undefined;
    if (type === "xfs") {
      await run("/sbin/mkfs.xfs", mkfsArguments(file.name, { label, bytes, force }));
    } else {
      // Discarding blocks would remove the marker.
      const options = ["-q", "-F", "-t", "ext4", "-b", "4096", "-E", "nodiscard", "-L", label];
      await run("/sbin/mke2fs", [...options, file.name, ext4Size(device)]);
    }
  });
}

async function readHead({ name, sizeBytes }: BlockDevice): Promise<Uint8Array> {
  await using file = await openBlockFile(`/dev/${name}`, { sizeBytes });
  return await file.read(0, Math.min(FILESYSTEM_HEAD_BYTES, sizeBytes));
}

/** Returns the type of the filesystem on a device, or undefined if it is unknown. */
export async function filesystemOn(device: BlockDevice): Promise<string | undefined> {
  const type = filesystemId(await readHead(device))?.type;
  return type === "ext" ? "ext4" : type;
}

/** Extends a mounted filesystem to the size of its device. */
export async function growFilesystem(
  type: Filesystem,
  device: BlockDevice,
  { target, run }: { readonly target: string; readonly run: Run },
): Promise<void> {
  const bytes = filesystemBytes(device.sizeBytes);
  if (type === "xfs") return void growXfs(target, bytes);
  // A filesystem that Talos created fills its device, so resize2fs would try to shrink it.
  if (contentEnd(await readHead(device)) >= bytes) return;
  await run("/sbin/resize2fs", [`/dev/${device.name}`, ext4Size(device)]);
}
