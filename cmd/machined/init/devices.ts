/** Finds disk controllers and network cards that have no driver. */
import { weak } from "$lib/cosi/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { type ProblemCheck, Service } from "$lib/resources/mod.ts";
import type { KernelModules } from "./modules.ts";

type Modules = Pick<KernelModules, "hasLoadedDrivers" | "hasModules" | "driversOf">;

/** SCSI, RAID, SATA, SAS, NVMe, UFS and Fibre Channel. Unused IDE controllers are common. */
const DISK_CLASS = /^(10[046-9]|C04)..$/;
/** Ethernet. Many small PCs also have Wi-Fi, which a node does not use. */
const NETWORK_CLASS = /^200..$/;

/** Returns the check of the PCI devices. */
export function driverCheck(modules: Modules): ProblemCheck {
  return {
    name: "hardware.DriverCheckController",
    // It starts when the drivers are loaded.
    inputs: [weak(Service, "timed")],
    periodMs: { failing: 60_000, healthy: 10 * 60_000 },
    find: () => driverProblems(modules),
  };
}

/** Returns a problem for each device without a driver, unless the user wants it that way. */
export async function driverProblems(
  modules: Modules,
  directory = "/sys/bus/pci/devices",
): Promise<Problem[]> {
  if (!modules.hasLoadedDrivers) return [];
  const problems: Problem[] = [];
  // Some virtual machines have no PCI bus.
  for (const { name } of await Array.fromAsync(Deno.readDir(directory)).catch(() => [])) {
    const read = (file: string) =>
      Deno.readTextFile(`${directory}/${name}/${file}`).catch(() => "");
    const event = await read("uevent");
    const field = (key: string) => RegExp(`^${key}=(.*)$`, "m").exec(event)?.[1] ?? "";
    const isCard = NETWORK_CLASS.test(field("PCI_CLASS"));
    if (field("DRIVER") !== "" || !(isCard || DISK_CLASS.test(field("PCI_CLASS")))) continue;
    // Virtual functions and reserved devices are meant for pods and virtual machines.
    if (await read("physfn/uevent") !== "" || /^\w/.test(await read("driver_override"))) continue;
    const drivers = await modules.driversOf(field("MODALIAS"));
    if (drivers.some(({ isBlacklisted }) => isBlacklisted)) continue;
    const kind = isCard ? "network interface" : "disk controller";
    const id = field("PCI_ID").toLowerCase();
    const device = `the ${kind} ${id} at ${name}`;
    const names = drivers.map((driver) => driver.name).join(" or ");
    const missing = await modules.hasModules()
      ? "the image has no driver for"
      : "no built-in driver has initialized";
    problems.push({
      code: names ? "hardware.driverFailed" : "hardware.noDriver",
      subject: id,
      detail: names ? `the ${names} driver failed to initialize ${device}` : `${missing} ${device}`,
      explains: isCard ? ["network.noAdapter"] : [],
    });
  }
  return problems;
}
