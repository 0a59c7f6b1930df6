/** Mounts the signed filesystems of an image through dm-verity. */
import { openVerity, type VerityImage, verityTarget } from "$ffi/device_mapper.ts";
import { mount, MS } from "$ffi/mount.ts";
import { ManifestError } from "$lib/image/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

export const READ_ONLY = MS.RDONLY | MS.NODEV | MS.NOSUID;

interface VerifiedMount {
  /** The name of the dm-verity device. */
  readonly name: string;
  /** The name of the filesystem in errors. */
  readonly title: string;
  readonly target: string;
  /** Whether to check all blocks now. Otherwise each is checked when a program reads it. */
  readonly checksAll: boolean;
}

/** Thrown if dm-verity refuses a block during the check of a whole filesystem. */
export class ChangedBlockError extends ManifestError {}

/**
 * Mounts a SquashFS image. A changed block fails this call with a message. One that is found later
 * panics the kernel, since no program can be trusted then.
 */
export async function mountVerified(image: VerityImage, options: VerifiedMount): Promise<void> {
  const { name, title, target, checksAll } = options;
  const device = openPart("dm-verity device", () => openVerity(name, image));
  const source = device.path();
  await Deno.mkdir(target, { recursive: true });
  try {
    if (checksAll) await readAllBlocks(source);
    openPart(title, () => mount({ source, target, type: "squashfs", flags: READ_ONLY }));
  } catch (error) {
    // The device would keep the file in memory.
    device.remove();
    throw error;
  }
  openPart("dm-verity device", () => {
    device.load([verityTarget({ ...image, onCorruption: "panic" })], { readOnly: true });
    device.resume();
  });
}

async function readAllBlocks(device: string): Promise<void> {
  using file = await Deno.open(device);
  const buffer = new Uint8Array(1 << 20);
  try {
    while (await file.read(buffer) !== null);
  } catch (cause) {
    throw new ChangedBlockError(
      "Cannot verify the image or one of its extensions: a block does not match its signed hash; " +
        "download the image again",
      { cause },
    );
  }
}

/** Calls `open`, and adds the name of this part of the image to its errors. */
export function openPart<T>(name: string, open: () => T): T {
  try {
    return open();
  } catch (cause) {
    const reason = messageOf(cause);
    throw new Error(`Cannot open the image's ${name}: ${reason}`, { cause });
  }
}
