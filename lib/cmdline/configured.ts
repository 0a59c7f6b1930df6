/**
 * Separates the kernel arguments that a configuration added from those that a node inherited: the
 * defaults, those from boot media, and those of unknown origin.
 *
 * The record is part of the command line, so it belongs to one boot slot. It follows rollbacks,
 * outlives STATE and META, and is preserved by releases that don't know about it.
 */
import { defaultArguments, KernelCmdline, platform } from "./mod.ts";

/** The arguments after this one were added by the configuration. */
export const CONFIGURED_MARKER = "talos.args.configured";
/** Holds an inherited console while the configuration's consoles replace it. */
const REPLACED_CONSOLE = "talos.args.replaced";

/** A command line's arguments by origin, each formatted as for the kernel. */
export interface ArgumentOrigins {
  readonly inherited: readonly string[];
  readonly added: readonly string[];
}

/** Splits entries that hold several arguments, and normalizes their quotes. */
export function splitArguments(entries: readonly string[]): string[] {
  return KernelCmdline.parse(entries.join(" ")).args.map((one) => `${new KernelCmdline([one])}`);
}

export function keyOf(argument: string): string {
  return argument.replace(/^"/, "").split("=")[0]!;
}

function isConsole(argument: string): boolean {
  return keyOf(argument) === "console";
}

/** Reads the record in a command line. Without one, all arguments are inherited. */
export function argumentOrigins(entries: readonly string[]): ArgumentOrigins {
  const all = splitArguments(entries);
  const at = all.includes(CONFIGURED_MARKER) ? all.indexOf(CONFIGURED_MARKER) : all.length;
  const inherited = all.slice(0, at)
    .map((one) => keyOf(one) === REPLACED_CONSOLE ? one.replace(REPLACED_CONSOLE, "console") : one)
    // Of a repeated console, the last copy counts: its position selects /dev/console.
    .filter((one, index, list) => !isConsole(one) || list.lastIndexOf(one) === index);
  return { inherited, added: all.slice(at + 1) };
}

/** Returns the arguments in `machine.install.extraKernelArgs` that belong on the command line. */
export function configuredArguments(entries: readonly string[] = []): string[] {
  return splitArguments(entries).filter((argument) =>
    // Pods could read the configuration's URL, and a disk is made for one board.
    !/^(talos\.config|talos\.board|talos\.args\..*|-.*)$/.test(keyOf(argument)) &&
    // Every release enforces this, but one with its own modules must boot without the argument.
    argument !== "module.sig_enforce=1"
  );
}

/** Each of these describes a network interface, so a later one doesn't override an earlier one. */
const UNORDERED_KEYS = ["ip", "bond", "vlan"];

/** Order matters only among the arguments of one group. */
function groupOf(argument: string): string {
  const key = keyOf(argument).replaceAll("-", "_");
  if (UNORDERED_KEYS.includes(key)) return argument;
  // A number of huge pages refers to the size before it.
  return /^(default_)?hugepages(z)?$/.test(key) ? "hugepages" : key;
}

function isSameList(a: readonly string[], b: readonly string[]): boolean {
  return a.length === b.length && a.every((one, index) => one === b[index]);
}

/** Returns how many arguments at the start of `next` repeat the end of `previous`. */
function overlap(previous: readonly string[], next: readonly string[]): number {
  let count = Math.min(previous.length, next.length);
  while (count > 0 && !isSameList(previous.slice(-count), next.slice(0, count))) count--;
  return count;
}

/** Returns the configured arguments that must be appended to `present` to take effect. */
export function argumentsToAppend(
  present: readonly string[],
  configured: readonly string[],
): string[] {
  const before = Map.groupBy(present, groupOf);
  const wanted = Map.groupBy(configured, groupOf);
  return configured.filter((argument, index) => {
    const group = groupOf(argument);
    const position = configured.slice(0, index).filter((one) => groupOf(one) === group).length;
    return position >= overlap(before.get(group) ?? [], wanted.get(group)!);
  });
}

/** Applies a configuration. An argument that the node inherited anyway remains inherited. */
export function withConfigured(
  inherited: readonly string[],
  configured: readonly string[],
): ArgumentOrigins {
  const keepsConsoles = isSameList(inherited.filter(isConsole), configured.filter(isConsole));
  const present = keepsConsoles ? inherited : inherited.filter((one) => !isConsole(one));
  return { inherited, added: argumentsToAppend(present, configured) };
}

/** Returns whether two lists mean the same to the kernel. */
export function isSameEffect(a: readonly string[], b: readonly string[]): boolean {
  const sorted = (list: readonly string[]) =>
    list.toSorted((x, y) => groupOf(x).localeCompare(groupOf(y)));
  return isSameList(sorted(a), sorted(b));
}

/** What an installer needs in addition to its own defaults. */
export interface SlotArguments {
  readonly platform: string;
  readonly consoles: readonly string[];
  /** The arguments that follow the consoles, including the record. */
  readonly extra: readonly string[];
}

/** The installer sets these from its flags. */
const INSTALLER_KEYS = ["talos.platform", "talos.board", "talos.config", "console"];

/**
 * Returns the arguments of a new slot.
 *
 * @param current the arguments of the running slot, or those to take over from boot media
 * @param configured `machine.install.extraKernelArgs`. If undefined, the added arguments stay.
 */
export function slotArguments(
  current: readonly string[],
  configured: readonly string[] | undefined,
): SlotArguments {
  const origins = argumentOrigins(current);
  const inherited = KernelCmdline.parse(origins.inherited.join(" "));
  const own = { platform: platform(inherited) ?? "metal", consoles: inherited.all("console") };
  const defaults = defaultArguments(own);
  const kept = origins.inherited.filter((one, index, list) => {
    // A second copy of a default overrides a value in between.
    const isDefault = defaults.includes(one) && list.indexOf(one) === index;
    return !isDefault && !INSTALLER_KEYS.includes(keyOf(one));
  });
  const wanted = configuredArguments(configured ?? origins.added);
  const { added } = withConfigured([...defaults, ...kept], wanted);
  const replaced = added.some(isConsole) ? own.consoles : [];
  return {
    platform: own.platform,
    consoles: replaced.length > 0 ? [] : own.consoles,
    extra: [
      ...kept,
      ...replaced.map((console) => `${REPLACED_CONSOLE}=${console}`),
      CONFIGURED_MARKER,
      ...added,
    ],
  };
}
