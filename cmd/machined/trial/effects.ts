/** Describes what a configuration change does, and which part of it a rollback can undo. */
import {
  applyPatch,
  formatPath,
  type MachineSection,
  type PatchOperation,
  planChange,
  type PlannedChange,
} from "$lib/config/mod.ts";
import type { ApplyMode } from "../config/state.ts";
import type { RunningConfig } from "../config/store.ts";

/**
 * Returns whether a change has a part that a rollback can undo separately. A new machine type
 * cannot be separated from the rest, because it needs the secrets that come with it.
 */
export function isSeparable(plan: readonly PlannedChange[]): boolean {
  return plan.some(({ lasting }) => lasting === undefined) &&
    !plan.some(({ path }) => formatPath(path) === "machine.type");
}

/**
 * Returns a patch that applies to `before` only those changes of `next` that cannot be undone.
 * Returns undefined if there are none, or if they cannot be separated from the other changes.
 */
export async function lastingPartOf(
  before: RunningConfig,
  next: RunningConfig,
  parse: (text: string) => Promise<RunningConfig>,
): Promise<PatchOperation[] | undefined> {
  const plan = planChange(before.config, next.config);
  const keys = new Set(plan.filter(({ lasting }) => lasting).map(({ path }) => path[1]));
  if (keys.size === 0 || !isSeparable(plan)) return undefined;
  const patch = [...keys].map((key): PatchOperation => {
    const path = `/machine/${key}`;
    const value = next.config.machine[key as keyof MachineSection];
    return value === undefined ? { op: "remove", path } : { op: "add", path, value };
  });
  try {
    // The patch must contain every change that cannot be undone. With other encryption keys than
    // those of `next`, for example, the machine could not open its disk.
    const { config } = await parse(applyPatch(before.text, patch));
    return planChange(config, next.config).some(({ lasting }) => lasting) ? undefined : patch;
  } catch {
    return undefined;
  }
}

/** Eviction thresholds, and the reservations that lower the memory limit for all pods together. */
const EVICTION_SETTING = /^machine\.kubelet\.extra.*(eviction|(system|kube)-?reserved)/i;

/** Returns whether a change affects when the kubelet evicts pods. */
export function risksEviction(plan: readonly PlannedChange[]): boolean {
  return plan.some(({ path }) => EVICTION_SETTING.test(formatPath(path)));
}

/** Returns the paths of the changed fields, shortened so that they fit into a message. */
export function fieldsOf(plan: readonly PlannedChange[]): string[] {
  const fields = plan.slice(0, MAX_FIELDS).map(({ path }) => formatPath(path).slice(0, 200));
  return plan.length > MAX_FIELDS ? [...fields, `${plan.length - MAX_FIELDS} more`] : fields;
}

const MAX_FIELDS = 20;

/** Returns one line for each kind of effect that a change has, for a dry run. */
export function effectLines(plan: readonly PlannedChange[], mode: ApplyMode): string[] {
  const at = (when: string) => fieldsOf(plan.filter(({ effect }) => effect.when === when));
  const restarts = plan.flatMap(({ effect }) => effect.when === "now" && effect.restarts || []);
  const isLive = mode === "immediate";
  const lines = {
    [isLive ? "applied now" : "applied at the next boot"]: at("now"),
    "restarts": isLive ? [...new Set(restarts)] : [],
    "needs a reboot": at("reboot"),
    "used by the next installation or upgrade": at("install"),
    "cannot be undone": fieldsOf(plan.filter(({ lasting }) => lasting !== undefined)),
  };
  return Object.entries(lines).filter(([, items]) => items.length > 0)
    .map(([label, items]) => `${label}: ${items.join(", ")}`);
}
