/**
 * The early boot stage: PID 1 of the initramfs. Loads kernel modules, verifies the signature of the
 * image, opens the root filesystem through dm-verity, switches to it and executes machined. On any
 * error, the console shows the reason and the machine reboots.
 *
 * @module
 */
import { efiVariables, hasUefi, mountEfiVariables } from "$ffi/efi_variable.ts";
import { execve } from "$ffi/process.ts";
import { loadModule, reboot } from "$ffi/kernel.ts";
import { Grub, isStartedByGrub } from "$lib/bootloader/grub.ts";
import type { Bootloader } from "$lib/bootloader/loader.ts";
import { encodeFailure, planStart, type StartPlan } from "$lib/bootloader/mod.ts";
import { SystemdBoot } from "$lib/bootloader/systemd_boot.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { KernelCmdline, panicSeconds } from "$lib/cmdline/mod.ts";
import { ownLayout, roleCommand } from "$lib/role/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { armWatchdog, loadEarlyModules, log, openConsole } from "./kernel.ts";
import { mountLayers, saveReport } from "./layers.ts";
import { loadOwnModules } from "./own_modules.ts";
import { mountPseudo, openImage, switchRoot } from "./rootfs.ts";

/** Mount point of the root filesystem until the switch. */
const NEW_ROOT = "/root";

/** Minutes until the next attempt when no release starts, because the cause may be temporary. */
const WAIT_MINUTES = 15;
const NO_RELEASE_STARTS =
  "boot stopped: no release on this disk can start (tried one slot three times and the other " +
  `once); retrying in ${WAIT_MINUTES} minutes or after a power cycle. To repair the disk, boot ` +
  'from other media and run "talosctl upgrade --force", which keeps all data';

/** Boots from the initramfs into the image. Does not return. */
export async function main(): Promise<void> {
  // A pending promise does not keep the event loop alive, and if PID 1 exits the kernel panics.
  setInterval(() => {}, 60_000);
  let cmdline = new KernelCmdline([]);
  try {
    mountPseudo();
    openConsole();
    cmdline = KernelCmdline.parse((await Deno.readTextFile("/proc/cmdline")).trim());
    const uefi = await hasUefi();
    await loadEarlyModules(cmdline, uefi);
    if (countBootAttempt(cmdline, uefi) === "stay") {
      await logLastFailure(cmdline);
      await halt(NO_RELEASE_STARTS, WAIT_MINUTES * 60_000);
    }
    const manifest = await openImage({ cmdline, target: NEW_ROOT });
    log(`image ${manifest.version}, root hash ${manifest.verity.rootHash}`);
    const { path, args, env } = roleCommand("machined", [], ownLayout());
    const { root, report } = await mountLayers(manifest, NEW_ROOT);
    switchRoot(root, path);
    saveReport(report);
    if (manifest.ownModules) {
      await loadOwnModules(manifest.ownModules, { cmdline, loadModule, log });
    }
    execve(path, [path, ...args], env);
  } catch (error) {
    await stopBoot(error, cmdline);
  }
}

/**
 * Counts the boot attempts of the selected slot. After too many it selects the other slot for the
 * next boot. Returns "stay" if that one has failed, too: the machine then waits instead of booting.
 * Errors are logged and do not stop the boot, as some firmware does not store variables.
 */
export function countBootAttempt(cmdline: KernelCmdline, uefi: boolean): StartPlan["kind"] {
  try {
    if (uefi) mountEfiVariables();
    const bootloader = bootloaderOf(cmdline);
    const slot = bootloader.start()?.slot;
    if (!slot) return "start";
    const number = bootloader.countStart();
    const plan = planStart(number, slot);
    if (plan.kind === "stay") return plan.kind;
    if (number > 1) log(`boot attempt ${number}: previous attempts did not finish booting`);
    if (plan.nextSlot) {
      log(`slot ${plan.nextSlot.toUpperCase()} will be tried next if this attempt fails`);
    }
    return plan.kind;
  } catch (error) {
    log(`cannot count boot attempts: ${messageOf(error)}`);
    return "start";
  }
}

/**
 * Returns the boot loader that has started this machine. Without UEFI and without GRUB, there are
 * no boot variables, and so no slot.
 */
function bootloaderOf(cmdline: KernelCmdline): Bootloader {
  return isStartedByGrub(cmdline) ? new Grub(cmdline) : new SystemdBoot(efiVariables());
}

/** Time limit for reading the disk, because a disk that hangs must not prevent the reboot. */
const DISK_MS = 5_000;
const DISK_HANGS = "the disk did not respond within";

/** Shows why no release starts, for users at the console. */
async function logLastFailure(cmdline: KernelCmdline): Promise<void> {
  try {
    const failure = await withTimeLimit(bootloaderOf(cmdline).readFailure(), DISK_MS, DISK_HANGS);
    if (failure) log(`last failure before this boot: ${failure}`);
  } catch (error) {
    log(`cannot read the last failure: ${messageOf(error)}`);
  }
}

/** Seconds until the reboot, unless `panic=` is on the kernel command line. */
const DEFAULT_SECONDS = 10;

/**
 * Logs why the boot stopped, counts down and reboots. With `panic=0` it halts instead, so that the
 * console can be read. Never returns.
 */
async function stopBoot(error: unknown, cmdline: KernelCmdline): Promise<never> {
  const reason = messageOf(error);
  log(`boot stopped: ${reason}`);
  try {
    const bootloader = bootloaderOf(cmdline);
    const failure = encodeFailure(reason, bootloader.start()?.slot);
    await withTimeLimit(bootloader.writeFailure(failure), DISK_MS, DISK_HANGS);
  } catch {
    // Only the console has the reason.
  }
  const delay = panicSeconds(cmdline) ?? DEFAULT_SECONDS;
  if (delay === 0) return await halt("panic=0: halted");
  for (let seconds = Math.abs(delay); seconds > 0; seconds--) {
    log(`rebooting in ${seconds} seconds`);
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
  reboot("RESTART");
  return await new Promise(() => {});
}

/** Interval for feeding the watchdog, which resets the machine after 60 s or more. */
const FEED_MS = 10_000;

/**
 * Logs the reason and halts, while feeding the watchdog. Reboots after `ms` milliseconds if given.
 * Never returns.
 */
async function halt(reason: string, ms?: number): Promise<never> {
  log(reason);
  setInterval(armWatchdog, FEED_MS);
  if (ms !== undefined) setTimeout(() => reboot("RESTART"), ms);
  return await new Promise(() => {});
}
