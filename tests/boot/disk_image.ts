/** Creates disk images of the built image, and the firmware to boot them. */
import { join } from "node:path";
import { type BlockFile, openBlockFile, readGpt } from "$lib/disk/mod.ts";
import { EMULATED_ARGUMENTS } from "../../cmd/talosctl/cluster/qemu.ts";
import type { SecureBootKey } from "../../mkimage/assets/authenticode.ts";
import { buildDisk } from "../../mkimage/assets/disk.ts";
import { buildIso } from "../../mkimage/assets/iso.ts";
import { parseLock } from "../../mkimage/packages.ts";
import { CACHE, LOCK_FILE } from "../../mkimage/paths.ts";
import { isOnPath } from "../../mkimage/tools.ts";
import { DIST } from "./node.ts";
import type { Firmware } from "./vm.ts";

/** Directory of Debian's OVMF package, the UEFI firmware for virtual machines. */
const OVMF = "/usr/share/OVMF";

/** Returns why this host cannot boot disks, or undefined if it can. */
export async function diskSkipReason(): Promise<string | undefined> {
  for (const program of ["mkfs.vfat", "mcopy", "xorriso"]) {
    if (!await isOnPath(program)) return `${program} is not installed`;
  }
  const found = await Deno.stat(`${OVMF}/OVMF_CODE_4M.fd`).catch(() => undefined);
  return found ? undefined : "OVMF is not installed";
}

/** Size of the disk image. `makeDisk` extends the file, as if the image were written to a larger disk. */
const IMAGE_BYTES = 640 * 2 ** 20;

/**
 * Creates a disk of `sizeBytes`, at least 640 MiB, with the image in the directory `image`. Signs it
 * for Secure Boot if a key is given.
 */
export async function makeDisk(
  directory: string,
  sizeBytes: number,
  secureBoot?: SecureBootKey,
  image = DIST,
  kernelArguments: readonly string[] = [],
): Promise<string> {
  const output = join(directory, "disk.raw");
  await buildDisk({
    image,
    output,
    format: "raw",
    sizeBytes: IMAGE_BYTES,
    extraArguments: [...EMULATED_ARGUMENTS, ...kernelArguments],
    secureBoot,
    lock: parseLock(await Deno.readTextFile(LOCK_FILE)),
    cache: CACHE,
    say: () => {},
  });
  await Deno.truncate(output, sizeBytes);
  return output;
}

/**
 * Creates a CD of the built image as `node.iso` in `directory`. The kernel arguments are added to the default
 * ones.
 */
export async function makeCd(
  directory: string,
  extraArguments: readonly string[] = [],
): Promise<string> {
  const output = join(directory, "node.iso");
  await buildIso({
    image: DIST,
    output,
    extraArguments: [...extraArguments, ...EMULATED_ARGUMENTS],
    lock: parseLock(await Deno.readTextFile(LOCK_FILE)),
    cache: CACHE,
    say: () => {},
  });
  return output;
}

/** Opens a partition of a disk image for writing. */
export async function openPartition(
  disk: string,
  label: string,
): Promise<BlockFile & AsyncDisposable> {
  const blockFile = await openBlockFile(disk, { writable: true });
  const partition = (await readGpt(blockFile))?.gpt.partitions.find(({ name }) => name === label);
  if (!partition) throw new Error(`Cannot find ${label} on ${disk}`);
  const start = partition.firstSector * blockFile.sectorBytes;
  return {
    ...blockFile,
    name: `${label} on ${disk}`,
    sizeBytes: (partition.lastSector + 1) * blockFile.sectorBytes - start,
    read: (offset, length) => blockFile.read(start + offset, length),
    write: (offset, bytes) => blockFile.write(start + offset, bytes),
  };
}

/** Returns firmware with default variables. */
export async function freshFirmware(directory: string): Promise<Firmware> {
  const variables = join(directory, "variables.fd");
  await Deno.copyFile(`${OVMF}/OVMF_VARS_4M.fd`, variables);
  return { code: `${OVMF}/OVMF_CODE_4M.fd`, variables };
}

/** Returns the firmware that TEST_FIRMWARE names, or else `usual`. */
export async function testFirmware(
  directory: string,
  usual: "uefi" | "bios" = "uefi",
): Promise<Firmware | "bios"> {
  const name = Deno.env.get("TEST_FIRMWARE") ?? usual;
  if (name === "uefi") return await freshFirmware(directory);
  if (name === "bios") return name;
  throw new Error(`Cannot use TEST_FIRMWARE=${name}: it must be uefi or bios`);
}
