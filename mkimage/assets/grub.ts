/** GRUB for machines with a BIOS and for boards, built from Debian's modules. */
import { join } from "node:path";
import { type Arch, ARCHS } from "$lib/arch/mod.ts";
import { BIOS_SECTOR_BYTES, CORE_SECTOR } from "$lib/bootloader/boot_area.ts";
import { GRUB_FILES } from "$lib/bootloader/grub_files.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { exists } from "$lib/files/mod.ts";
import { fetchDebian } from "../archives.ts";
import { sha256 } from "../files.ts";
import { readLock } from "../lock.ts";
import { BOARD_GRUB, GRUB_TOOLS, lockedPackage } from "../packages.ts";
import { run, unpackIntoCache } from "../tools.ts";

type Bytes = Uint8Array<ArrayBuffer>;

/** The programs that a BIOS starts. Each of them runs `GRUB_FILES.script`. */
export interface GrubImages {
  /** The image that `writeBootArea()` writes to a disk. */
  readonly disk: Bytes;
  /** The boot image of a CD. */
  readonly cd: Bytes;
  /** The first sector of a CD that was copied to a USB stick. */
  readonly stick: Bytes;
  readonly licence: Bytes;
}

/** A kind of firmware that GRUB is built for. */
interface GrubPlatform {
  readonly arch: Arch;
  /** The Debian package with the modules, and their directory in it. */
  readonly package: string;
  readonly platform: string;
  /** Arguments of grub-mkimage, by the name of its output. */
  readonly cores: Readonly<Record<string, readonly string[]>>;
  /** Files that are copied from that directory. */
  readonly files: readonly string[];
}

const MODULES = ["normal", "configfile", "minicmd", "loopback", "linux", "echo", "test"];
const BIOS_MODULES = ["biosdisk", ...MODULES, "serial", "terminal"];
const DISK_MODULES = ["part_gpt", "fat", "loadenv", "probe", "eval"];

const BIOS: GrubPlatform = {
  arch: ARCHS.amd64,
  package: "grub-pc-bin",
  platform: "i386-pc",
  cores: {
    disk: ["-O", "i386-pc", "-p", "(,gpt1)/loader", ...BIOS_MODULES, ...DISK_MODULES],
    cd: ["-O", "i386-pc-eltorito", "-p", "/loader", ...BIOS_MODULES, "iso9660"],
  },
  files: ["boot.img", "boot_hybrid.img"],
};

const BOARD: GrubPlatform = {
  arch: ARCHS.arm64,
  package: BOARD_GRUB,
  platform: "arm64-efi",
  cores: { program: ["-O", "arm64-efi", "-p", "/loader", ...MODULES, ...DISK_MODULES] },
  files: [],
};

/**
 * The script in GRUB's core. Without `exit`, GRUB would wait at its prompt, and the BIOS would not
 * try the next device.
 */
const EMBEDDED = `configfile ${GRUB_FILES.script}\nexit\n`;

/** The fields that grub-install would set: where the core starts, and where it continues. */
const OFFSETS = { coreSector: 0x5c, driveCheck: 0x66, nextSector: 0x1f4 } as const;
const NOP = 0x90;

/** Returns GRUB for a BIOS. */
export async function readGrub(cache: string): Promise<GrubImages> {
  const file = await builtFiles(BIOS, cache);
  const first = await file("boot.img");
  const core = await file("disk");
  new DataView(first.buffer).setBigUint64(OFFSETS.coreSector, BigInt(CORE_SECTOR), true);
  // Enables the workaround for a BIOS that passes a wrong drive number.
  first.set([NOP, NOP], OFFSETS.driveCheck);
  new DataView(core.buffer).setBigUint64(OFFSETS.nextSector, BigInt(CORE_SECTOR + 1), true);
  return {
    disk: concatBytes([first.subarray(0, BIOS_SECTOR_BYTES), core]),
    cd: await file("cd"),
    stick: await file("boot_hybrid.img"),
    licence: await file("copyright"),
  };
}

/** Returns GRUB as an EFI program for arm64. It runs `GRUB_FILES.script` of its partition. */
export async function readBoardGrub(cache: string): Promise<{ program: Bytes; licence: Bytes }> {
  const file = await builtFiles(BOARD, cache);
  return { program: await file("program"), licence: await file("copyright") };
}

/** Returns a reader of the files of a build. It is kept, because unpacking takes a second. */
async function builtFiles(
  target: GrubPlatform,
  cache: string,
): Promise<(name: string) => Promise<Bytes>> {
  const sources = [[GRUB_TOOLS, await readLock()], [
    target.package,
    await readLock(target.arch),
  ]] as const;
  const packages = sources.map(([name, lock]) => lockedPackage(lock, "debian", name));
  const key = sha256(JSON.stringify([packages, target.cores, EMBEDDED])).slice(0, 16);
  const directory = join(cache, `grub-${key}`);
  await unpackIntoCache({
    directory,
    lock: "grub",
    isPresent: () => exists(directory),
    async unpack(output) {
      const work = join(output, "packages");
      for (const [name, lock] of sources) await fetchDebian([name], lock, cache, work, () => {});
      await build(target, work, output);
      await Deno.remove(work, { recursive: true });
    },
  });
  return (name) => Deno.readFile(join(directory, name));
}

async function build(target: GrubPlatform, work: string, output: string): Promise<void> {
  const tools = join(work, GRUB_TOOLS);
  const modules = join(work, target.package, "usr/lib/grub", target.platform);
  const embedded = join(work, "embedded.cfg");
  await Deno.writeTextFile(embedded, EMBEDDED);
  for (const [name, args] of Object.entries(target.cores)) {
    await run(join(tools, "usr/bin/grub-mkimage"), [
      ...["-d", modules, "-c", embedded, "-o", join(output, name), ...args],
    ]);
  }
  for (const name of target.files) await Deno.copyFile(join(modules, name), join(output, name));
  await Deno.copyFile(
    join(tools, "usr/share/doc/grub-common/copyright"),
    join(output, "copyright"),
  );
}
