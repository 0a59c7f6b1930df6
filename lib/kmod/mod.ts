/**
 * Finds the kernel modules for devices and the order in which to load them.
 *
 * Debian's kernel packages have no modules.dep. The image builder reads the `.modinfo` of each
 * module and writes an index, so the node needs no module tools.
 *
 * @module
 */

export interface ModuleEntry {
  /** Path in the module folder. */
  readonly file: string;
  /** Names of the modules that it depends on. */
  readonly depends: readonly string[];
  /** Modalias patterns of its devices, with `*`, `?` and `[…]` as in fnmatch(3). */
  readonly aliases: readonly string[];
  /** Loaded after all other drivers, so that their interfaces and disks keep their names. */
  readonly late?: true;
  /** The extensions that have its file. Absent if the root filesystem has it. */
  readonly extensions?: readonly string[];
}

/** The kernel modules of the image. */
export interface ModuleIndex {
  readonly modules: Readonly<Record<string, ModuleEntry>>;
  /** Modules for every node regardless of its devices, for example for containers and netfilter. */
  readonly always: readonly string[];
}

/** Returns a module's name as the kernel spells it, with `_` instead of `-`. */
export function moduleName(name: string): string {
  return name.replaceAll("-", "_");
}

/** Returns the name of the module in a file, which may be compressed. */
export function nameOfFile(path: string): string {
  return moduleName(path.replace(/^.*\/|\.ko(\.xz)?$/g, ""));
}

/**
 * Returns the modules to load for `names` once each, dependencies first.
 *
 * @throws {RangeError} when a module or a dependency is not in the index
 */
export function loadOrder(index: ModuleIndex, names: Iterable<string>): string[] {
  const order: string[] = [];
  const visited = new Set<string>();
  const visit = (name: string, wanted: string): void => {
    if (visited.has(name)) return;
    visited.add(name);
    const entry = index.modules[name];
    if (!entry) {
      throw new RangeError(`Cannot load module "${wanted}": the image has no "${name}"`);
    }
    for (const dependency of entry.depends) visit(moduleName(dependency), wanted);
    order.push(name);
  };
  for (const name of names) visit(moduleName(name), name);
  return order;
}

/** Network drivers of the same vendor whose order in the kernel's makefile is not alphabetical. */
const MAKEFILE_ORDER = [
  ...["tg3", "bnxt_en"],
  ...["e1000", "e1000e", "igb", "igc", "igbvf", "ixgbe", "ixgbevf", "i40e", "iavf", "ice"],
];

/**
 * Sorts drivers for loading. Network drivers are first, in the order in which a kernel starts
 * built-in drivers. The kernel numbers network interfaces in this order, so eth0 is the same
 * adapter as in Talos 0.9.
 */
export function driverOrder({ modules }: ModuleIndex, names: Iterable<string>): string[] {
  const key = (name: string): string => {
    const path = /\/drivers\/net\/(?!phy\/|mdio\/)(.*)$/.exec(modules[name]?.file ?? "")?.[1];
    if (path === undefined) return "~";
    const [vendor = ""] = /^ethernet\/[^/]+/.exec(path) ?? [];
    const rank = MAKEFILE_ORDER.indexOf(name);
    return `${vendor || path} ${String(rank < 0 ? 99 : rank).padStart(2, "0")} ${path}`;
  };
  return [...names].sort((a, b) => {
    const first = key(a);
    const second = key(b);
    return first < second ? -1 : first > second ? 1 : 0;
  });
}

/** Network cards whose driver counts as late, by vendor. A change would rename interfaces. */
const LATE_CARDS = Object.entries({
  "10EC": "8126",
  "14E4": "176[0-3]|181[9B]",
  "1924": "[028A]C03",
  "8086": "12D[1-58ACDE]|579[C-F]|57A[01]|57B[3-9A]",
}).map(([vendor, devices]) => new RegExp(`^pci:v0000${vendor}d0000(${devices})`));

/** Returns whether a driver is loaded after the others. The names of cards depend on that order. */
export function isLate({ modules }: ModuleIndex, name: string, modalias: string): boolean {
  return modules[name]?.late === true || LATE_CARDS.some((cards) => cards.test(modalias));
}

/**
 * Maximum size of the cache. It exceeds the kinds of devices that a machine has, but programs can
 * create devices without end.
 */
const MAX_MATCHES = 2_000;

/** Finds the modules for devices. */
export class AliasMatcher {
  readonly #byBus = new Map<string, Record<"alias" | "name" | "literal", string>[]>();
  /** Caches the matches, because a boot asks for each device several times. */
  readonly #matches = new Map<string, readonly string[]>();

  constructor(index: ModuleIndex) {
    for (const [name, { aliases }] of Object.entries(index.modules)) {
      for (const alias of aliases) {
        const bus = busOf(alias);
        const known = this.#byBus.get(bus);
        // The text from the bus to the first wildcard, such as vendor and device, is quick to find.
        const entry = { alias, name, literal: /:[^*?[]*/.exec(alias)?.[0] ?? "" };
        if (known) known.push(entry);
        else this.#byBus.set(bus, [entry]);
      }
    }
  }

  /** Returns the modules whose patterns match a device's modalias, in the order of the index. */
  match(modalias: string): readonly string[] {
    const known = this.#matches.get(modalias);
    if (known) return known;
    const candidates = this.#byBus.get(busOf(modalias)) ?? [];
    const fitting = candidates.filter(({ alias, literal }) =>
      modalias.includes(literal) && globFits(alias, modalias)
    );
    const names = [...new Set(fitting.map(({ name }) => name))];
    if (this.#matches.size < MAX_MATCHES) this.#matches.set(modalias, names);
    return names;
  }
}

/** Returns the bus in a modalias or a pattern. Patterns for ACPI devices begin with `acpi*:`. */
function busOf(alias: string): string {
  return alias.slice(0, alias.indexOf(":") + 1).replace("*", "");
}

/**
 * Whether `glob` matches `text`. Compiling thousands of patterns to regular expressions takes
 * seconds on a slow machine, and most differ from a device in their first characters.
 */
function globFits(glob: string, text: string): boolean {
  let at = 0;
  while (at < text.length && glob[at] !== "*" && glob[at] === text[at]) at++;
  if (at < glob.length && !"*?[".includes(glob.charAt(at))) return false;
  let star = -1;
  let retry = 0;
  for (let i = at; i < text.length;) {
    if (glob[at] === "*") {
      star = at++;
      retry = i;
      continue;
    }
    const width = widthThatFits(glob, at, text.charAt(i));
    if (width === 0 && star < 0) return false;
    at = width > 0 ? at + width : star + 1;
    i = width > 0 ? i + 1 : ++retry;
  }
  while (glob[at] === "*") at++;
  return at === glob.length;
}

/** Returns the length of the pattern element at `at` if it matches `char`, else 0. */
function widthThatFits(glob: string, at: number, char: string): number {
  if (glob[at] === "?" || (glob[at] === char && char !== "[")) return 1;
  if (glob[at] !== "[") return 0;
  const end = glob.indexOf("]", at) + 1;
  return new RegExp(glob.slice(at, end)).test(char) ? end - at : 0;
}
