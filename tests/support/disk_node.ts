/** A node that boots from a disk with the image. The test serves its installers. */
import { join } from "node:path";
import { parseDocument } from "yaml";
import type { Board } from "$lib/board/mod.ts";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import type { SecureBootKey } from "../../mkimage/assets/authenticode.ts";
import { archOfImage } from "../../mkimage/assets/release.ts";
import { blankDisk } from "./disks.ts";
import { makeDisk, testFirmware } from "./disk_image.ts";
import { mirrorInstallers, serveInstallers } from "./installers.ts";
import {
  BOOT_MS,
  DIST,
  EVENT_MS,
  type Node,
  type NodeOptions,
  startNode,
  until,
  UPGRADE_MS,
} from "./node.ts";
import { findSaved, restoreDisks, saveNode } from "./saved_node.ts";
import { secureMachine, snakeoilKey } from "./secure_firmware.ts";
import { Talosctl } from "./talosctl.ts";
import type { VmFirmware } from "./vm.ts";

/** Console output at the end of a boot. */
export const BOOTED = /(?<!re)boot sequence: done/;

/** A node that runs from its disk. */
export interface DiskNode extends AsyncDisposable {
  readonly node: Node;
  /** A user with the role `os:admin`. */
  readonly user: Talosctl;
  /** Path of the disk image. */
  readonly disk: string;
  /** Installers in the registry, by tag. */
  readonly images: Record<string, BuiltImage>;
  /** Signing key that the firmware trusts, if Secure Boot is on. */
  readonly secureBoot: SecureBootKey | undefined;
  /** Returns the current length of the console output, as an offset for later searches. */
  consoleOffset(): Promise<number>;
}

export interface DiskNodeOptions
  extends Pick<NodeOptions, "args" | "config" | "image" | "memoryMib" | "ports"> {
  readonly sizeBytes: number;
  /** Additional entries of `machine.install.extraKernelArgs`. */
  readonly kernelArguments: readonly string[];
  readonly cds?: readonly string[];
  /** Installers by tag, for a first configuration that makes the machine upgrade itself. */
  readonly installers?: Readonly<Record<string, BuiltImage>>;
  /** Paths of additional blank disks. */
  readonly moreDisks?: readonly string[];
  /** Whether to use Secure Boot with a single trusted key, which also signs the disk. */
  readonly secureBoot?: boolean;
  /** The firmware, unless TEST_FIRMWARE is set. Default: UEFI. */
  readonly usualFirmware?: "uefi" | "bios";
  /** Another firmware, such as U-Boot. */
  readonly firmware?: VmFirmware;
  /** The board that the disk is made for. */
  readonly board?: Board;
  /** Changes the disk before the first boot. */
  readonly beforeBoot?: (disk: string) => Promise<void>;
  /** Called while the machine is in maintenance mode. */
  readonly inMaintenance?: (node: Node, user: Talosctl) => Promise<void>;
  /**
   * Whether to save the node after its start, or resume the one that another test file saved with
   * the same options. With `inMaintenance`, the machine always boots.
   */
  readonly shared?: boolean;
}

const MORE_DISK_BYTES = 2 ** 30;

/** Starts the node and waits until it is ready. Its files are in `directory`. */
export async function startDiskNode(
  directory: string,
  options: DiskNodeOptions,
): Promise<DiskNode> {
  const { sizeBytes, kernelArguments, secureBoot = false, moreDisks = [] } = options;
  const arch = await archOfImage(options.image ?? DIST);
  const { firmware, args = [] } = secureBoot
    ? await secureMachine(directory)
    : { firmware: options.firmware ?? await testFirmware(directory, options.usualFirmware, arch) };
  // The file with the firmware's variables must be saved like a disk.
  const variables = typeof firmware === "object" && "variables" in firmware
    ? [firmware.variables]
    : [];
  const savedKey = [
    ...["disk node", sizeBytes, kernelArguments],
    ...[moreDisks.length, variables.length, `${options.config}`],
  ];
  const saved = options.shared && !options.inMaintenance ? await findSaved(savedKey) : undefined;
  await using started = new AsyncDisposableStack();
  const images: Record<string, BuiltImage> = { ...options.installers };
  const registry = started.use(serveInstallers(images, saved?.ports["registry"]));
  const key = secureBoot ? await snakeoilKey() : undefined;
  const disk = join(directory, "disk.raw");
  const disks = [disk, ...moreDisks, ...variables];
  if (saved) await restoreDisks(saved, disks);
  else {
    // QEMU does not have the serial port of a board.
    const console = options.board ? [`console=${arch.console}`] : [];
    await makeDisk(directory, sizeBytes, key, options.image, console, options.board);
    for (const path of moreDisks) await blankDisk(path, MORE_DISK_BYTES);
    await options.beforeBoot?.(disk);
  }
  const node = started.use(
    await startNode({
      disks: [disk, ...moreDisks],
      cds: options.cds ?? [],
      arch,
      firmware: firmware!,
      args: [...args, ...options.args ?? []],
      saved,
      memoryMib: options.memoryMib ?? 2048,
      ports: options.ports ?? [],
      config(text) {
        const document = parseDocument(options.config?.(text) ?? text);
        mirrorInstallers(document, registry);
        // With Secure Boot the kernel arguments are signed with the release, so none can be added.
        if (!secureBoot) {
          document.setIn(["machine", "install", "extraKernelArgs"], [
            ...EMULATED_ARGUMENTS,
            ...kernelArguments,
          ]);
        }
        document.setIn(["machine", "network", "hostname"], "kept");
        return document.toString();
      },
    }),
  );
  const user = started.use(await Talosctl.administrator(node));
  if (!saved) {
    await user.file("config.yaml", node.identity.config);
    await node.vm.until(/maintenance mode: talos\.config /, BOOT_MS);
    const insecure = ["--insecure", "--nodes", node.address];
    // The console has that line before apid has started.
    await until(async () => void await user.print(["disks", ...insecure]), EVENT_MS, node.vm);
    await options.inMaintenance?.(node, user);
    await user.print(["apply-config", ...insecure, "--file", "config.yaml"]);
    await node.vm.until(BOOTED, options.installers ? UPGRADE_MS : BOOT_MS);
    if (options.shared) {
      await saveNode(savedKey, node, { disks, ports: { registry: registry.port } });
    }
  }
  const all = started.move();
  return {
    node,
    user,
    disk,
    images,
    secureBoot: key,
    consoleOffset: async () => (await node.vm.console()).length,
    [Symbol.asyncDispose]: () => all.disposeAsync(),
  };
}

/**
 * Starts a node whose configuration partitions the second disk and limits upgrade trials to 40
 * seconds. Several test files use it, and only the first one boots it. It has a BIOS, since the
 * other tests of upgrades have UEFI.
 */
export async function sharedDiskNode(
  directory: string,
  hooks: Pick<DiskNodeOptions, "beforeBoot" | "inMaintenance"> = {},
): Promise<DiskNode & { readonly second: string }> {
  const second = join(directory, "second.raw");
  const machine = await startDiskNode(directory, {
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: ["talos.upgrade.trial=40"],
    moreDisks: [second],
    config: withSecondDisk,
    shared: true,
    usualFirmware: "bios",
    ...hooks,
  });
  return { ...machine, second };
}

/** Adds the second disk, by its link in /dev/disk, to the configuration. */
function withSecondDisk(yaml: string): string {
  const document = parseDocument(yaml);
  const partitions = [
    { size: "128 MiB", mountpoint: "/var/mnt/small" },
    { mountpoint: "/var/mnt/rest" },
  ];
  const device = "/dev/disk/by-path/virtio-pci-0000:00:05.0";
  document.setIn(["machine", "disks"], [{ device, partitions }]);
  return document.toString();
}
