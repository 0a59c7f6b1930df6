/** GRUB for machines with a BIOS, built from Debian's modules. */
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { BIOS_SECTOR_BYTES, CORE_SECTOR } from "$lib/bootloader/boot_area.ts";
import { GRUB_FILES } from "$lib/bootloader/grub_files.ts";
import { fetchDebian } from "../archives.ts";
import { sha256 } from "../files.ts";
import { readLock } from "../lock.ts";
import { GRUB_TOOLS, type Lock, lockedPackage } from "../packages.ts";
import { run, unpackIntoCache } from "../tools.ts";
import { concat } from "../verity.ts";

type Bytes = Uint8Array<ArrayBuffer>;

/** The programs that a BIOS starts. Each of them runs `GRUB_FILES.script`. */
export interface GrubImages {
  /** For `writeBootArea()`. */
  readonly disk: Bytes;
  /** The boot image of a CD. */
  readonly cd: Bytes;
  /** The first sector of a CD that was copied to a USB stick. */
  readonly stick: Bytes;
  readonly licence: Bytes;
}

const MODULES = [
  ...["biosdisk", "normal", "configfile", "minicmd", "loopback", "linux", "echo", "test"],
  ...["serial", "terminal"],
];

/** Arguments of grub-mkimage. */
const CORES = {
  disk: [
    ...["-O", "i386-pc", "-p", "(,gpt1)/loader", ...MODULES],
    ...["part_gpt", "fat", "loadenv", "probe", "eval"],
  ],
  cd: ["-O", "i386-pc-eltorito", "-p", "/loader", ...MODULES, "iso9660"],
} as const;

/** Without `exit`, GRUB would wait at its prompt, and the BIOS not try the next device. */
const EMBEDDED = `configfile ${GRUB_FILES.script}\nexit\n`;

/** The fields that grub-install would set: where the core starts, and where it continues. */
const OFFSETS = { coreSector: 0x5c, driveCheck: 0x66, nextSector: 0x1f4 } as const;
const NOP = 0x90;

/** Returns GRUB. It is built once, because unpacking its packages takes a second. */
export async function readGrub(cache: string): Promise<GrubImages> {
  const sources = [[GRUB_TOOLS, await readLock()], [
    "grub-pc-bin",
    await readLock(ARCHS.amd64),
  ]] as const;
  const packages = sources.map(([name, lock]) => lockedPackage(lock, "debian", name));
  const key = sha256(JSON.stringify([packages, CORES, EMBEDDED])).slice(0, 16);
  const directory = join(cache, `grub-${key}`);
  await unpackIntoCache({
    directory,
    lock: "grub",
    isPresent: () => Deno.stat(directory).then(() => true, () => false),
    unpack: (work) => build(sources, cache, work),
  });
  const file = (name: string) => Deno.readFile(join(directory, name));
  const [first, core] = [await file("boot.img"), await file("disk")];
  new DataView(first.buffer).setBigUint64(OFFSETS.coreSector, BigInt(CORE_SECTOR), true);
  // Enables the workaround for a BIOS that passes a wrong drive number.
  first.set([NOP, NOP], OFFSETS.driveCheck);
  new DataView(core.buffer).setBigUint64(OFFSETS.nextSector, BigInt(CORE_SECTOR + 1), true);
  return {
    disk: concat([first.subarray(0, BIOS_SECTOR_BYTES), core]),
    cd: await file("cd"),
    stick: await file("boot_hybrid.img"),
    licence: await file("copyright"),
  };
}

async function build(
  sources: readonly (readonly [name: string, lock: Lock])[],
  cache: string,
  output: string,
): Promise<void> {
  const work = join(output, "packages");
  for (const [name, lock] of sources) await fetchDebian([name], lock, cache, work, () => {});
  const tools = join(work, GRUB_TOOLS);
  const modules = join(work, "grub-pc-bin/usr/lib/grub/i386-pc");
  const embedded = join(work, "embedded.cfg");
  await Deno.writeTextFile(embedded, EMBEDDED);
  for (const [name, args] of Object.entries(CORES)) {
    await run(join(tools, "usr/bin/grub-mkimage"), [
      ...["-d", modules, "-c", embedded, "-o", join(output, name), ...args],
    ]);
  }
  for (const name of ["boot.img", "boot_hybrid.img"]) {
    await Deno.copyFile(join(modules, name), join(output, name));
  }
  await Deno.copyFile(
    join(tools, "usr/share/doc/grub-common/copyright"),
    join(output, "copyright"),
  );
  await Deno.remove(work, { recursive: true });
}
