/** Checks whether an installation would succeed; pulls, verifies and runs installer images. */
import type { SignatureDatabase } from "$lib/bootloader/efi.ts";
import { type MountRequest, MS, whileMounted } from "$ffi/mount.ts";
import type { Slot, SlotEntry } from "$lib/bootloader/mod.ts";
import {
  argumentOrigins,
  keyOf,
  type SlotArguments,
  slotArguments,
} from "$lib/cmdline/configured.ts";
import { configUrl, KernelCmdline, talosConfigUrl } from "$lib/cmdline/mod.ts";
import { effectiveInstaller, isUnder } from "$lib/config/mod.ts";
import {
  type Containerd,
  type ContainerSpec,
  createImageView,
  ensureImage,
  type ImageSource,
  type OutputPipes,
  parseReference,
  pullImage,
  removeImageView,
  runToCompletion,
  type SnapshotMount,
  type UnpackedImage,
} from "$lib/containerd/mod.ts";
import { ignoreAbsent } from "$lib/files/mod.ts";
import type { Manifest } from "$lib/image/mod.ts";
import { installerCommand, ownLayout } from "$lib/role/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { buildInfo, OLDEST_SAFE } from "$lib/version/mod.ts";
import { ownBoard, ownBootloader } from "../disk/bootloader.ts";
import { targetDiskFault } from "../disk/system_disk.ts";
import { firmwareTrust, hasSecureBoot, type Slots } from "./slots.ts";
import type { Containers } from "../containers/containers.ts";
import type { ConfigStore, RunningConfig } from "../config/store.ts";
import type { Host } from "../init/host.ts";
import { signingKey } from "../init/image.ts";
import { selectLayers } from "./extensions.ts";
import { copyRelease, verifyRelease, versionFault } from "./verify.ts";

export interface InstallFaultDeps {
  /** Whether the machine would start from an installed disk. */
  readonly startsDisks: () => boolean;
  readonly hasSecureBoot: () => Promise<boolean>;
  readonly diskFault: (path: string, wipe: boolean) => Promise<string | undefined>;
}

/**
 * Returns why `machine.install.extraKernelArgs` cannot be used, or undefined. With Secure Boot the
 * kernel only gets signed arguments.
 */
export async function argumentsFault(
  install: Partial<InstallConfig> | undefined,
  { hasSecureBoot }: Pick<InstallFaultDeps, "hasSecureBoot">,
): Promise<string | undefined> {
  if (!install?.extraKernelArgs?.length || !await hasSecureBoot()) return undefined;
  return "Cannot use machine.install.extraKernelArgs: with Secure Boot, kernel arguments are " +
    "signed as part of the release; remove them, and build an installer signed with your own key " +
    'using "mkimage installer --extra-kernel-arg"';
}

/** Returns why the machine cannot be installed, or undefined. */
export async function installationFault(
  install: Partial<InstallConfig> | undefined,
  deps: InstallFaultDeps,
): Promise<string | undefined> {
  const { disk, wipe = false } = install ?? {};
  if (!disk) return undefined;
  const fault = deps.startsDisks()
    ? await deps.diskFault(disk, wipe)
    : "the hypervisor loads this machine's kernel directly, so it would not boot from that disk";
  return fault === undefined ? undefined : `Cannot install to ${disk}: ${fault}`;
}

/** Links to disks. udevd creates them, and does not run before the machine has a configuration. */
const DISK_LINKS = "/dev/disk/";

/**
 * Returns why `machine.install` of a configuration is refused, or undefined. `fresh` is set if the
 * machine would be installed with it. Machines that start no disks run from memory and are never
 * installed.
 */
export async function configurationFault(
  install: Partial<InstallConfig> | undefined,
  fresh: boolean,
  deps: InstallFaultDeps,
): Promise<string | undefined> {
  const fault = await argumentsFault(install, deps);
  if (fault !== undefined || !fresh || install?.disk?.startsWith(DISK_LINKS)) return fault;
  return deps.startsDisks() ? await installationFault(install, deps) : undefined;
}

/** The checks of this machine. */
export const hostInstallFaults: InstallFaultDeps = {
  startsDisks: () => ownBootloader() !== undefined,
  hasSecureBoot: async () => hasSecureBoot(),
  diskFault: targetDiskFault,
};

/** @throws {Error} if there are unsigned kernel arguments although Secure Boot is enabled */
export async function refuseUnsignedArguments(
  install: Partial<InstallConfig> | undefined,
): Promise<void> {
  const fault = await argumentsFault(install, hostInstallFaults);
  if (fault !== undefined) throw new Error(fault);
}

export interface InstallerDeps {
  /** The system containerd, which does not use /var. */
  readonly containerd: Containerd;
  readonly images: ImageSource;
  readonly pipes: OutputPipes;
  /** Returns the public key (PEM) for the signatures of releases. */
  readonly signingKey: () => Promise<string>;
  /**
   * Returns the Secure Boot keys of the firmware. Undefined without Secure Boot, or if unreadable.
   */
  readonly firmware: () => SignatureDatabase | undefined;
  readonly platform?: () => string;
  /** Release tag of the running image. */
  readonly version: string;
  /** Returns the oldest release that may be installed. */
  readonly oldestSafe: () => Promise<string>;
  /** Returns the extensions to add to a release. @throws {Error} to refuse it. Default: none. */
  readonly selectLayers?: (manifest: Manifest) => readonly string[];
  /** Directory for the files of an image. Default: `/system/run/installer`. */
  readonly directory?: string;
  readonly log: (line: string) => void;
}

export interface VerifiedInstaller {
  readonly reference: string;
  /** The digest of the image that was verified. The tag can point to another one later. */
  readonly digest: string;
  /** The version of its release. */
  readonly version: string;
  /** The extensions that it adds to the release. Absent if there are none. */
  readonly layers?: readonly string[];
}

/** Returns a name of the image that a registry cannot point to other contents. */
export function pinnedReference({ reference, digest }: VerifiedInstaller): string {
  return parseReference(reference).digest === "" ? `${reference}@${digest}` : reference;
}

/** An image was pulled, but failed verification. Pulling it again does not help. */
export class UntrustedImageError extends Error {
  override readonly name = "UntrustedImageError";
}

const ID = "installer";
const DIRECTORY = "/system/run/installer";

/**
 * Handles one installer image at a time.
 *
 * The image is never the root of a container: an unsigned link in it could redirect a mount, and
 * so replace a program. The root is a new directory with copies of the signed files.
 */
export class Installer {
  readonly #directory: string;

  constructor(readonly deps: InstallerDeps) {
    this.#directory = deps.directory ?? DIRECTORY;
  }

  /**
   * Pulls an image, verifies its release against the signed manifest, and keeps only the signed
   * files. They replace those of an earlier call.
   *
   * @throws {UntrustedImageError} if verification fails
   * @throws {Error} if the image cannot be pulled
   */
  async fetch(image: string, signal: AbortSignal): Promise<VerifiedInstaller> {
    const reference = effectiveInstaller(image);
    const { containerd, images } = this.deps;
    let isPulled = false;
    try {
      await this.forget();
      // The tag may point to another image now.
      await pullImage(containerd, reference, images, signal);
      const unpacked = await ensureImage(containerd, { reference }, images, signal);
      isPulled = true;
      const { version, layers } = await this.#extract(unpacked, signal);
      this.deps.log(
        `installer ${reference} (${unpacked.digest}) contains ${version} and has a valid ` +
          "signature",
      );
      return { reference, digest: unpacked.digest, version, ...layers.length > 0 && { layers } };
    } catch (cause) {
      await this.forget();
      const message = `Cannot use installer image "${reference}": ${messageOf(cause)}`;
      throw isPulled ? new UntrustedImageError(message, { cause }) : new Error(message, { cause });
    } finally {
      // The image is in memory, and has the layers of all extensions.
      await this.#removeImage(reference).catch(() => {});
    }
  }

  async #removeImage(reference: string): Promise<void> {
    await this.deps.containerd.images.delete({ name: parseReference(reference).name, sync: true });
  }

  /** Runs a verified installer to completion. @throws {Error} with its last output if it fails */
  async run(
    { digest, layers = [] }: VerifiedInstaller,
    args: readonly string[],
    signal: AbortSignal,
  ): Promise<void> {
    const { containerd, images, pipes } = this.deps;
    let last: string | undefined;
    const log = (line: string) => {
      last = line;
      this.deps.log(`installer: ${line}`);
    };
    const spec = installerContainer([...args, ...layers.map((name) => `--extension=${name}`)]);
    const container = {
      containerd,
      images,
      pipes,
      id: ID,
      image: () => ({ directory: this.#root(digest) }),
      log,
    };
    try {
      await runToCompletion({ ...container, spec: () => spec }, signal);
    } catch (cause) {
      signal.throwIfAborted();
      throw new Error(`the installer failed: ${last ?? messageOf(cause)}`, { cause });
    }
  }

  /** Removes the files of the last image, which are in memory. */
  async forget(): Promise<void> {
    await Deno.remove(this.#root(""), { recursive: true }).catch(ignoreAbsent);
  }

  /** Returns the root directory for the container of an image. */
  #root(digest: string): string {
    return `${this.#directory}/roots/${digest.replace(":", "-")}`;
  }

  /** Verifies an image, and copies its signed files to the root directory of its container. */
  async #extract(
    image: UnpackedImage,
    signal: AbortSignal,
  ): Promise<{ readonly version: string; readonly layers: readonly string[] }> {
    const { containerd, images: { architecture }, signingKey, firmware, oldestSafe } = this.deps;
    const key = `${ID}-view`;
    const view = `${this.#directory}/view`;
    const viewMount = await createImageView(containerd, key, image, signal);
    try {
      await Deno.mkdir(view, { recursive: true, mode: 0o700 });
      return await whileMounted(mountOf(viewMount, view), async () => {
        const manifest = await verifyRelease(view, {
          key: await signingKey(),
          architecture,
          firmware: firmware(),
          platform: this.deps.platform?.(),
          bios: ownBootloader()?.name === "GRUB" && ownBoard() === undefined,
          board: ownBoard(),
          oldestSafe: await oldestSafe(),
        });
        const fault = versionFault(image.name, manifest.version, this.deps.version);
        if (fault !== undefined) throw new Error(fault);
        const layers = this.deps.selectLayers?.(manifest) ?? [];
        await copyRelease(view, this.#root(image.digest), manifest, architecture, layers);
        return { version: manifest.version, layers };
      });
    } finally {
      await removeImageView(containerd, key);
    }
  }
}

export function nodeInstaller(
  { host, config, containers, releases, log }: {
    readonly host: Pick<Host, "platform" | "extensions">;
    readonly config: Pick<ConfigStore, "running">;
    readonly containers: Pick<Containers, "system" | "images" | "pipes">;
    readonly releases: { readonly slots: Pick<Slots, "oldestSafe"> | undefined };
    readonly log: (line: string) => void;
  },
): Installer {
  const { system: containerd, images, pipes } = containers;
  return new Installer({
    containerd,
    images,
    pipes,
    signingKey,
    log,
    version: buildInfo().tag,
    firmware: firmwareTrust,
    platform: () => host.platform.name,
    selectLayers: (manifest) => selectLayers(manifest, config.running.value, host.extensions),
    oldestSafe: async () => await releases.slots?.oldestSafe() ?? OLDEST_SAFE,
  });
}

/**
 * Converts containerd's mount description for mount(2). Passes `key=value` options as data and
 * drops the others.
 */
export function mountOf(
  { type, source, options }: SnapshotMount,
  target: string,
): MountRequest {
  const bind = type === "bind";
  const data = options.filter((option) => option.includes("=")).join(",");
  const flags = MS.NODEV | MS.NOSUID | (bind ? MS.BIND : MS.RDONLY);
  return { source, target, type: bind ? "" : type, flags, data };
}

/**
 * Directories of the node that are mounted into the container: all code except the installer
 * itself.
 */
const CODE_DIRECTORIES: readonly (readonly [inside: string, outside: string])[] = [
  ["/usr/bin", "/usr/bin"],
  ["/usr/sbin", "/usr/sbin"],
  ["/usr/lib", "/usr/lib"],
  ["/lib", "/usr/lib"],
  ["/lib64", "/usr/lib64"],
];

/**
 * Returns the container of an installer. The runtime, its libraries and the environment come from
 * the node.
 */
export function installerContainer(args: readonly string[]): ContainerSpec {
  const command = installerCommand(args, ownLayout());
  return {
    args: [command.path, ...command.args],
    env: command.env,
    mounts: [
      ...CODE_DIRECTORIES.map(([destination, source]) => ({
        destination,
        source,
        options: ["rbind", "ro", "nosuid", "nodev"],
      })),
      ...["/etc", "/mnt"].map((destination) => ({
        destination,
        source: "tmpfs",
        type: "tmpfs",
        options: ["nosuid", "nodev", "mode=700"],
      })),
      { destination: "/dev", source: "/dev", options: ["rbind", "rw"] },
    ],
    // To mount the EFI system partition, and to make the kernel reread a partition table.
    capabilities: ["CAP_SYS_ADMIN"],
    blockDevices: true,
    cgroup: "/system/installer",
  };
}

/** The used fields of `machine.install`. */
export interface InstallConfig {
  readonly disk?: string;
  readonly wipe: boolean;
  readonly extraKernelArgs?: readonly string[];
}

/** Parses additional kernel arguments. An entry can contain several, quoted as for the kernel. */
function parseExtra(extra: readonly string[]): KernelCmdline {
  return KernelCmdline.parse(extra.join(" "));
}

/** Returns `talos.config` from the additional kernel arguments, or else from the running kernel. */
export function configSource(
  cmdline: KernelCmdline,
  extra: readonly string[] = [],
): string | undefined {
  return talosConfigUrl(parseExtra(extra)) ?? talosConfigUrl(cmdline);
}

/** The arguments of a CD or a network boot without which the installed node may be unreachable. */
const NETWORK_KEYS = [
  "ip",
  "bond",
  "vlan",
  "net.ifnames",
  "talos.hostname",
  "talos.network.interface.ignore",
];

/** Returns the running kernel's arguments that an installation takes over. */
function mediaArguments(cmdline: KernelCmdline): string[] {
  const keys = ["talos.platform", "console", ...NETWORK_KEYS];
  return argumentOrigins([`${cmdline}`]).inherited.filter((one) => keys.includes(keyOf(one)));
}

/** Uses only flags that the installers of all releases accept, because of downgrades. */
function kernelFlags(
  { platform, consoles, extra }: SlotArguments,
  config: string | undefined,
  board: string | undefined,
): string[] {
  return [
    ...["--platform", platform],
    ...(board === undefined ? [] : ["--board", board]),
    ...(config === undefined ? [] : ["--config", config]),
    ...consoles.flatMap((console) => ["--console", console]),
    ...extra.map((argument) => `--extra-kernel-arg=${argument}`),
  ];
}

/** Returns the arguments of the installer for an installation. */
export function installArguments(
  cmdline: KernelCmdline,
  { disk = "", wipe, extraKernelArgs = [] }: InstallConfig,
  board = ownBoard(),
): string[] {
  const slot = slotArguments(mediaArguments(cmdline), extraKernelArgs);
  return [
    ...["install", "--disk", disk, ...(wipe ? ["--wipe"] : [])],
    ...kernelFlags(slot, configSource(cmdline, extraKernelArgs), board),
  ];
}

/**
 * Returns the arguments of the installer for an upgrade, or for a repair if `running` is absent.
 * They don't include the URL of the configuration, because META contains it.
 *
 * @param options.install undefined if the node doesn't know which kernel arguments are configured.
 * It then keeps those that it has.
 */
export function upgradeArguments(
  cmdline: KernelCmdline,
  { disk, running, entry, install }: {
    readonly disk: string;
    readonly running?: Slot;
    readonly entry?: SlotEntry | undefined;
    readonly install: Partial<InstallConfig> | undefined;
  },
  board = ownBoard(),
): string[] {
  const configured = install && (install.extraKernelArgs ?? []);
  const slot = slotArguments(entry?.options ?? mediaArguments(cmdline), configured);
  const source = configSource(cmdline, configured);
  return [
    ...(running ? ["upgrade", "--disk", disk, "--running", running] : ["repair", "--disk", disk]),
    ...kernelFlags(slot, configUrl(source) === undefined ? source : undefined, board),
  ];
}

const ARGUMENTS_PATH = ["machine", "install", "extraKernelArgs"];

/** Returns `install` for `upgradeArguments()`. */
export function knownInstall(
  running: Pick<RunningConfig, "config" | "invalid"> | undefined,
): Partial<InstallConfig> | undefined {
  // The node ignores an invalid value, which may have listed an argument that it needs.
  const isIgnored = running?.invalid?.some(({ path }) => isUnder(path, ARGUMENTS_PATH));
  return running && !isIgnored ? running.config.machine.install ?? {} : undefined;
}
