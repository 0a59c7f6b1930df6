/** The boot loader of this machine, and the last failure that it keeps. */
import { efiVariables, hasUefi } from "$ffi/efi_variable.ts";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { boardOfDeviceTree } from "$lib/board/mod.ts";
import { Grub, isStartedByGrub } from "$lib/bootloader/grub.ts";
import type { Bootloader } from "$lib/bootloader/loader.ts";
import { encodeFailure } from "$lib/bootloader/mod.ts";
import { SystemdBoot } from "$lib/bootloader/systemd_boot.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { boardName, KernelCmdline } from "$lib/cmdline/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** Facts that show which firmware or loader started the kernel. */
export interface Starter {
  readonly uefi: boolean;
  readonly cmdline: KernelCmdline;
  /** The kernel's `boot_params` (Documentation/arch/x86/zero-page.rst), if it has them. */
  readonly parameters: Uint8Array | undefined;
  /** The name of the board, from the kernel arguments or the device tree. */
  readonly board?: string | undefined;
}

/** Offset of `type_of_loader`, whose upper half is an ID. */
const LOADER_AT = 0x210;
/** The ID of QEMU, and the one for none, which Firecracker and Cloud Hypervisor use. */
const HYPERVISORS: readonly number[] = [0xb, 0xf];

/**
 * Returns the boot loader that this machine has, or would have after an installation. Undefined if
 * a hypervisor has loaded the kernel: it does so at each start, and never starts a disk.
 */
export function chooseBootloader(
  { uefi, cmdline, parameters, board }: Starter,
  variables = efiVariables(),
): Bootloader | undefined {
  if (isStartedByGrub(cmdline)) return new Grub(cmdline);
  const systemdBoot = uefi ? new SystemdBoot(variables) : undefined;
  // A board can also start a disk that was made for UEFI.
  if (board !== undefined && !systemdBoot?.start()) return new Grub(cmdline);
  if (systemdBoot) return systemdBoot;
  const type = parameters?.[LOADER_AT];
  return type === undefined || HYPERVISORS.includes(type >> 4) ? undefined : new Grub(cmdline);
}

const DEVICE_TREE = "/sys/firmware/devicetree/base";

/** Returns the board according to the device tree, or undefined if U-Boot has not started it. */
export async function detectBoard(tree = DEVICE_TREE): Promise<string | undefined> {
  const read = (name: string) => Deno.readTextFile(`${tree}/${name}`).catch(() => undefined);
  if (await read("chosen/u-boot,version") === undefined) return undefined;
  return boardOfDeviceTree((await read("compatible"))?.split("\0") ?? []).name;
}

let own: Bootloader | undefined;
let boards: { readonly named?: string | undefined; readonly detected?: string | undefined } = {};

/** Sets the result of `ownBootloader()`. Not for containers, which would see that of their host. */
export async function findOwnBootloader(): Promise<void> {
  const cmdline = KernelCmdline.parse(await Deno.readTextFile("/proc/cmdline"));
  if (HOST_ARCH.name === "arm64") {
    boards = { named: boardName(cmdline), detected: await detectBoard() };
  }
  own ??= chooseBootloader({
    uefi: await hasUefi(),
    cmdline,
    board: boards.named ?? boards.detected,
    parameters: await Deno.readFile("/sys/kernel/boot_params/data").catch(() => undefined),
  });
}

/** Returns this machine's boot loader, or undefined if it cannot start from a disk. */
export function ownBootloader(): Bootloader | undefined {
  return own;
}

/** Returns the name of the board, if this machine has or would get the boot loader of one. */
export function ownBoard(): string | undefined {
  return own?.name === "GRUB" ? boards.named ?? boards.detected : undefined;
}

/** Returns why this machine would not return from a new release that fails, or undefined. */
export function fallbackFault(bootloader = own, board = boards.detected): string | undefined {
  if (bootloader?.name !== "systemd-boot" || board === undefined) return undefined;
  return "this disk was set up for UEFI, so U-Boot would retry a failing release forever; boot " +
    "the machine from the ISO and run 'talosctl upgrade --force', which converts the disk and " +
    `keeps all data, or write an image from 'mkimage disk --board ${board}' to the disk`;
}

/** Time limit for the disk, because a disk that hangs must not prevent a start or a reboot. */
const DISK_MS = 10_000;

/** Runs `work`, and only logs if it fails or hangs. `action` completes "Cannot". */
export async function attempt<T>(
  action: string,
  log: (line: string) => void,
  work: () => Promise<T> | undefined,
): Promise<T | undefined> {
  try {
    return await withTimeLimit(work(), DISK_MS, "the disk did not respond within");
  } catch (error) {
    log(`Cannot ${action}: ${messageOf(error)}`);
    return undefined;
  }
}

/** Reads the last failure of this machine. Undefined if there was none since the last start. */
export function readFailure(
  log: (line: string) => void,
  bootloader = own,
): Promise<string | undefined> {
  return attempt("read the last failure", log, () => bootloader?.readFailure());
}

/**
 * Saves a failure, so that the next start can report it. Undefined removes it.
 *
 * @param ofStart whether the running release did not start
 */
export function saveFailure(
  failure: string | undefined,
  log: (line: string) => void,
  { ofStart = false, bootloader = own } = {},
): Promise<void> {
  return attempt("save the last failure", log, () => {
    const slot = ofStart ? bootloader?.start()?.slot : undefined;
    return bootloader?.writeFailure(
      failure === undefined ? undefined : encodeFailure(failure, slot),
    );
  });
}
