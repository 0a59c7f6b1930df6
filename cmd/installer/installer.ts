/**
 * Writes a release to a disk. An installation makes the disk bootable as its last step, so that an
 * interrupted one does not boot and starts over. An upgrade writes to the slot that is not running.
 */
import { readFile, stat } from "node:fs/promises";
import { join } from "node:path/posix";
import { parseArgs } from "node:util";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { type Board, findBoard, firmwarePart } from "$lib/board/mod.ts";
import { writeBootArea } from "$lib/bootloader/boot_area.ts";
import { HEAD_BYTES } from "$lib/bootloader/efi.ts";
import { GRUB_FILES, GRUB_SCRIPT, NO_COUNTERS } from "$lib/bootloader/grub_files.ts";
import {
  applyPlan,
  bootloaderPath,
  copyDurable,
  entryOf,
  ESP_FILES,
  kernelSectors,
  LOADER_SETTINGS,
  type NewLayer,
  type NewRelease,
  planInstall,
  planUpgrade,
  readEntries,
  type Slot,
  type SlotEntry,
  SLOTS,
  writeDurable,
} from "$lib/bootloader/mod.ts";
import { CONFIGURED_MARKER, keyOf, slotArguments } from "$lib/cmdline/configured.ts";
import { argumentsForImage, configUrl, defaultArguments } from "$lib/cmdline/mod.ts";
import {
  type BlockFile,
  finishInstallation,
  type Gpt,
  markInstallation,
  nodeGpt,
  openBlockFile,
  partitionDevice,
  readGpt,
  smallDiskWarning,
  targetFault,
  writeGpt,
} from "$lib/disk/mod.ts";
import { bootloaderName, INSTALLER, layerFile, parseManifest } from "$lib/image/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

const COMMANDS = ["install", "upgrade", "repair"] as const;

export interface InstallRequest {
  /** `repair` formats the EFI partition again, and keeps all others. */
  readonly command: typeof COMMANDS[number];
  /** The disk, such as /dev/vda. */
  readonly disk: string;
  /** The running slot. An upgrade writes to the other one. */
  readonly running: Slot;
  /** Whether to erase the disk first. */
  readonly wipe: boolean;
  /** The directory that holds the files of the release. */
  readonly source: string;
  /** Kernel arguments of the new release. */
  readonly options: readonly string[];
  /** The last of `options`, which are not defaults. */
  readonly extraOptions?: readonly string[];
  /** The provided extensions to add to the release. Default: none. */
  readonly extensions?: readonly string[];
  /** Where the machine fetches its configuration from. It goes to META, which pods cannot read. */
  readonly configUrl?: string;
  /** The board, if the disk is for one. An upgrade changes neither its firmware nor GRUB. */
  readonly board?: Board;
}

/** Where the installer image holds its release. */
const RELEASE_DIRECTORY = `${INSTALLER.directory}/${HOST_ARCH.name}`;

/** Parses the command line. @throws {TypeError} */
export function readArguments(args: readonly string[]): InstallRequest {
  const { values, positionals } = parseArgs({
    args: [...args],
    allowPositionals: true,
    options: {
      disk: { type: "string" },
      platform: { type: "string" },
      board: { type: "string" },
      config: { type: "string" },
      console: { type: "string", multiple: true, default: [] },
      "extra-kernel-arg": { type: "string", multiple: true, default: [] },
      extension: { type: "string", multiple: true },
      running: { type: "string", default: SLOTS[0] },
      wipe: { type: "boolean", default: false },
      source: { type: "string", default: RELEASE_DIRECTORY },
    },
  });
  const command = COMMANDS.find((known) => known === positionals[0]);
  if (positionals.length !== 1 || command === undefined) {
    throw new TypeError(
      `Cannot run "${positionals.join(" ")}": expected one of ${COMMANDS.join(", ")}`,
    );
  }
  const { disk, running, wipe, source, platform, board, config, console } = values;
  if (!disk?.startsWith("/dev/")) {
    throw new TypeError(`Cannot ${command}: --disk must be a path under /dev, not "${disk ?? ""}"`);
  }
  const slot = SLOTS.find((slot) => slot === running);
  if (!slot) throw new TypeError(`Cannot ${command}: --running must be a or b, not "${running}"`);
  const url = configUrl(config);
  const defaults = defaultArguments({
    consoles: console,
    board,
    ...(platform === undefined ? {} : { platform }),
    ...(config === undefined || url !== undefined ? {} : { config }),
  });
  return {
    command,
    disk,
    running: slot,
    wipe,
    source,
    ...(board === undefined ? {} : { board: findBoard(board) }),
    ...(url === undefined ? {} : { configUrl: url }),
    ...(values.extension === undefined ? {} : { extensions: values.extension }),
    options: [...defaults, ...values["extra-kernel-arg"]],
    extraOptions: values["extra-kernel-arg"],
  };
}

/** Access to the disks of the machine. */
export interface InstallerDeps {
  /** Opens a disk. @throws {Error} if it must be unused but is in use */
  readonly openDisk: (
    path: string,
    options: { readonly unused: boolean },
  ) => Promise<BlockFile & AsyncDisposable>;
  /** Overwrites a device with zeros. */
  readonly zero: (path: string, sizeBytes: number) => Promise<void>;
  /** Has the kernel read the partition table and waits for the partition devices. */
  readonly showPartitions: (disk: string, gpt: Gpt) => Promise<void>;
  /** Creates a FAT filesystem. */
  readonly makeFat: (device: string, label: string) => Promise<void>;
  /** Mounts the EFI system partition while `work` runs. `work` gets the mount point. */
  readonly withEsp: (device: string, work: (root: string) => Promise<void>) => Promise<void>;
  readonly log: (line: string) => void;
}

/** Installs, upgrades or repairs as requested. @throws {Error} */
export async function installRelease(request: InstallRequest, deps: InstallerDeps): Promise<void> {
  const release = await releaseOf(request);
  await using disk = await openDisk(request, deps);
  if (request.command === "install") {
    deps.log(`installing ${release.version} to ${request.disk}`);
    const gpt = await partition(disk, request, deps);
    await makeBootable(disk, partitionDevice(disk.name, 1), request, release, deps);
    await finishInstallation(disk, gpt);
  } else if (request.command === "repair") {
    deps.log(
      `formatting the EFI partition of ${request.disk} and writing ${release.version} to it`,
    );
    await makeBootable(disk, await espOf(disk, request), request, release, deps);
  } else {
    deps.log(`writing ${release.version} to the inactive slot of ${request.disk}`);
    await deps.withEsp(await espOf(disk, request), async (root) => {
      const entries = await readEntries(root);
      const options = upgradeOptions(request, entryOf(entries, request.running));
      const steps = planUpgrade(entries, request.running, await releaseOf({ ...request, options }));
      await applyPlan(root, steps, join(request.source, INSTALLER.bootProgram));
    });
  }
  if (request.extensions) deps.log(`added the extensions ${request.extensions.join(", ")}`);
  deps.log(`${release.version} is installed on ${request.disk}`);
}

/**
 * Returns the kernel arguments for the other slot. A release that doesn't record their origins
 * passes only the configured ones, so the inherited ones are taken from its boot entry.
 */
function upgradeOptions(
  { options, extraOptions = [] }: InstallRequest,
  running: SlotEntry | undefined,
): readonly string[] {
  if (!running || extraOptions.includes(CONFIGURED_MARKER)) return options;
  const { consoles, extra } = slotArguments(running.options, extraOptions);
  const defaults = options.slice(0, options.length - extraOptions.length)
    .filter((option) => keyOf(option) !== "console");
  return [...defaults, ...consoles.map((console) => `console=${console}`), ...extra];
}

/** Formats the EFI partition, and lets the machine start the disk with one release. */
async function makeBootable(
  disk: BlockFile,
  esp: string,
  { source, board }: InstallRequest,
  release: NewRelease,
  deps: InstallerDeps,
): Promise<void> {
  await deps.makeFat(esp, "EFI");
  if (board) await writeBootArea(disk);
  else if (HOST_ARCH.name === "amd64") {
    // Until it has its script, GRUB lets the BIOS try the next device.
    await writeBootArea(disk, await readFile(join(source, INSTALLER.biosBootloader)));
  }
  await deps.withEsp(esp, async (root) => {
    // Written first: without these a board cannot even start from another disk.
    for (const name of Object.keys(board?.firmware ?? {})) {
      await copyDurable(join(source, firmwarePart(board!.name, name)), join(root, name));
    }
    await applyPlan(root, planInstall(release), join(source, INSTALLER.bootProgram));
    await writeDurable(join(root, ESP_FILES.settings), LOADER_SETTINGS);
    await writeDurable(join(root, GRUB_FILES.counters), NO_COUNTERS);
    // Written last: without these the firmware does not boot from this disk.
    await writeDurable(join(root, GRUB_FILES.script), GRUB_SCRIPT);
    const loader = board ? INSTALLER.boardBootloader : bootloaderName(HOST_ARCH);
    const path = bootloaderPath(board ? ARCHS.arm64 : HOST_ARCH);
    await copyDurable(join(source, loader), join(root, path));
  });
}

async function releaseOf(request: InstallRequest): Promise<NewRelease> {
  const { source, extensions = [] } = request;
  const manifest = parseManifest(await readFile(join(source, "manifest.json"), "utf8"));
  const options = argumentsForImage(manifest, request.options);
  await using program = await openBlockFile(join(source, INSTALLER.bootProgram));
  const head = await program.read(0, Math.min(HEAD_BYTES, program.sizeBytes));
  const layers = await Promise.all(extensions.map((name) => findLayer(source, name)));
  return { version: manifest.version, options, sectors: kernelSectors(head), layers };
}

async function findLayer(directory: string, name: string): Promise<NewLayer> {
  const source = join(directory, layerFile(name));
  const { size } = await stat(source).catch((cause) => {
    throw new Error(`Cannot add the extension ${name}: the installer image does not include it`, {
      cause,
    });
  });
  return { name, source, sizeBytes: size };
}

async function openDisk({ command, disk }: InstallRequest, deps: InstallerDeps) {
  try {
    return await deps.openDisk(disk, { unused: command === "install" });
  } catch (cause) {
    const reason = messageOf(cause);
    throw new Error(`Cannot ${command} to ${disk}: ${reason}`, { cause });
  }
}

/** Creates the partition table of a node. */
async function partition(
  disk: BlockFile,
  request: InstallRequest,
  deps: InstallerDeps,
): Promise<Gpt> {
  const { name } = disk;
  // Checked before anything is written: a disk that is too small keeps its data.
  const fault = await targetFault(disk, request.wipe);
  if (fault !== undefined) throw new Error(`Cannot install to ${name}: ${fault}`);
  const warning = smallDiskWarning(name, disk.sizeBytes);
  if (warning) deps.log(`warning: ${warning}`);
  const gpt = nodeGpt(disk);
  if (request.wipe) {
    deps.log(`wiping ${name}`);
    await deps.zero(name, disk.sizeBytes);
  }
  const { configUrl } = request;
  await markInstallation(disk, gpt, configUrl === undefined ? {} : { configUrl });
  await writeGpt(disk, gpt);
  await deps.showPartitions(name, gpt);
  return gpt;
}

async function espOf(
  disk: BlockFile,
  { command, disk: path }: InstallRequest,
): Promise<string> {
  const esp = (await readGpt(disk))?.gpt.partitions.find(({ name }) => name === "EFI");
  if (!esp) throw new Error(`Cannot ${command} ${path}: it has no EFI partition`);
  return partitionDevice(path, esp.number);
}
