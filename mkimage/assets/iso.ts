/** ISO images for CDs and USB sticks, which start with UEFI and, on amd64, with a BIOS. */
import { Buffer } from "node:buffer";
import { basename, join } from "node:path";
import { GRUB_FILES, scriptWords, SERIAL_OUTPUT } from "$lib/bootloader/grub_files.ts";
import { bootloaderPath, ESP_FILES, kernelSectors, LOADER_SETTINGS } from "$lib/bootloader/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { Tree } from "../files.ts";
import type { PartSize } from "../image.ts";
import { run } from "../tools.ts";
import { diskSizes, type FatFiles, makeFat } from "./disk.ts";
import {
  type AssetOptions,
  readRelease,
  type Release,
  releaseArguments,
  releaseEpoch,
} from "./release.ts";

const MIB = 2 ** 20;
/**
 * Must differ from the partition labels of a node, so that the medium is not mistaken for the
 * system disk.
 */
const LABEL = "TALOS";
/** Paths on the CD. `esp` is the file system that UEFI starts, and has the release. */
const FILES = { esp: "/efi.img", grub: "/loader/grub.img" } as const;

/** Creates an ISO image with one release. Returns the sizes of its parts. */
export async function buildIso(options: AssetOptions): Promise<PartSize[]> {
  const { output, say } = options;
  const release = await readRelease(options);
  say("writing the ISO filesystem");
  await writeIso(output, release, releaseArguments(release, options.extraArguments));
  const { size: contentBytes } = await Deno.stat(output);
  return await diskSizes(release, { name: basename(output), output, contentBytes });
}

/** Writes the ISO image of a release that starts with these kernel arguments. */
export async function writeIso(
  output: string,
  release: Pick<Release, "manifest" | "program" | "grub"> & Loader,
  kernelArguments: readonly string[],
): Promise<void> {
  await using work = await tempDir("mkimage-iso-");
  const tree = new Tree(join(work.path, "tree"));
  const epochSeconds = releaseEpoch(release);
  const program = release.program(kernelArguments);
  const esp = join(tree.root, FILES.esp);
  await tree.write(FILES.esp, new Uint8Array());
  // 2 MiB are enough for the metadata of the file system.
  const sizeBytes = Math.ceil(program.length / MIB) * MIB + 2 * MIB;
  await Deno.truncate(esp, sizeBytes);
  await makeFat(esp, espFiles(release, program), {
    offsetBytes: 0,
    sizeBytes,
    label: LABEL,
    bits: sizeBytes < 16 * MIB ? 12 : 16,
    epochSeconds,
  });
  const { grub } = release;
  const stick = join(work.path, "stick.img");
  if (grub) {
    await tree.write(GRUB_FILES.script, await script(esp, program, kernelArguments));
    await tree.write(FILES.grub, grub.cd);
    await tree.write("/licences/grub.txt", grub.licence);
    await Deno.writeFile(stick, grub.stick);
  }
  const forBios = [
    ...["-b", FILES.grub.slice(1), "-no-emul-boot", "-boot-load-size", "4", "-boot-info-table"],
    ...["--grub2-boot-info", "--grub2-mbr", stick],
  ];
  await run("xorriso", [
    ...["-no_rc", "-as", "mkisofs", "-quiet", "-r", "-V", LABEL, "-o", output],
    // The default has the version of xorriso.
    ...["-preparer", LABEL, "--set_all_file_dates", `@${epochSeconds}`],
    ...[...grub ? forBios : [], "--protective-msdos-label"],
    ...["--efi-boot", FILES.esp.slice(1), "-efi-boot-part", "--efi-boot-image", tree.root],
  ], { env: { SOURCE_DATE_EPOCH: String(epochSeconds) } });
}

type Loader = Pick<Release, "arch" | "bootloader" | "bootloaderLicence">;

/**
 * Returns the files of the EFI partition. U-Boot has no room for a first program of this size, so
 * on arm64 systemd-boot loads it.
 */
function espFiles({ arch, bootloader, bootloaderLicence }: Loader, program: Uint8Array): FatFiles {
  if (arch.name !== "arm64") return [[bootloaderPath(arch), program]];
  return [
    [bootloaderPath(arch), bootloader],
    ["/licences/systemd-boot-efi.txt", bootloaderLicence],
    [ESP_FILES.settings, new TextEncoder().encode(LOADER_SETTINGS)],
    ["/EFI/Linux/talos.efi", program],
  ];
}

/** Returns the script of GRUB. The only file of a new file system is in one piece. */
async function script(
  esp: string,
  program: Uint8Array<ArrayBuffer>,
  kernelArguments: readonly string[],
): Promise<string> {
  const offset = Buffer.from((await Deno.readFile(esp)).buffer).indexOf(program);
  const sectors = offset < 0 ? undefined : kernelSectors(program, offset);
  if (!sectors) throw new Error(`Cannot create ISO image: the kernel is not in ${FILES.esp}`);
  return [
    SERIAL_OUTPUT,
    `loopback esp ${FILES.esp}`,
    `linux (esp)${sectors.kernel} ${scriptWords(kernelArguments)}`,
    `initrd (esp)${sectors.initrd}`,
    "boot",
    "",
  ].join("\n");
}
