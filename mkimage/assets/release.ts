/** A built release as an EFI program (unified kernel image) and as files for iPXE. */
import { join } from "node:path";
import { type Arch, findArch } from "$lib/arch/mod.ts";
import type { Board } from "$lib/board/mod.ts";
import { OPTIONAL, peHeaders, SECTION } from "$lib/bootloader/efi.ts";
import { argumentsForImage, defaultArguments } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { bootloaderName, isLayerFile, PXE_SCRIPT } from "$lib/image/mod.ts";
import type { ImageManifest, PartSize } from "../image.ts";
import { fetchDebian, finder } from "../archives.ts";
import { readLock } from "../lock.ts";
import { BOOT_PACKAGES } from "../packages.ts";
import { IMAGE_NAMES, imageNames } from "../paths.ts";
import { fingerprintOf, type SecureBootKey, signProgram } from "./authenticode.ts";
import { type BoardFiles, readBoardFiles } from "./boards.ts";
import { type GrubImages, readGrub } from "./grub.ts";

export interface AssetOptions {
  /** Directory of the built image. */
  readonly image: string;
  /** The file or directory to write. */
  readonly output: string;
  /** Kernel arguments in addition to the defaults. */
  readonly extraArguments: readonly string[];
  readonly cache: string;
  readonly say: (line: string) => void;
  /** Key that signs all programs started by firmware. Machines with Secure Boot need it. */
  readonly secureBoot?: SecureBootKey | undefined;
}

/** A built release with its boot loader. */
export interface Release {
  readonly arch: Arch;
  readonly manifest: ImageManifest;
  /** The manifest file. IDs in assets are derived from it. */
  readonly manifestText: string;
  readonly vmlinuz: Uint8Array<ArrayBuffer>;
  readonly initramfs: Uint8Array<ArrayBuffer>;
  /** systemd-boot. */
  readonly bootloader: Uint8Array<ArrayBuffer>;
  readonly bootloaderLicence: Uint8Array<ArrayBuffer>;
  /** Absent for an architecture without a BIOS. */
  readonly grub: GrubImages | undefined;
  /** Absent for an architecture without boards. */
  readonly boardFiles?: BoardFiles | undefined;
  /** Reads the layers of the extensions that an installer can add, by the name of their file. */
  layers(): Promise<Record<string, Uint8Array>>;
  /**
   * Returns an EFI program with the kernel, the arguments and an initramfs. Default: the release's
   * initramfs.
   */
  program(
    kernelArguments: readonly string[],
    initramfs?: Uint8Array<ArrayBuffer>,
  ): Uint8Array<ArrayBuffer>;
}

/** Returns the default kernel arguments followed by `extra`. Its platform replaces `metal`. */
export function bootArguments(arch: Arch, extra: readonly string[] = [], board?: Board): string[] {
  const isPlatform = (argument: string) => /^talos\.platform=\S+$/.test(argument);
  const platform = extra.findLast(isPlatform)?.split("=")[1] ?? "metal";
  const others = extra.filter((argument) => !isPlatform(argument));
  const consoles = board?.consoles ?? ["tty0", arch.console];
  return [...defaultArguments({ platform, board: board?.name, consoles }), ...others];
}

/** Like `bootArguments()`, without an argument that would keep the release's own modules out. */
export function releaseArguments(
  { arch, manifest }: Pick<Release, "arch" | "manifest">,
  extra: readonly string[],
  board?: Board,
): readonly string[] {
  return argumentsForImage(manifest, bootArguments(arch, extra, board));
}

/** Reads a built image and downloads the boot loader. @throws {Error} when there is no image */
export async function readRelease(
  { image, cache, say, secureBoot }: Pick<
    AssetOptions,
    "image" | "cache" | "say" | "secureBoot"
  >,
): Promise<Release> {
  const manifestText = await readManifest(image);
  const manifest: ImageManifest = JSON.parse(manifestText);
  if (secureBoot && manifest.ownModules && manifest.moduleSigner !== fingerprintOf(secureBoot)) {
    throw new Error(
      "Cannot sign this image for Secure Boot: its kernel modules are not signed with this key, " +
        "so the kernel would reject them; pass the same --secure-boot-key and --secure-boot-cert " +
        'to "deno task image"',
    );
  }
  if (manifest.compression === "fast") {
    say(
      'warning: this image was built with fast compression; run "deno task image" before you ' +
        "publish it",
    );
  }
  const arch = findArch(manifest.arch);
  const names = imageNames(arch);
  const part = (name: string) => Deno.readFile(join(image, name));
  const vmlinuz = await part(names.vmlinuz);
  const initramfs = await part(names.initramfs);
  say("preparing the boot loader");
  await using work = await tempDir("mkimage-boot-");
  const packages = await fetchDebian(
    BOOT_PACKAGES,
    await readLock(arch),
    cache,
    work.path,
    (line) => say(`  ${line}`),
  );
  const { directory } = finder(packages)("systemd-boot-efi");
  const file = (path: string) => Deno.readFile(join(directory, path));
  const efi = "usr/lib/systemd/boot/efi";
  const stub = await file(`${efi}/linux${arch.efiSuffix}.efi.stub`);
  const text = (content: string) => new TextEncoder().encode(content);
  const signed = (program: Uint8Array<ArrayBuffer>) =>
    secureBoot ? signProgram(program, secureBoot) : program;
  return {
    arch,
    manifest,
    manifestText,
    vmlinuz,
    initramfs,
    bootloader: signed(await file(`${efi}/${bootloaderName(arch)}`)),
    bootloaderLicence: await file("usr/share/doc/systemd-boot-efi/copyright"),
    grub: arch.name === "amd64" ? await readGrub(cache) : undefined,
    boardFiles: arch.name === "arm64" ? await readBoardFiles(manifest.flavor, cache) : undefined,
    async layers() {
      const files = manifest.parts.map(({ name }) => name).filter(isLayerFile);
      return Object.fromEntries(
        await Promise.all(files.map(async (name) => [name, await part(name)])),
      );
    },
    program: (kernelArguments, content = initramfs) =>
      signed(makeUki(stub, [
        { name: ".osrel", content: text(`ID=talos\nVERSION_ID=${manifest.version}\n`) },
        { name: ".cmdline", content: text(kernelArguments.join(" ")) },
        { name: ".linux", content: vmlinuz },
        { name: ".initrd", content },
      ])),
  };
}

/** Returns the build time of a release in seconds since 1970, used for all files of an asset. */
export function releaseEpoch({ manifest }: Pick<Release, "manifest">): number {
  return Date.parse(manifest.built) / 1000;
}

/** Returns the architecture of a built image. @throws {Error} when there is no image */
export async function archOfImage(image: string): Promise<Arch> {
  return findArch(JSON.parse(await readManifest(image)).arch);
}

async function readManifest(image: string): Promise<string> {
  try {
    return await Deno.readTextFile(join(image, IMAGE_NAMES.manifest));
  } catch (cause) {
    if (!(cause instanceof Deno.errors.NotFound)) throw cause;
    throw new Error(
      `Cannot create boot asset: ${image} contains no image; run: deno task image`,
      { cause },
    );
  }
}

/** A section that systemd's stub reads, such as `.linux`. */
export interface UkiSection {
  readonly name: string;
  readonly content: Uint8Array;
}

/** Section flags for readable, initialized data. */
const FLAGS = 0x4000_0040;
/** Sections are aligned to pages in memory. */
const PAGE = 4096;

/**
 * Adds sections to systemd's EFI stub, which boots them (a unified kernel image).
 *
 * @throws {SyntaxError} when `stub` is not an EFI program
 * @throws {RangeError} when its headers have no space for the sections
 */
export function makeUki(
  stub: Uint8Array<ArrayBuffer>,
  sections: readonly UkiSection[],
): Uint8Array<ArrayBuffer> {
  const { view: from, countAt, count, optional, table } = peHeaders(
    stub,
    "create EFI program",
    "the stub",
  );
  const fileStep = from.getUint32(optional + OPTIONAL.fileAlignment, true);
  const tableEnd = table + (count + sections.length) * SECTION.size;
  if (tableEnd > from.getUint32(optional + OPTIONAL.headerBytes, true)) {
    throw new RangeError(
      `Cannot create EFI program: the stub has no space for ${sections.length} sections`,
    );
  }
  let address = from.getUint32(optional + OPTIONAL.imageBytes, true);
  // The new sections replace the symbols after the last section, which are not used.
  let fileAt = 0;
  for (let i = 0; i < count; i++) {
    const at = table + i * SECTION.size;
    const end = from.getUint32(at + SECTION.fileAt, true) +
      from.getUint32(at + SECTION.fileBytes, true);
    fileAt = Math.max(fileAt, end);
  }
  const placed = sections.map(({ name, content }) => {
    address = roundUp(address, PAGE);
    const place = { name, content, address, fileAt, fileBytes: roundUp(content.length, fileStep) };
    address += content.length;
    fileAt += place.fileBytes;
    return place;
  });
  const bytes = new Uint8Array(fileAt);
  bytes.set(stub.subarray(0, placed[0]?.fileAt ?? fileAt));
  const to = new DataView(bytes.buffer);
  for (const [i, { name, content, address, fileAt, fileBytes }] of placed.entries()) {
    const at = table + (count + i) * SECTION.size;
    bytes.fill(0, at, at + SECTION.size);
    bytes.set(new TextEncoder().encode(name).subarray(0, 8), at);
    to.setUint32(at + SECTION.virtualBytes, content.length, true);
    to.setUint32(at + SECTION.address, address, true);
    to.setUint32(at + SECTION.fileBytes, fileBytes, true);
    to.setUint32(at + SECTION.fileAt, fileAt, true);
    to.setUint32(at + SECTION.flags, FLAGS, true);
    bytes.set(content, fileAt);
  }
  const added = placed.reduce((sum, { fileBytes }) => sum + fileBytes, 0);
  const initialized = from.getUint32(optional + OPTIONAL.initializedBytes, true);
  const step = from.getUint32(optional + OPTIONAL.sectionAlignment, true);
  to.setUint16(countAt, count + sections.length, true);
  to.setUint32(optional + OPTIONAL.initializedBytes, initialized + added, true);
  to.setUint32(optional + OPTIONAL.imageBytes, roundUp(address, step), true);
  to.setUint32(optional + OPTIONAL.checksum, 0, true);
  return bytes;
}

function roundUp(value: number, step: number): number {
  return Math.ceil(value / step) * step;
}

/**
 * Returns a script for iPXE, with URLs relative to it. iPXE replaces variables, so
 * `talos.config=http://…?uuid=${uuid}` gives each machine its own configuration.
 */
export function pxeScript(arch: Arch, kernelArguments: readonly string[]): string {
  const { vmlinuz, initramfs } = imageNames(arch);
  return [
    "#!ipxe",
    // The kernel needs `initrd=` with UEFI, and ignores it with BIOS.
    `kernel ${vmlinuz} initrd=${initramfs} ${kernelArguments.join(" ")}`,
    `initrd ${initramfs}`,
    "boot",
    "",
  ].join("\n");
}

/** Writes the files for network boot into the directory `output` and returns their sizes. */
export async function buildPxe(options: AssetOptions): Promise<PartSize[]> {
  const { output, extraArguments } = options;
  const release = await readRelease(options);
  const { arch, vmlinuz, initramfs } = release;
  const script = pxeScript(arch, releaseArguments(release, extraArguments));
  await Deno.mkdir(output, { recursive: true });
  const files: readonly (readonly [string, Uint8Array])[] = [
    [imageNames(arch).vmlinuz, vmlinuz],
    [imageNames(arch).initramfs, initramfs],
    [PXE_SCRIPT, new TextEncoder().encode(script)],
  ];
  for (const [name, content] of files) await Deno.writeFile(join(output, name), content);
  return files.map(([name, { length }]) => ({ name, contentBytes: length, sizeBytes: length }));
}
