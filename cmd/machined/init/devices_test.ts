import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { driverProblems } from "./devices.ts";
import { KernelModules } from "./modules.ts";

/** The PCI class, the ID, and further lines of `uevent` or files, by address. */
const DEVICES: Record<string, readonly [string, string, Record<string, string>?]> = {
  card: ["20000", "19EE:4000"],
  raid: ["10400", "9005:0503"],
  failed: ["20000", "8086:10FB"],
  working: ["20000", "8086:10FB", { uevent: "DRIVER=ixgbe\n" }],
  wifi: ["28000", "8086:54F0"],
  ide: ["10185", "197B:2368"],
  graphics: ["30000", "1234:1111"],
  blacklisted: ["C0400", "10DF:F400"],
  reserved: ["20000", "8086:10FB", { driver_override: "vfio-pci\n" }],
  virtual: ["20000", "8086:10ED", { "physfn/uevent": "DRIVER=ixgbe\n" }],
};

Deno.test("driverProblems() names the disk controllers and cards that should have a driver", async () => {
  await using folder = await tempDir();
  const directory = `${folder.path}/buses/pci/devices`;
  for (const [address, [kind, id, more]] of Object.entries(DEVICES)) {
    await Deno.mkdir(`${directory}/${address}/physfn`, { recursive: true });
    const uevent = `${more?.uevent ?? ""}PCI_CLASS=${kind}\nPCI_ID=${id}\nMODALIAS=pci:${id}\n`;
    for (const [name, text] of Object.entries({ driver_override: "(null)\n", ...more, uevent })) {
      await Deno.writeTextFile(`${directory}/${address}/${name}`, text);
    }
  }
  const entry = (alias: string) => ({ file: "x.ko", depends: [], aliases: [alias] });
  const index = { modules: { ixgbe: entry("pci:8086:10FB"), lpfc: entry("pci:10DF:*") } };
  await Deno.writeTextFile(`${folder.path}/index.json`, JSON.stringify(index));
  const modules = new KernelModules({
    directory: folder.path,
    buses: `${folder.path}/buses`,
    cmdline: KernelCmdline.parse("modprobe.blacklist=lpfc"),
    loader: { loadModule: () => true },
    log: (line) => assert.fail(line),
  });
  assert.deepEqual(await driverProblems(modules, directory), [], "before the drivers are loaded");
  await modules.loadDrivers(new AbortController().signal);
  const problems = await driverProblems(modules, directory);
  assert.deepEqual(problems.map(({ code, detail }) => `${code}: ${detail}`).sort(), [
    "hardware.driverFailed: the ixgbe driver failed to initialize the network interface " +
    "8086:10fb at failed",
    "hardware.noDriver: the image has no driver for the disk controller 9005:0503 at raid",
    "hardware.noDriver: the image has no driver for the network interface 19ee:4000 at card",
  ]);
  assert.deepEqual(await driverProblems(modules, `${folder.path}/missing`), []);
});

Deno.test("driverProblems() does not claim that a built-in driver is missing", async () => {
  await using folder = await tempDir();
  const directory = `${folder.path}/buses/pci/devices`;
  await Deno.mkdir(`${directory}/card`, { recursive: true });
  await Deno.writeTextFile(`${directory}/card/uevent`, "PCI_CLASS=20000\nPCI_ID=8086:10FB\n");
  await Deno.writeTextFile(`${folder.path}/index.json`, '{"modules":{},"always":[]}');
  const modules = new KernelModules({
    directory: folder.path,
    buses: `${folder.path}/buses`,
    loader: { loadModule: () => assert.fail() },
    log: (line) => assert.fail(line),
  });
  await modules.loadDrivers(new AbortController().signal);
  assert.deepEqual((await driverProblems(modules, directory)).map(({ detail }) => detail), [
    "no built-in driver has initialized the network interface 8086:10fb at card",
  ]);
});
