/** Creates disk images of the built image, and the firmware to boot them. */
import { join } from "node:path";
import { type Arch, HOST_ARCH } from "$lib/arch/mod.ts";
import type { Board } from "$lib/board/mod.ts";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { type BlockFile, openBlockFile, readGpt } from "$lib/disk/mod.ts";
import { findFirmware, type Firmware } from "../../cmd/talosctl/cluster/hardware.ts";
import type { SecureBootKey } from "../../mkimage/assets/authenticode.ts";
import { buildDisk } from "../../mkimage/assets/disk.ts";
import { buildIso } from "../../mkimage/assets/iso.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { isOnPath } from "../../mkimage/tools.ts";
import { DIST } from "./node.ts";

/** Returns why this host cannot boot disks, or undefined if it can. */
export async function diskSkipReason(arch = HOST_ARCH): Promise<string | undefined> {
  for (const program of ["mkfs.vfat", "mcopy", "xorriso"]) {
    if (!await isOnPath(program)) return `${program} is not installed`;
  }
  const found = await findFirmware(arch.name).catch(() => undefined);
  return found ? undefined : `UEFI for ${arch.name} is not installed`;
}

/**
 * Size of the disk image. `makeDisk` extends the file, as if the image were written to a larger
 * disk.
 */
const IMAGE_BYTES = 640 * 2 ** 20;

/**
 * Creates a disk of `sizeBytes`, at least 640 MiB, with the image in the directory `image`. Signs
 * it for Secure Boot if a key is given.
 */
export async function makeDisk(
  directory: string,
  sizeBytes: number,
  secureBoot?: SecureBootKey,
  image = DIST,
  kernelArguments: readonly string[] = [],
  board?: Board,
): Promise<string> {
  const output = join(directory, "disk.raw");
  await buildDisk({
    image,
    output,
    format: "raw",
    sizeBytes: IMAGE_BYTES,
    extraArguments: [...EMULATED_ARGUMENTS, ...kernelArguments],
    secureBoot,
    board,
    cache: CACHE,
    say: () => {},
  });
  await Deno.truncate(output, sizeBytes);
  return output;
}

/**
 * Creates a CD of the built image as `node.iso` in `directory`. The kernel arguments are added to
 * the default ones.
 */
export async function makeCd(
  directory: string,
  extraArguments: readonly string[] = [],
  image = DIST,
): Promise<string> {
  const output = join(directory, "node.iso");
  await buildIso({
    image,
    output,
    extraArguments: [...extraArguments, ...EMULATED_ARGUMENTS],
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
export async function freshFirmware(directory: string, arch: Arch = HOST_ARCH): Promise<Firmware> {
  const variables = join(directory, "variables.fd");
  const { code, variables: template } = await findFirmware(arch.name);
  await Deno.copyFile(template, variables);
  return { code, variables };
}

/** Returns the firmware that TEST_FIRMWARE names, or else `usual`. Only amd64 has a BIOS. */
export async function testFirmware(
  directory: string,
  usual: "uefi" | "bios" = "uefi",
  arch: Arch = HOST_ARCH,
): Promise<Firmware | "bios"> {
  const name = Deno.env.get("TEST_FIRMWARE") ?? usual;
  if (name === "uefi" || arch.name !== "amd64") return await freshFirmware(directory, arch);
  if (name === "bios") return name;
  throw new Error(`Cannot use TEST_FIRMWARE=${name}: it must be uefi or bios`);
}
