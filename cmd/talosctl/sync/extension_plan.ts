/** Decides what a plan says about the extensions of one node. It has no side effects. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { BUILT_IN_EXTENSIONS, namedExtensions, PROVIDED_EXTENSIONS } from "$lib/image/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import type { Rendered } from "../folder/mod.ts";
import {
  changeSummary,
  extensionList,
  extensionsAfterUpgrade,
  installerFor,
  type RunningExtensions,
  SELECTING_RELEASE,
  wantedChanges,
} from "./extensions.ts";

export interface ExtensionFacts {
  readonly extensions: RunningExtensions;
  readonly running: MachineConfig;
  readonly wanted: Rendered;
  readonly release: ReleaseSnapshot | undefined;
}

/** Each line of `pending` and `notes` continues a sentence that begins with the node's name. */
export interface ExtensionPlan {
  /** The upgrade that follows the configuration, if the extensions still differ then. */
  readonly change?: { readonly summary: string; readonly effects: readonly string[] };
  /** The warnings for the step that upgrades the release. */
  readonly upgradeWarnings?: readonly string[];
  readonly pending?: readonly string[];
  readonly notes?: readonly string[];
}

/** @param wantedRelease the release that the folder names, if the node can be upgraded to it */
export function planExtensions(
  { extensions, running, wanted, release }: ExtensionFacts,
  wantedRelease: string | undefined,
): ExtensionPlan {
  if (!release?.slot) {
    const { add, unavailable } = wantedChanges(wanted, extensions);
    const missing = [...add, ...unavailable];
    if (missing.length === 0) return {};
    const reason = "a container, or a machine that does not run from its disk, has only those " +
      "that are built into its image";
    return { notes: [`does not get ${extensionList(missing)}: ${reason}`] };
  }
  const version = wantedRelease ?? release.version;
  const isUpgraded = version !== release.version;
  const next = isUpgraded ? extensionsAfterUpgrade(extensions, running, version) : extensions;
  const changes = wantedChanges(wanted, next);
  const summary = changeSummary(changes);
  const effects = [
    `installs ${installerFor(wanted, version)} again, on trial`,
    "replaces the release that a rollback would return to",
  ];
  return {
    ...summary !== "" && { change: { summary, effects } },
    upgradeWarnings: isUpgraded ? upgradeWarnings(extensions, next, wanted) : [],
    ...unavailableLines(changes.unavailable, next, version),
  };
}

/** Returns the extensions and kernel arguments of a new machine, whose step shows no difference. */
export function installEffects(config: MachineConfig | undefined): string[] {
  const install = config?.machine.install;
  const names = namedExtensions(install);
  const args = install?.extraKernelArgs ?? [];
  return [
    ...names.length > 0 ? [`extensions: ${names.join(", ")}`] : [],
    ...args.length > 0 ? [`kernel arguments: ${args.join(" ")}`] : [],
  ];
}

/** Warns about the extensions that the node runs, and that the new release may lack. */
function upgradeWarnings(
  now: RunningExtensions,
  next: RunningExtensions,
  wanted: Rendered,
): string[] {
  if (!next.canSelect) {
    if (now.added.length === 0) return [];
    const list = extensionList(now.added);
    return [`the node refuses a release without ${list}; remove that in a run before this one`];
  }
  const kept = [...BUILT_IN_EXTENSIONS, ...next.added];
  const lost = now.builtIn.filter((name) => PROVIDED_EXTENSIONS.includes(name))
    .filter((name) => !kept.includes(name));
  const named = namedExtensions(wanted.config.machine.install);
  return lost.map((name) => {
    const consequence = named.includes(name)
      ? "the node lacks it until a later step adds it"
      : "the node loses it; name it in machine.install.extensions";
    return `the extension ${name} is built into the running image; unless the new image has it ` +
      `built in, too, ${consequence}`;
  });
}

function unavailableLines(
  names: readonly string[],
  { canSelect }: RunningExtensions,
  release: string,
): Pick<ExtensionPlan, "pending" | "notes"> {
  // Only a note for a name that no upgrade would add, so that `plan` can end with status 0.
  const foreign = names.filter((name) => canSelect || !PROVIDED_EXTENSIONS.includes(name));
  const later = names.filter((name) => !foreign.includes(name));
  const remedy = `set talosVersion to ${SELECTING_RELEASE} or later`;
  return {
    notes: foreign.length > 0
      ? [`does not get ${extensionList(foreign)}: its image of ${release} has no such extension`]
      : [],
    pending: later.length > 0
      ? [`lacks ${extensionList(later)}, which ${release} cannot add; ${remedy}`]
      : [],
  };
}
