/** Decides what a plan says about the extensions of one node. It has no side effects. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { extensionSizeWarning } from "$lib/image/extension_sizes.ts";
import {
  BUILT_IN_EXTENSIONS,
  namedExtensions,
  type NodeExtensions,
  PROVIDED_EXTENSIONS,
} from "$lib/image/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import type { Rendered } from "../folder/mod.ts";
import {
  changeSummary,
  extensionList,
  extensionsAfterUpgrade,
  installerFor,
  wantedChanges,
} from "./extensions.ts";

export interface ExtensionFacts {
  readonly extensions: NodeExtensions;
  readonly running: MachineConfig;
  readonly wanted: Rendered;
  readonly release: ReleaseSnapshot | undefined;
}

/** Each line of `pending` continues a sentence that begins with the node's name. */
export interface ExtensionPlan {
  /** The upgrade that follows the configuration, if the extensions still differ then. */
  readonly change?: {
    readonly summary: string;
    readonly warnings: readonly string[];
  };
  /** The warnings for the step that upgrades the release. */
  readonly upgradeWarnings?: readonly string[];
  /** The differences that no upgrade would remove. */
  readonly pending?: readonly string[];
}

/** @param wantedRelease the release that the folder names, if the node can be upgraded to it */
export function planExtensions(
  { extensions, running, wanted, release }: ExtensionFacts,
  wantedRelease: string | undefined,
): ExtensionPlan {
  if (!release?.slot) {
    const { add, unavailable } = wantedChanges(wanted, extensions);
    const missing = required([...add, ...unavailable]);
    if (missing.length === 0) return {};
    const reason = "containers and machines that do not boot from disk can only use the " +
      "extensions built into their image";
    return { pending: [`cannot install ${extensionList(missing)}: ${reason}`] };
  }
  const version = wantedRelease ?? release.version;
  const isUpgraded = version !== release.version;
  const next = isUpgraded ? extensionsAfterUpgrade(extensions, running) : extensions;
  const changes = wantedChanges(wanted, next);
  const summary = changeSummary(changes);
  const named = namedExtensions(wanted.config.machine.install);
  const warnings = sizeWarnings(named.filter((name) => next.available.includes(name)));
  return {
    ...summary !== "" && { change: { summary, warnings } },
    upgradeWarnings: isUpgraded
      ? [...upgradeWarnings(extensions, next, wanted), ...sizeWarnings(next.added)]
      : [],
    pending: unavailableLines(required(changes.unavailable), version),
  };
}

export function reinstallEffects(wanted: Rendered, version: string): string[] {
  return [
    `reinstalls ${installerFor(wanted, version)} and rolls back if the health checks fail`,
    "overwrites the previous release, which is kept for rollbacks",
  ];
}

function sizeWarnings(names: readonly string[]): string[] {
  const warning = extensionSizeWarning(names);
  return warning ? [warning] : [];
}

const SECOND_REBOOT = "if its disk is already installed without them, it will reinstall and reboot";

/** Returns the extensions and kernel arguments of a new machine, whose step shows no difference. */
export function installEffects(config: MachineConfig | undefined): string[] {
  const install = config?.machine.install;
  const names = namedExtensions(install);
  const args = install?.extraKernelArgs ?? [];
  return [
    ...names.length > 0 ? [`extensions: ${names.join(", ")}`] : [],
    ...args.length > 0 ? [`kernel arguments: ${args.join(" ")}`, SECOND_REBOOT] : [],
  ];
}

/** Warns about the extensions that the node runs, and that the new release may lack. */
function upgradeWarnings(
  now: NodeExtensions,
  next: NodeExtensions,
  wanted: Rendered,
): string[] {
  const kept = [...BUILT_IN_EXTENSIONS, ...next.added];
  const lost = now.builtIn.filter((name) => PROVIDED_EXTENSIONS.includes(name))
    .filter((name) => !kept.includes(name));
  const named = namedExtensions(wanted.config.machine.install);
  return lost.map((name) => {
    const consequence = named.includes(name)
      ? "it will be unavailable until a later step reinstalls it"
      : "the node will lose it; to keep it, add it to machine.install.extensions";
    return `the extension ${name} is built into the running image; ` +
      `unless it is also built into the new image, ${consequence}`;
  });
}

/** Leaves out built-in extensions, such as microcode, which may not apply to the node. */
function required(names: readonly string[]): string[] {
  return names.filter((name) => !BUILT_IN_EXTENSIONS.includes(name));
}

function unavailableLines(names: readonly string[], release: string): string[] {
  if (names.length === 0) return [];
  return [`cannot install ${extensionList(names)}: not available in this node's ${release} image`];
}
