import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { KernelModules } from "./modules.ts";

Deno.test("KernelModules.load() loads dependencies first, skips built-in modules and continues after an error", async () => {
  await using folder = await tempDir();
  const entry = (name: string, ...depends: string[]) => ({
    [name]: { file: `${name}.ko`, depends, aliases: [] },
  });
  const index = {
    modules: { ...entry("isofs", "cdrom"), ...entry("cdrom"), ...entry("sr_mod", "cdrom") },
    always: [],
  };
  await Deno.writeTextFile(`${folder.path}/index.json`, JSON.stringify(index));
  const loaded: string[] = [];
  const log: string[] = [];
  const modules = new KernelModules({
    directory: folder.path,
    loader: {
      loadModule(path) {
        if (path.endsWith("isofs.ko")) throw new Error("EPERM");
        return loaded.push(path.slice(folder.path.length + 1)) > 0;
      },
    },
    log: (line) => log.push(line),
  });
  await modules.load(["isofs", "sr-mod", "vfat"], new AbortController().signal);
  assert.deepEqual(loaded, ["cdrom.ko", "sr_mod.ko"]);
  assert.deepEqual(log, ["cannot load kernel module isofs: EPERM"]);
});

function showDisk(uevent: string): void {
  Deno.writeTextFileSync(uevent, "MODALIAS=vmbus:d96361baa104294db60572e2ffb1dc7f\n");
}

Deno.test("KernelModules.loadDrivers() loads the drivers of devices that another driver has found", async () => {
  await using folder = await tempDir();
  const addDevice = async (bus: string, modalias: string) => {
    const device = `${folder.path}/buses/${bus}/devices/0`;
    await Deno.mkdir(device, { recursive: true });
    await Deno.writeTextFile(`${device}/uevent`, `MODALIAS=${modalias}\n`);
  };
  await addDevice("acpi", "acpi:VMBUS:");
  await addDevice("vmbus", "");
  const modules = {
    hub: { file: "hub.ko", depends: [], aliases: ["acpi*:VMBUS:*"] },
    disk: { file: "disk.ko", depends: [], aliases: ["vmbus:d96*"] },
  };
  await Deno.writeTextFile(`${folder.path}/index.json`, JSON.stringify({ modules, always: [] }));
  const loaded: string[] = [];
  const kernel = new KernelModules({
    directory: folder.path,
    buses: `${folder.path}/buses`,
    loader: {
      loadModule(path) {
        loaded.push(path.slice(folder.path.length + 1));
        if (path.endsWith("hub.ko")) showDisk(`${folder.path}/buses/vmbus/devices/0/uevent`);
        return true;
      },
    },
    log: (line) => assert.fail(line),
  });
  await kernel.loadDrivers(new AbortController().signal);
  assert.deepEqual(loaded, ["hub.ko", "disk.ko"]);
  await kernel.loadDrivers(new AbortController().signal);
  assert.equal(loaded.length, 2);
});

Deno.test("KernelModules.loadDriver() loads the drivers of a device once, unless they are blacklisted", async () => {
  await using folder = await tempDir();
  const modules = {
    usbserial: { file: "usbserial.ko", depends: [], aliases: [] },
    cp210x: { file: "cp210x.ko", depends: ["usbserial"], aliases: ["usb:v10C4pEA60d*"] },
    hub: { file: "hub.ko", depends: [], aliases: ["usb:v1D6B*"] },
  };
  await Deno.writeTextFile(`${folder.path}/index.json`, JSON.stringify({ modules, always: [] }));
  const loaded: string[] = [];
  const kernel = new KernelModules({
    directory: folder.path,
    cmdline: KernelCmdline.parse("modprobe.blacklist=hub"),
    loader: { loadModule: (path) => loaded.push(path.slice(folder.path.length + 1)) > 0 },
    log: (line) => assert.fail(line),
  });
  const { signal } = new AbortController();
  for (const modalias of ["usb:v10C4pEA60d0100", "usb:v10C4pEA60d0100", "usb:v1D6Bp0002d0618"]) {
    await kernel.loadDriver(modalias, signal);
  }
  assert.deepEqual(loaded, ["usbserial.ko", "cp210x.ko"]);
});

Deno.test("KernelModules.loadDrivers() loads network drivers in the order of Talos 0.9", async () => {
  await using folder = await tempDir();
  const modules: Record<string, unknown> = {};
  for (const [i, vendor] of ["intel", "broadcom", "realtek", "amd"].entries()) {
    const file = `kernel/drivers/net/ethernet/${vendor}/${vendor}.ko`;
    modules[vendor] = { file, depends: [], aliases: [`pci:${vendor}*`] };
    const device = `${folder.path}/buses/pci/devices/${i}`;
    await Deno.mkdir(device, { recursive: true });
    await Deno.writeTextFile(`${device}/uevent`, `MODALIAS=pci:${vendor}\n`);
  }
  await Deno.writeTextFile(`${folder.path}/index.json`, JSON.stringify({ modules, always: [] }));
  const loaded: string[] = [];
  const kernel = new KernelModules({
    directory: folder.path,
    buses: `${folder.path}/buses`,
    loader: { loadModule: (path) => loaded.push(/(\w+)\.ko$/.exec(path)![1]!) > 0 },
    log: (line) => assert.fail(line),
  });
  await kernel.loadDrivers(new AbortController().signal);
  assert.deepEqual(loaded, ["amd", "broadcom", "intel", "realtek"]);
});

Deno.test("KernelModules.loadDrivers() loads late drivers last, so that cards keep their names", async () => {
  await using folder = await tempDir();
  const addDevice = (modalias: string) => {
    const device = `${folder.path}/buses/all/devices/${modalias}`;
    Deno.mkdirSync(device, { recursive: true });
    Deno.writeTextFileSync(`${device}/uevent`, `MODALIAS=${modalias}\n`);
  };
  const driver = (path: string, alias: string) => (
    { file: `kernel/drivers/${path}.ko`, depends: [], aliases: [alias] }
  );
  const modules = {
    bnx2: { ...driver("net/ethernet/broadcom/bnx2", "pci:v000014E4*"), late: true },
    e1000e: driver("net/ethernet/intel/e1000e", "pci:v00008086*"),
    r8169: driver("net/ethernet/realtek/r8169", "pci:v000010EC*"),
    hub: driver("usb/hub", "pci:hub"),
    r8152: driver("net/usb/r8152", "usb:card"),
  };
  // Linux 6.1 has e1000e, but not for this card.
  ["pci:v000014E4d00001639", "pci:v00008086d000057A0", "pci:v000010ECd00008168", "pci:hub"]
    .forEach(addDevice);
  await Deno.writeTextFile(`${folder.path}/index.json`, JSON.stringify({ modules, always: [] }));
  const loaded: string[] = [];
  const loadModule = (path: string) => {
    if (path.endsWith("hub.ko")) addDevice("usb:card");
    return loaded.push(/(\w+)\.ko$/.exec(path)![1]!) > 0;
  };
  await new KernelModules({
    directory: folder.path,
    buses: `${folder.path}/buses`,
    loader: { loadModule },
    log: (line) => assert.fail(line),
  }).loadDrivers(new AbortController().signal);
  assert.deepEqual(loaded, ["r8169", "hub", "r8152", "bnx2", "e1000e"]);
});

Deno.test("KernelModules has only the modules of the extensions that are mounted", async () => {
  await using folder = await tempDir();
  const driver = (name: string) => ({
    [name]: { file: `${name}.ko`, depends: [], aliases: ["pci:card"], extensions: [name] },
  });
  const index = { modules: { ...driver("amdgpu"), ...driver("i915") }, always: [] };
  await Deno.writeTextFile(`${folder.path}/index.json`, JSON.stringify(index));
  const modules = new KernelModules({
    directory: folder.path,
    loader: { loadModule: () => true },
    layers: ["i915"],
    log: (line) => assert.fail(line),
  });
  assert.deepEqual((await modules.driversOf("pci:card")).map(({ name }) => name), ["i915"]);
  await assert.rejects(
    modules.loadWith("amdgpu", "", new AbortController().signal),
    /it is part of the extension amdgpu, which is not installed/,
  );
});
