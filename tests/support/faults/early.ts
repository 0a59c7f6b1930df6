/**
 * Early boot stage of a signed and complete release that does not boot. The file /fault in its
 * initramfs selects the fault.
 *
 * @module
 */
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { roleCommand } from "$lib/role/mod.ts";
import { hasUefi } from "$ffi/efi_variable.ts";
import { execve } from "$ffi/process.ts";
import { bindMount } from "$ffi/mount.ts";
import { Watchdog } from "$ffi/watchdog.ts";
import { loadEarlyModules, log, openConsole } from "../../../cmd/init/kernel.ts";
import { mountPseudo, openImage, switchRoot } from "../../../cmd/init/rootfs.ts";
import { countBootAttempt } from "../../../cmd/init/main.ts";

/** The available faults. */
export type Fault = "earlySpin" | "blockedLoop" | "noContainerd";

/** Mount point of the new root filesystem. */
const NEW_ROOT = "/root";
/** Script that blocks machined's event loop. The runtime loads it before machined. */
const BLOCK = "/run/block.js";
/** Long enough for machined to feed the watchdog first. */
const BLOCK_AFTER_MS = 20_000;

/** Runs the normal early boot stage up to the fault. */
export async function main(): Promise<void> {
  const fault = (await Deno.readTextFile("/fault")) as Fault;
  mountPseudo();
  openConsole();
  const cmdline = KernelCmdline.parse((await Deno.readTextFile("/proc/cmdline")).trim());
  const uefi = await hasUefi();
  await loadEarlyModules(cmdline, uefi);
  countBootAttempt(cmdline, uefi);
  if (fault === "earlySpin") spin();
  await openImage({ cmdline, target: NEW_ROOT });
  const { path, args, env } = roleCommand("machined");
  switchRoot(NEW_ROOT, path);
  if (fault === "noContainerd") bindMount("/dev/null", "/usr/bin/containerd");
  const preload = fault === "blockedLoop" ? [blocker()] : [];
  execve(path, [path, ...args.slice(0, 1), ...preload, ...args.slice(1)], env);
}

/**
 * Loops forever, so that only the watchdog can reset the machine. Sets a short watchdog timeout.
 */
function spin(): never {
  {
    using watchdog = Watchdog.arm();
    watchdog.setTimeout(10);
  }
  log("the early stage spins on purpose");
  for (;;);
}

function blocker(): string {
  const line = "<6>[talos] machined's loop is blocked on purpose\\n";
  const block = `Deno.writeTextFileSync("/dev/kmsg", "${line}"); for (;;);`;
  Deno.writeTextFileSync(BLOCK, `setTimeout(() => { ${block} }, ${BLOCK_AFTER_MS});\n`);
  return `--preload=${BLOCK}`;
}
