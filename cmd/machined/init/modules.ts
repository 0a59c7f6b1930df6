/**
 * Loads kernel modules: drivers for the found devices, then those that each node needs. For all
 * others, the kernel runs modprobe.
 */
import { loadModule, readKernelFile } from "$ffi/kernel.ts";
import { modaliases } from "$ffi/modalias.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { isBlacklisted, withArguments } from "$lib/kmod/arguments.ts";
import {
  AliasMatcher,
  driverOrder,
  isLate,
  loadOrder,
  type ModuleIndex,
  moduleName,
  nameOfFile,
} from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Task } from "./sequencer.ts";

export interface ModuleLoader {
  /**
   * Loads a module file. Returns false if it is already loaded. Throws if the kernel rejects it.
   */
  loadModule(path: string, parameters?: string): boolean | Promise<boolean>;
}

/** After this time the boot continues without a driver that is still starting its devices. */
const LOAD_MS = 5 * 60_000;

/** Returns the loader of the running kernel, which applies the kernel arguments. */
export function kernelLoader(cmdline: KernelCmdline, log: (line: string) => void): ModuleLoader {
  const load = withArguments(loadModule, cmdline, log);
  return {
    async loadModule(path, parameters) {
      // The kernel would notice this only after it has read the file and checked its signature.
      if (readKernelFile(`/sys/module/${nameOfFile(path)}/initstate`) === "live") return false;
      return await withTimeLimit(load(path, parameters), LOAD_MS, "loading timed out after");
    },
  };
}

/**
 * Drivers that find their devices, such as USB network cards and SD cards, some time after they
 * were loaded.
 */
const SLOW_BUS = /^([xeou]hci|sdhci|hv_vmbus)/;
const SLOW_BUS_MS = 1_000;

/** The modules of the running image. */
export class KernelModules {
  /** Whether `loadDrivers` has ended once. */
  hasLoadedDrivers = false;
  readonly #directory: string;
  readonly #loader: ModuleLoader;
  readonly #log: (line: string) => void;
  readonly #buses: string;
  readonly #cmdline: KernelCmdline;
  readonly #layers: readonly string[];
  /** Drivers that were loaded or refused. */
  readonly #drivers = new Set<string>();
  /** The modules of extensions that the node does not run, with the names of these. */
  readonly #absent = new Map<string, readonly string[]>();
  #index: ModuleIndex | undefined;
  #matcher: AliasMatcher | undefined;

  constructor(deps: {
    readonly directory: string;
    readonly loader: ModuleLoader;
    readonly log: (line: string) => void;
    /** Default: empty. */
    readonly cmdline?: KernelCmdline;
    /** The extensions whose layers are mounted. Default: none. */
    readonly layers?: readonly string[];
    /** Default: `/sys/bus` */
    readonly buses?: string;
  }) {
    this.#directory = deps.directory;
    this.#loader = deps.loader;
    this.#log = deps.log;
    this.#cmdline = deps.cmdline ?? new KernelCmdline([]);
    this.#layers = deps.layers ?? [];
    this.#buses = deps.buses ?? "/sys/bus";
  }

  /**
   * Loads the drivers for all devices. Repeats, because a new driver can make more devices appear.
   */
  async loadDrivers(signal: AbortSignal): Promise<void> {
    for (;;) {
      const names = await this.#loadFor(modaliases(this.#buses), signal);
      if (names.size === 0) break;
      if ([...names].some((name) => SLOW_BUS.test(name))) {
        await new Promise((resolve) => setTimeout(resolve, SLOW_BUS_MS));
      }
    }
    this.hasLoadedDrivers = true;
  }

  /** Returns the drivers that the image has for a device. */
  async driversOf(modalias: string): Promise<{ name: string; isBlacklisted: boolean }[]> {
    this.#matcher ??= new AliasMatcher(await this.#read());
    return this.#matcher.match(modalias)
      .map((name) => ({ name, isBlacklisted: isBlacklisted(this.#cmdline, name) }));
  }

  /** Returns false if all drivers are part of the kernel. `driversOf` does not know those. */
  async hasModules(): Promise<boolean> {
    return Object.keys((await this.#read()).modules).length > 0;
  }

  /** Loads the drivers for a device that was attached after the boot. */
  async loadDriver(modalias: string, signal: AbortSignal): Promise<void> {
    while ((await this.#loadFor([modalias], signal)).size > 0);
  }

  /**
   * Loads drivers for these devices that earlier calls have not tried: the late ones only if there
   * are no others. Returns their names.
   */
  async #loadFor(aliases: readonly string[], signal: AbortSignal): Promise<ReadonlySet<string>> {
    const index = await this.#read();
    const matcher = this.#matcher ??= new AliasMatcher(index);
    const found = aliases.flatMap((alias) => matcher.match(alias).map((name) => ({ name, alias })))
      .filter(({ name }) => !this.#drivers.has(name) && !isBlacklisted(this.#cmdline, name));
    const first = found.filter(({ name, alias }) => !isLate(index, name, alias));
    const names = new Set((first.length > 0 ? first : found).map(({ name }) => name));
    for (const name of names) this.#drivers.add(name);
    if (names.size === 0) return names;
    await this.#load(driverOrder(index, names), signal);
    return names;
  }

  /** Loads the modules that each node needs although no device or program requests them. */
  async loadAlways(signal: AbortSignal): Promise<void> {
    await this.#load((await this.#read()).always, signal);
  }

  /** Loads `names` after their dependencies. Skips built-in modules. */
  async load(names: readonly string[], signal: AbortSignal): Promise<void> {
    const { modules } = await this.#read();
    await this.#load(names.filter((name) => Object.hasOwn(modules, moduleName(name))), signal);
  }

  /**
   * Loads a module with parameters. Returns false if it is built in or already loaded.
   * @throws {Error} if the image lacks it, or the kernel rejects it
   */
  async loadWith(name: string, parameters: string, signal: AbortSignal): Promise<boolean> {
    const { modules } = await this.#read();
    const entry = Object.hasOwn(modules, name) ? modules[name] : undefined;
    if (entry) {
      await this.#load(entry.depends, signal);
      return this.#loader.loadModule(`${this.#directory}/${entry.file}`, parameters);
    }
    const extensions = this.#absent.get(name);
    if (extensions) {
      throw new Error(
        `it is part of the extension ${extensions.join(" or ")}, which is not installed on this ` +
          "node; add the extension to machine.install.extensions and upgrade the node",
      );
    }
    const builtIn = await Deno.readTextFile(`${this.#directory}/modules.builtin`);
    if (moduleName(builtIn).includes(`/${name}.ko\n`)) return false;
    throw new Error(
      "this release does not include the module and cannot load modules built for Talos",
    );
  }

  async #read(): Promise<ModuleIndex> {
    return this.#index ??= await this.#readPresent();
  }

  /** Reads the index, which lists the modules of all extensions, without the absent ones. */
  async #readPresent(): Promise<ModuleIndex> {
    const index: ModuleIndex = JSON.parse(await Deno.readTextFile(`${this.#directory}/index.json`));
    const modules = { ...index.modules };
    for (const [name, { extensions }] of Object.entries(modules)) {
      if (!extensions || extensions.some((extension) => this.#layers.includes(extension))) continue;
      this.#absent.set(name, extensions);
      delete modules[name];
    }
    return { ...index, modules };
  }

  /** Loads modules. Logs a module that the kernel rejects, and continues. */
  async #load(names: Iterable<string>, signal: AbortSignal): Promise<void> {
    const index = await this.#read();
    for (const name of loadOrder(index, names)) {
      signal.throwIfAborted();
      try {
        const file = `${this.#directory}/${index.modules[name]?.file}`;
        await this.#loader.loadModule(file);
      } catch (error) {
        const reason = messageOf(error);
        this.#log(`cannot load kernel module ${name}: ${reason}`);
      }
    }
  }
}

/** Loads the drivers for the devices of the machine. */
export function loadDrivers(deps: { modules: KernelModules }): Task {
  return { name: "loadDrivers", run: (signal) => deps.modules.loadDrivers(signal) };
}

/** Loads the modules that each node needs. */
export function loadKernelModules(deps: { modules: KernelModules }): Task {
  return { name: "loadKernelModules", run: (signal) => deps.modules.loadAlways(signal) };
}
