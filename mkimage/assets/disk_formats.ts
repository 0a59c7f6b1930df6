/** Disk images in the formats that clouds import. Equal disks give equal files. */
import { basename, dirname, join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import type { ImageFormat } from "$lib/platform/mod.ts";
import { hashFile, sha256 } from "../files.ts";
import type { PartSize } from "../image.ts";
import { run } from "../tools.ts";
import { buildDisk, DISK_FORMATS, type DiskFormat, type DiskOptions } from "./disk.ts";
import { ovfDescriptor } from "./ovf.ts";

export type AnyFormat = DiskFormat | ImageFormat;
type CloudFormat = Exclude<ImageFormat, DiskFormat>;

const MIB = 2 ** 20;
const GIB = 2 ** 30;
/** Options of tar that leave out the user and the time of the build. */
const TAR = ["--owner=0", "--group=0", "--numeric-owner", "--mode=644", "--mtime=@0"];

interface Conversion {
  /** The size of the disk must be a multiple of this. */
  readonly stepBytes: number;
  /** May leave files next to `raw`. */
  convert(raw: string, output: string): Promise<void>;
}

const CONVERSIONS: Readonly<Record<CloudFormat, Conversion>> = {
  "raw.gz": {
    stepBytes: MIB,
    async convert(raw, output) {
      // Higher levels save little, since most content is already compressed.
      await run("gzip", ["--fast", "--no-name", "--keep", raw]);
      await Deno.copyFile(`${raw}.gz`, output);
    },
  },
  // Google accepts only this variant of tar, with a file disk.raw.
  "tar.gz": {
    stepBytes: GIB,
    async convert(raw, output) {
      const format = ["--format=oldgnu", "--sparse", "--hole-detection=raw", "-I", "gzip -n -1"];
      await run("tar", [...format, ...TAR, "-cf", output, "-C", dirname(raw), "disk.raw"]);
    },
  },
  "vhd": { stepBytes: MIB, convert: writeVhd },
  "ova": { stepBytes: MIB, convert: writeOva },
};

/** All values of `mkimage disk --format`. */
export const ALL_FORMATS = [...DISK_FORMATS, ...Object.keys(CONVERSIONS)] as readonly AnyFormat[];

function isConverted(format: AnyFormat): format is CloudFormat {
  return Object.hasOwn(CONVERSIONS, format);
}

/** Like `buildDisk`, in any format. Rounds the size up to one that the format allows. */
export async function buildDiskImage(
  { format, ...options }: Omit<DiskOptions, "format"> & { readonly format: AnyFormat },
): Promise<PartSize[]> {
  if (!isConverted(format)) return await buildDisk({ ...options, format });
  const { stepBytes } = CONVERSIONS[format];
  const sizeBytes = Math.ceil(options.sizeBytes / stepBytes) * stepBytes;
  await using work = await tempDir("mkimage-cloud-");
  const raw = join(work.path, "disk.raw");
  const parts = await buildDisk({ ...options, format: "raw", output: raw, sizeBytes });
  options.say(`converting to ${format}`);
  await convertDisk(raw, format, options.output);
  const name = basename(options.output);
  const { size } = await Deno.stat(options.output);
  return [...parts.slice(0, -1), { name, contentBytes: sizeBytes, sizeBytes: size }];
}

/** Converts a file named disk.raw. Leaves temporary files next to it. */
export function convertDisk(raw: string, format: CloudFormat, output: string): Promise<void> {
  return CONVERSIONS[format].convert(raw, output);
}

/** Offsets in the last sector of a VHD. */
const FOOTER = { bytes: 512, time: 24, checksum: 64, id: 68 } as const;

/**
 * Converts a raw disk to a VHD. Azure accepts only a fixed VHD whose size is not rounded to a
 * geometry.
 */
async function writeVhd(raw: string, output: string): Promise<void> {
  await qemuConvert(raw, "vpc", "subformat=fixed,force_size=on", output);
  const id = Uint8Array.fromHex((await diskId(raw)).slice(0, 32));
  await patch(output, (await Deno.stat(output)).size - FOOTER.bytes, (footer) => {
    const view = new DataView(footer.buffer);
    footer.set(id, FOOTER.id);
    view.setUint32(FOOTER.time, 0);
    view.setUint32(FOOTER.checksum, 0);
    view.setUint32(FOOTER.checksum, ~footer.reduce((sum, byte) => sum + byte, 0));
  });
}

async function writeOva(raw: string, output: string): Promise<void> {
  const work = dirname(raw);
  const disk = join(work, "disk.vmdk");
  await qemuConvert(raw, "vmdk", "subformat=streamOptimized,adapter_type=lsilogic", disk);
  const id = (await diskId(raw)).slice(0, 8);
  // The second sector is a text with a random ID of up to eight digits, followed by zeros.
  await patch(disk, 512, (sector) => {
    const text = new TextDecoder().decode(sector).replace(/^CID=\w+/m, `CID=${id}`);
    sector.set(new TextEncoder().encode(text).subarray(0, sector.length));
  });
  const { size: fileBytes } = await Deno.stat(disk);
  const { size: diskBytes } = await Deno.stat(raw);
  await Deno.writeTextFile(join(work, "disk.ovf"), ovfDescriptor({ fileBytes, diskBytes }));
  let manifest = "";
  for (const name of ["disk.ovf", "disk.vmdk"]) {
    manifest += `SHA256(${name})= ${(await hashFile(join(work, name))).sha256}\n`;
  }
  await Deno.writeTextFile(join(work, "disk.mf"), manifest);
  // The standard requires this order.
  const files = ["disk.ovf", "disk.mf", "disk.vmdk"];
  await run("tar", ["--format=ustar", ...TAR, "-cf", output, "-C", work, ...files]);
}

async function qemuConvert(raw: string, format: string, options: string, output: string) {
  await run("qemu-img", ["convert", "-f", "raw", "-O", format, "-o", options, raw, output]);
}

/** Returns a hash of the header of the partition table, which has the GUID of the disk. */
async function diskId(raw: string): Promise<string> {
  using file = await Deno.open(raw);
  const head = new Uint8Array(1024);
  await file.read(head);
  return sha256(head.toHex());
}

/** Changes 512 bytes of a file. */
async function patch(
  path: string,
  offset: number,
  change: (sector: Uint8Array<ArrayBuffer>) => void,
): Promise<void> {
  using file = await Deno.open(path, { read: true, write: true });
  const sector = new Uint8Array(512);
  await file.seek(offset, Deno.SeekMode.Start);
  await file.read(sector);
  change(sector);
  await file.seek(offset, Deno.SeekMode.Start);
  await file.write(sector);
}
