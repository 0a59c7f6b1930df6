/** Boot sources of the machines of a local cluster. */
import { join, resolve } from "node:path";
import type { ArchName } from "$lib/arch/mod.ts";
import { UsageError } from "$lib/cli/mod.ts";
import { parseConfig } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { PXE_SCRIPT } from "$lib/image/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { QemuBoot } from "./qemu.ts";
import { fileReason } from "../files.ts";
import { readDiskImage } from "./disks.ts";
import type { NodeState } from "./state.ts";

/** A kernel that QEMU loads directly, or an image from `mkimage` that the firmware boots. */
export type BootSource =
  | { readonly kind: "kernel"; readonly kernel: string; readonly initrd: string }
  | { readonly kind: "iso" | "disk"; readonly path: string }
  | { readonly kind: "pxe"; readonly directory: string };

/**
 * How machines get their configuration. `url`: from a URL on the kernel command line. `api`:
 * talosctl sends it to the API in maintenance mode. `manual`: the user sends it.
 */
export type ConfigDelivery = "url" | "api" | "manual";

export interface Boot {
  readonly source: BootSource;
  readonly configDelivery: ConfigDelivery;
  /** Whether the firmware is UEFI. Otherwise it is a BIOS, or there is none on arm64. */
  readonly uefi: boolean;
  /** Whether the machines install a boot loader on their disk and boot from it afterwards. */
  readonly bootloader: boolean;
}

/** The boot flags of `cluster create` as the user wrote them; empty or undefined if absent. */
export interface BootFlags {
  readonly arch: ArchName;
  readonly vmlinuzPath: string;
  readonly initrdPath: string;
  readonly isoPath: string;
  readonly diskImagePath: string;
  readonly pxe: string;
  readonly withUefi: boolean | undefined;
  readonly withBootloader: boolean | undefined;
  readonly skipInjectingConfig: boolean;
  readonly withApplyConfig: boolean;
  /** Whether a partition is encrypted with a key from the UUID of the machine. */
  readonly encrypts?: boolean;
}

const SOURCE_FLAG = {
  kernel: "--vmlinuz-path",
  iso: "--iso-path",
  disk: "--disk-image-path",
  pxe: "--pxe",
} as const satisfies Record<BootSource["kind"], string>;

/**
 * Returns whether STATE has a disk of its own. Machines with a boot loader have it on the system
 * disk.
 */
export function hasStateDisk({ bootloader }: Boot): boolean {
  return !bootloader;
}

/**
 * Returns the boot options for these flags.
 *
 * @throws {UsageError} if flags contradict each other
 */
export function chooseBoot(flags: BootFlags): Boot {
  const { arch, withUefi, withBootloader } = flags;
  const source = sourceOf(flags);
  const flag = SOURCE_FLAG[source.kind];
  const isImage = source.kind !== "kernel";
  // On arm64, only UEFI tells the kernel the UUID.
  const needsUuid = arch === "arm64" && flags.encrypts === true;
  const uefi = withUefi ?? (isImage || needsUuid);
  if (arch === "arm64" && source.kind === "pxe") {
    throw new UsageError(
      "--pxe needs QEMU's built-in iPXE ROM, which is not available for arm64: " +
        "use --iso-path instead",
    );
  }
  if (arch === "arm64" && (isImage || needsUuid) && !uefi) {
    const user = isImage ? flag : "encryption";
    throw new UsageError(`${user} needs UEFI on arm64: remove --with-uefi=false`);
  }
  const bootloader = withBootloader ?? isImage;
  if (bootloader && !isImage) {
    throw new UsageError(
      "--with-bootloader needs an image to boot from: set --iso-path, --disk-image-path or --pxe",
    );
  }
  if (!bootloader && source.kind === "disk") {
    throw new UsageError(
      "--disk-image-path always boots through the image's boot loader: " +
        "remove --with-bootloader=false",
    );
  }
  return { source, configDelivery: configDelivery(flags, isImage), uefi, bootloader };
}

/**
 * Images from `mkimage` name no configuration URL, so the configuration must be sent to the API.
 */
function configDelivery(
  { withApplyConfig, skipInjectingConfig }: BootFlags,
  isImage: boolean,
): ConfigDelivery {
  if (withApplyConfig) return "api";
  if (skipInjectingConfig) return "manual";
  return isImage ? "api" : "url";
}

function sourceOf(flags: BootFlags): BootSource {
  const { isoPath, diskImagePath, pxe } = flags;
  const images: readonly BootSource[] = [
    ...isoPath === "" ? [] : [{ kind: "iso", path: isoPath } as const],
    ...diskImagePath === "" ? [] : [{ kind: "disk", path: diskImagePath } as const],
    ...pxe === "" ? [] : [{ kind: "pxe", directory: pxe } as const],
  ];
  if (images.length > 1) {
    const given = images.map(({ kind }) => SOURCE_FLAG[kind]).join(" and ");
    throw new UsageError(`VMs need a single boot source: set only one of ${given}`);
  }
  return images[0] ?? { kind: "kernel", kernel: flags.vmlinuzPath, initrd: flags.initrdPath };
}

/** Minimum disk size in MiB: two releases, META, STATE and some space for /var. */
const MIN_DISK_MIB = 1024;

/** @throws {Error} if a file is missing; the message says how to build it */
export async function checkSource(source: BootSource): Promise<void> {
  for (const { what, path, task, flag } of requiredFiles(source)) {
    if (await statIfPresent(path)) continue;
    throw new Error(`Cannot find the ${what} "${path}": ${buildHint(task)} or set ${flag}`);
  }
}

function buildHint(task: string): string {
  return `${task === "image" ? "build the image" : "build it"} with "deno task ${task}"`;
}

/** A file of a boot source. */
interface RequiredFile {
  readonly what: string;
  readonly path: string;
  /** The task that builds the file. */
  readonly task: string;
  readonly flag: string;
}

function requiredFiles(source: BootSource): RequiredFile[] {
  const flag = SOURCE_FLAG[source.kind];
  switch (source.kind) {
    case "kernel":
      return [
        { what: "kernel", path: source.kernel, task: "image", flag },
        { what: "initramfs", path: source.initrd, task: "image", flag: "--initrd-path" },
      ];
    case "iso":
      return [{ what: "CD", path: source.path, task: "iso", flag }];
    case "disk":
      return [{ what: "disk image", path: source.path, task: "disk", flag }];
    case "pxe":
      return [{
        what: "iPXE script",
        path: join(source.directory, PXE_SCRIPT),
        task: "pxe",
        flag,
      }];
  }
}

/** @throws {Error} if the machines' disks are too small or cannot be created from the image */
export async function checkDisk(
  { boot, diskMib }: { readonly boot: Boot; readonly diskMib: number },
): Promise<void> {
  if (boot.bootloader && diskMib < MIN_DISK_MIB) {
    throw new Error(
      `Cannot install to a ${diskMib} MiB disk: set --disk to ${MIN_DISK_MIB} or more`,
    );
  }
  const { source } = boot;
  if (source.kind !== "disk") return;
  const { sizeBytes } = await readDiskImage(source.path).catch((cause) => {
    const reason = cause instanceof TypeError ? messageOf(cause) : fileReason(cause);
    throw new Error(`Cannot use --disk-image-path "${source.path}": ${reason}`, { cause });
  });
  const imageMib = Math.ceil(sizeBytes / 2 ** 20);
  if (imageMib <= diskMib) return;
  throw new Error(
    `Cannot copy "${source.path}" to a ${diskMib} MiB disk: set --disk to ${imageMib} or more`,
  );
}

/**
 * Returns `diskTemplate` if the machines can use it for /var unchanged: STATE has another disk,
 * talosctl provides the configurations, the template is not larger than the machines' disks, and
 * /var is not encrypted.
 */
export async function usableTemplate({ boot, diskMib, diskTemplate }: {
  readonly boot: Boot;
  readonly diskMib: number;
  readonly diskTemplate?: string;
}, configs: ReadonlyMap<string, string>): Promise<string | undefined> {
  if (diskTemplate === undefined || !hasStateDisk(boot) || boot.configDelivery === "manual") {
    return undefined;
  }
  const info = await statIfPresent(diskTemplate);
  if (!info || info.size > diskMib * 2 ** 20) return undefined;
  const isPlain = (text: string): boolean => {
    const { config } = parseConfig(text);
    return config !== undefined && !config.machine.systemDiskEncryption?.ephemeral;
  };
  return [...configs.values()].every(isPlain) ? diskTemplate : undefined;
}

/** Files that an HTTP server provides to the machines, by path. */
export interface ServedFiles {
  readonly files: Readonly<Record<string, string>>;
  /** Returns the first path that the machine with this name requests; empty if it requests none. */
  readonly firstPath: (name: string) => string;
}

/**
 * Returns the files for machines with these boot options: the configurations, or all files for PXE.
 */
export async function servedFiles(
  { source, configDelivery }: Pick<Boot, "source" | "configDelivery">,
  nodes: readonly Pick<NodeState, "name">[],
  configFile: (name: string) => string,
): Promise<ServedFiles> {
  if (source.kind === "kernel" && configDelivery === "url") {
    const paths = new Map(nodes.map(({ name }) => [name, `/${crypto.randomUUID()}/config.yaml`]));
    return {
      files: Object.fromEntries([...paths].map(([name, path]) => [path, configFile(name)])),
      firstPath: (name) => paths.get(name) ?? "",
    };
  }
  if (source.kind !== "pxe") return { files: {}, firstPath: () => "" };
  const directory = resolve(source.directory);
  const served: Record<string, string> = {};
  for await (const { name, isFile } of Deno.readDir(directory)) {
    if (isFile && /^[\w.-]+$/.test(name)) served[`/pxe/${name}`] = join(directory, name);
  }
  return { files: served, firstPath: () => `/pxe/${PXE_SCRIPT}` };
}

/**
 * Returns the boot options of QEMU. `url` is the first URL of iPXE, `cmdline` the kernel command
 * line.
 */
export function qemuBoot(
  source: BootSource,
  { url, cmdline }: { readonly url: string; readonly cmdline: string },
): QemuBoot {
  switch (source.kind) {
    case "kernel":
      return {
        kind: "kernel",
        kernel: resolve(source.kernel),
        initrd: resolve(source.initrd),
        cmdline,
      };
    case "iso":
      return { kind: "iso", path: resolve(source.path) };
    case "disk":
      return { kind: "disk", image: resolve(source.path) };
    case "pxe":
      return { kind: "pxe", script: url };
  }
}
