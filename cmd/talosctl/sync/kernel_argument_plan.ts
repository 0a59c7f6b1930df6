/** Decides what a plan says about the kernel arguments of one node. It has no side effects. */
import {
  argumentsToAppend,
  configuredArguments,
  isSameEffect,
  keyOf,
  withConfigured,
} from "$lib/cmdline/configured.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { KernelArgumentStatusSpec } from "$lib/resources/mod.ts";

/** Why a reinstallation can't apply the configured arguments, and what to do instead. */
const OBSTACLES = {
  container: "a container uses its host's kernel; remove them from this node's configuration",
  bootMedia: "it did not boot from an installed disk; add them to its boot media or iPXE script",
  secureBoot: "with Secure Boot, they are signed as part of the release; remove them from the " +
    'configuration, and build an installer using "mkimage installer --extra-kernel-arg"',
  oldRelease: "reinstalling its release could drop the arguments from its boot media; upgrade " +
    "the node to a newer release",
} as const;

export interface NodeArguments extends Omit<KernelArgumentStatusSpec, "fixedBy"> {
  readonly fixedBy?: keyof typeof OBSTACLES;
}

export interface ArgumentFacts {
  readonly kernel: NodeArguments;
  readonly running: MachineConfig;
  readonly wanted: MachineConfig;
  /** Whether an earlier step upgrades the node, which applies the running configuration. */
  readonly isUpgraded: boolean;
}

/** `obstacle` and `notes` continue a sentence that begins with the node's name. */
export interface ArgumentPlan {
  /** What a reinstallation would change. */
  readonly summary?: string;
  /** A difference that no reinstallation would remove. */
  readonly obstacle?: string;
  readonly notes?: readonly string[];
}

export function planArguments(
  { kernel, running, wanted, isUpgraded }: ArgumentFacts,
): ArgumentPlan {
  const before = configuredArguments(running.machine.install?.extraKernelArgs);
  const after = configuredArguments(wanted.machine.install?.extraKernelArgs);
  const { inherited } = kernel;
  const notes = keptNotes(without(before, after).filter((one) => inherited.includes(one)));
  const fixedBy = isUpgraded && kernel.fixedBy === "oldRelease" ? undefined : kernel.fixedBy;
  if (fixedBy) {
    const missing = argumentsToAppend(inherited, after);
    if (missing.length === 0) return { notes };
    return { notes, obstacle: `lacks ${argumentList(missing)}: ${OBSTACLES[fixedBy]}` };
  }
  const current = isUpgraded ? withConfigured(inherited, before).added : kernel.added;
  const next = withConfigured(inherited, after).added;
  if (!isSameEffect(current, next)) return { notes, summary: changeSummary(current, next) };
  if (!kernel.truncated) return { notes };
  const obstacle = "lacks its last kernel arguments, because the command line is too long; " +
    "shorten machine.install.extraKernelArgs";
  return { notes, obstacle };
}

function without(list: readonly string[], others: readonly string[]): string[] {
  return list.filter((one) => !others.includes(one));
}

function changeSummary(current: readonly string[], next: readonly string[]): string {
  const add = without(next, current);
  const remove = without(current, next);
  const parts = [
    ...add.length > 0 ? [`add ${argumentList(add)}`] : [],
    ...remove.length > 0 ? [`remove ${argumentList(remove)}`] : [],
  ];
  return parts.join(", and ") || "reorder the kernel arguments";
}

function keptNotes(kept: readonly string[]): string[] {
  if (kept.length === 0) return [];
  return [
    `will keep ${argumentList(kept)}: only arguments that are known to come from a ` +
    "configuration are removed",
  ];
}

/** Leaves out the values, which can be secret. The configuration's diff shows those that aren't. */
function argumentList(list: readonly string[]): string {
  const keys = [...new Set(list.map(keyOf))];
  return `the kernel argument${keys.length > 1 ? "s" : ""} ${keys.join(", ")}`;
}
