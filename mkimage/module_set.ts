import { existsSync } from "node:fs";
import { join } from "node:path";
import {
  loadOrder,
  type ModuleEntry,
  type ModuleIndex,
  moduleName,
  nameOfFile,
} from "$lib/kmod/mod.ts";
import { run } from "./tools.ts";

export interface ModuleInfo {
  readonly depends: readonly string[];
  /** Names or aliases of modules that must be loaded first (soft dependencies). */
  readonly before: readonly string[];
  readonly aliases: readonly string[];
  /** Files in /lib/firmware that it may request. */
  readonly firmware: readonly string[];
}

/**
 * Parses the `.modinfo` section of a 64-bit little-endian module.
 *
 * @throws {SyntaxError} when `bytes` is not such an ELF file or has no such section
 */
export function parseModuleInfo(bytes: Uint8Array<ArrayBuffer>): ModuleInfo {
  const text = new TextDecoder().decode(section(bytes, ".modinfo"));
  const depends: string[] = [];
  const before: string[] = [];
  const aliases: string[] = [];
  const firmware: string[] = [];
  for (const entry of text.split("\0")) {
    const at = entry.indexOf("=");
    const value = entry.slice(at + 1);
    if (entry.startsWith("depends=")) depends.push(...value.split(",").filter((name) => name));
    if (entry.startsWith("softdep=")) {
      const names = /\bpre:\s*(.*?)\s*(?:post:|$)/.exec(value)?.[1] ?? "";
      before.push(...names.split(/\s+/).filter((name) => name));
    }
    if (entry.startsWith("alias=")) aliases.push(value);
    if (entry.startsWith("firmware=")) firmware.push(value);
  }
  return { depends, before, aliases, firmware };
}

/** Byte offsets in the file header and section headers of ELF64. */
const ELF = {
  sectionOffset: 0x28,
  sectionSize: 0x3a,
  sectionCount: 0x3c,
  nameTable: 0x3e,
  offset: 0x18,
  size: 0x20,
} as const;

/** Returns a section of an ELF file. @throws {SyntaxError} as `parseModuleInfo` */
export function section(bytes: Uint8Array<ArrayBuffer>, wanted: string): Uint8Array {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  if (bytes.length < 64 || view.getUint32(0) !== 0x7f454c46 || bytes[4] !== 2) {
    throw new SyntaxError("Cannot read module: it is not a 64-bit ELF file");
  }
  const start = Number(view.getBigUint64(ELF.sectionOffset, true));
  const step = view.getUint16(ELF.sectionSize, true);
  const count = view.getUint16(ELF.sectionCount, true);
  const range = (index: number) => {
    const header = start + index * step;
    const from = Number(view.getBigUint64(header + ELF.offset, true));
    return bytes.subarray(from, from + Number(view.getBigUint64(header + ELF.size, true)));
  };
  const names = range(view.getUint16(ELF.nameTable, true));
  for (let index = 0; index < count; index++) {
    const from = view.getUint32(start + index * step, true);
    const name = new TextDecoder().decode(names.subarray(from, names.indexOf(0, from)));
    if (name === wanted) return range(index);
  }
  throw new SyntaxError(`Cannot read module: it has no ${wanted} section`);
}

/** The modules of a kernel package. */
export interface KernelModules {
  readonly directory: string;
  /** Paths by name. A module that Debian has compressed gets this file when it is indexed. */
  readonly files: ReadonlyMap<string, string>;
  /** Modules that are part of the kernel image and have no file. */
  readonly builtin: ReadonlySet<string>;
}

/**
 * Returns the modules in the directory `/lib/modules/RELEASE` of a kernel package.
 *
 * @throws {Error} when its directory `kernel` has none. A kernel without modules lacks that one.
 */
export async function findModules(directory: string): Promise<KernelModules> {
  const files = new Map<string, string>();
  const walk = async (below: string): Promise<void> => {
    for await (const entry of Deno.readDir(join(directory, below))) {
      const path = join(below, entry.name.replace(/\.xz$/, ""));
      if (entry.isDirectory) await walk(path);
      else if (path.endsWith(".ko")) files.set(nameOfFile(path), path);
    }
  };
  const isModular = existsSync(join(directory, "kernel"));
  if (isModular) await walk("kernel");
  if (isModular && files.size === 0) {
    throw new Error(`Cannot find modules in ${directory}: no file ends with .ko or .ko.xz`);
  }
  const text = await Deno.readTextFile(join(directory, "modules.builtin"));
  const builtin = new Set(text.split("\n").filter((line) => line).map(nameOfFile));
  return { directory, files: new Map([...files].sort(([a], [b]) => a < b ? -1 : 1)), builtin };
}

/** Returns the modules of the only kernel in an unpacked package. */
export async function packageModules(directory: string): Promise<KernelModules> {
  const [release] = await Array.fromAsync(Deno.readDir(join(directory, "lib/modules")));
  return await findModules(join(directory, "lib/modules", release!.name));
}

/** Returns the firmware that built-in drivers may request, by driver. */
export async function builtinFirmware(
  { directory }: KernelModules,
): Promise<Map<string, Pick<ModuleInfo, "firmware">>> {
  const text = await Deno.readTextFile(join(directory, "modules.builtin.modinfo"));
  const found = text.split("\0").map((entry) => entry.split(".firmware=")).filter((one) => one[1]);
  const drivers = [...Map.groupBy(found, ([name]) => name!)];
  return new Map(drivers.map(([name, all]) => [name, { firmware: all.map((one) => one[1]!) }]));
}

/** Unpacks modules where necessary, and returns their metadata by name. */
export async function readModules(
  { directory, files }: KernelModules,
  names: Iterable<string>,
): Promise<Map<string, ModuleInfo>> {
  const paths = [...names].map((name) => join(directory, files.get(name)!));
  const packed = paths.filter((path) => !existsSync(path)).map((path) => `${path}.xz`);
  if (packed.length > 0) await run("xz", ["--decompress", "--keep", ...packed]);
  const infos = new Map<string, ModuleInfo>();
  for (const path of paths) infos.set(nameOfFile(path), parseModuleInfo(await Deno.readFile(path)));
  return infos;
}

/** Modules that others need without declaring or requesting them. */
const UNDECLARED: Readonly<Record<string, readonly string[]>> = {
  vfio_pci: ["vfio_iommu_type1"],
};

/**
 * Returns an index of the modules `names` and their dependencies, without those that this kernel
 * does not have. Modules in `always` are loaded on every node.
 */
export async function indexModules(
  kernel: KernelModules,
  names: readonly string[],
  always: readonly string[],
): Promise<ModuleIndex> {
  const modules: Record<string, ModuleEntry> = {};
  const ciphers = await cipherAliases(kernel);
  for (let wanted = names.map(moduleName); wanted.length > 0;) {
    const added = new Set(wanted.filter((name) => !modules[name] && kernel.files.has(name)));
    for (const [name, info] of await readModules(kernel, added)) {
      const before = [...info.before, ...UNDECLARED[name] ?? []].map((alias) =>
        ciphers.get(alias) ?? moduleName(alias)
      );
      const depends = [
        ...info.depends.map(moduleName).filter((needed) => !kernel.builtin.has(needed)),
        ...before.filter((needed) => kernel.files.has(needed)),
      ];
      const file = kernel.files.get(name)!;
      modules[name] = { file, depends, aliases: info.aliases.filter(isDevice) };
    }
    wanted = [...added].flatMap((name) => modules[name]!.depends);
  }
  const present = always.map(moduleName).filter((name) => modules[name]);
  const sorted = Object.fromEntries(
    Object.entries(modules).sort(([a], [b]) => a < b ? -1 : 1),
  );
  return { modules: sorted, always: [...new Set(present)] };
}

/** Returns the generic module for each algorithm that other modules request from the crypto API. */
async function cipherAliases(kernel: KernelModules): Promise<Map<string, string>> {
  const ciphers = [...kernel.files].filter(([, file]) => file.startsWith("kernel/crypto/"));
  const infos = await readModules(kernel, ciphers.map(([name]) => name));
  return new Map([...infos].flatMap(([name, { aliases }]) => aliases.map((one) => [one, name])));
}

const BUSES = [
  ...["pci", "virtio", "acpi", "acpi*", "mmc", "usb", "hid", "input", "dmi", "vmbus", "xen", "of"],
  ...["platform", "mdio", "sdio", "scsi", "cpu", "i2c", "rtc", "serio", "nvme", "ishtp", "pnp"],
  ...["wmi", "mei", "tee", "ssb", "bcma", "auxiliary"],
];

/** Returns whether an alias matches devices. Such aliases start with the name of a bus. */
function isDevice(alias: string): boolean {
  return BUSES.some((bus) => alias.startsWith(`${bus}:`));
}

/** Options that prevent modules from creating default devices. */
const OPTIONS: Readonly<Record<string, string>> = {
  bonding: "max_bonds=0",
  dummy: "numdummies=0",
  ifb: "numifbs=0",
};

/**
 * Returns the index for `components/modprobe`, which loads the modules that the kernel requests.
 * Each line has a pattern for names and the files to load, separated by tabs. A built-in module has
 * no files, so that modprobe succeeds for add-ons that run it.
 */
export async function requestIndex(kernel: KernelModules, index: ModuleIndex): Promise<string> {
  const lines = [...kernel.builtin];
  for (const [name, info] of await readModules(kernel, Object.keys(index.modules))) {
    const files = loadOrder(index, [name]).map((needed) => {
      const options = OPTIONS[needed];
      return index.modules[needed]!.file + (options === undefined ? "" : ` ${options}`);
    });
    // machined loads the drivers of devices. For a PHY that is too late: it gets a generic driver.
    const aliases = info.aliases.filter((alias) => !isDevice(alias) || alias.startsWith("mdio:"));
    const requests = [name, ...aliases.map(moduleName)];
    for (const request of new Set(requests)) lines.push([request, ...files].join("\t"));
  }
  return lines.sort().map((line) => `${line}\n`).join("");
}

/**
 * Returns the files of `names` in load order, dependencies first. Ignores names that the index does
 * not have.
 */
export function orderedFiles(index: ModuleIndex, names: readonly string[]): string[] {
  const present = names.map(moduleName).filter((name) => index.modules[name]);
  return loadOrder(index, present).map((name) => index.modules[name]!.file);
}
