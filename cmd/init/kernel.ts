/** The kernel log, the watchdog and the kernel modules of the early boot stage. */
import { Fd, O } from "$ffi/fd.ts";
import { loadModule } from "$ffi/kernel.ts";
import { modaliases } from "$ffi/modalias.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { isBlacklisted, withArguments } from "$lib/kmod/arguments.ts";
import { AliasMatcher, loadOrder, type ModuleIndex, nameOfFile } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

const encoder = new TextEncoder();

/** Rate limit for writes from user space. The default drops messages. */
const DEVKMSG = "/proc/sys/kernel/printk_devkmsg";

/**
 * Opens the console of the mounted /dev as file descriptors 0 to 2, replacing those of the
 * initramfs, and turns off the rate limit of the kernel log.
 */
export function openConsole(): void {
  using device = Fd.open("/dev/console", O.RDWR | O.NOCTTY);
  for (const fd of [0, 1, 2]) device.dup2(fd);
  // The setting is read-only if `printk.devkmsg=on` is on the kernel command line.
  if (Deno.readTextFileSync(DEVKMSG).trim() !== "on") Deno.writeTextFileSync(DEVKMSG, "on\n");
}

/**
 * Writes a line to the kernel log, or to the console if /dev could not be mounted. The newline is
 * needed: without it the record shows only after the next one.
 */
export function log(line: string, path = "/dev/kmsg"): void {
  try {
    using kmsg = Fd.open(path, O.WRONLY);
    kmsg.write(encoder.encode(`<6>[talos] ${line}\n`));
  } catch {
    logToConsole(line);
  }
}

/** Writes to standard error, which the kernel has connected to the console. */
function logToConsole(line: string): void {
  try {
    Deno.stderr.writeSync(encoder.encode(`[talos] ${line}\n`));
  } catch {
    // The machine has no console. An error here would end PID 1.
  }
}

/**
 * Arms or feeds the hardware watchdog, if there is one. Closing the device does not disarm it
 * (`nowayout`). Returns whether there is one.
 */
export function armWatchdog(): boolean {
  try {
    using device = Fd.open("/dev/watchdog", O.WRONLY);
    device.write(new Uint8Array([0]));
    return true;
  } catch {
    // No watchdog device. machined logs whether the machine has one.
    return false;
  }
}

const DIRECTORY = "/lib/modules/early";

/**
 * Default parameters. `nowayout` keeps the watchdog armed when its device is closed. Real machines
 * get more time, because the drivers of this stage wait for disks, for minutes if one is broken.
 */
const PARAMETERS: Readonly<Record<string, string>> = {
  i6300esb: "nowayout=1 heartbeat=60",
  wdat_wdt: "timeout=300",
  hpwdt: "timeout=300 pretimeout=0",
  sp5100_tco: "heartbeat=300",
  iTCO_wdt: "heartbeat=300",
};

/** The kernel refuses this module if UEFI did not start the machine. */
const NEEDS_UEFI = "efivarfs.ko";

/**
 * Loads the kernel modules in the order given by the image, watchdog drivers first, so that the
 * watchdog covers the loading of all others. Logs a module that the kernel refuses, and continues.
 */
export async function loadEarlyModules(cmdline: KernelCmdline, uefi: boolean): Promise<void> {
  const loadFile = withArguments(loadModule, cmdline, log);
  const load = async (file: string): Promise<void> => {
    const name = nameOfFile(file);
    if (isBlacklisted(cmdline, name)) return;
    await loadFile(`${DIRECTORY}/${file}`, PARAMETERS[name])
      .catch((error) => log(`cannot load kernel module ${name}: ${messageOf(error)}`));
  };
  const order: string[] = JSON.parse(await Deno.readTextFile(`${DIRECTORY}/order.json`));
  const others = order.findIndex((file) => !/watchdog|i6300esb/.test(file));
  for (const file of order.slice(0, others)) await load(file);
  if (!armWatchdog()) await findWatchdog(load);
  tolerateStalls();
  for (const file of order.slice(others)) if (uefi || file !== NEEDS_UEFI) await load(file);
}

/**
 * Undoes the kernel argument that turns an RCU stall into a panic. From here on, a stall may be
 * harmless: slow drivers, slow consoles and busy hypervisors cause them.
 */
function tolerateStalls(): void {
  try {
    Deno.writeTextFileSync("/proc/sys/kernel/panic_on_rcu_stall", "0");
  } catch (error) {
    log(`cannot turn off kernel.panic_on_rcu_stall: ${messageOf(error)}`);
  }
}

/** Loads the watchdog drivers that have a device on this machine, until one of them works. */
async function findWatchdog(load: (file: string) => Promise<void>): Promise<void> {
  const index: ModuleIndex = JSON.parse(await Deno.readTextFile(`${DIRECTORY}/watchdogs.json`));
  const matcher = new AliasMatcher(index);
  const scan = () => modaliases().flatMap((alias) => matcher.match(alias));
  let present = scan();
  for (const name of index.always) {
    if (!present.includes(name)) continue;
    for (const needed of loadOrder(index, [name])) {
      await load(index.modules[needed]!.file.replace(/.*\//, ""));
    }
    if (armWatchdog()) return log(`the ${name} watchdog is active during boot`);
    present = scan();
  }
}
