/**
 * The few facts that a node's API gives only as text. No other module of talosctl may depend on
 * this wording.
 */

/** Returns whether a warning is about a value of a configuration, and not about changing to it. */
export function isValueWarning(warning: string): boolean {
  return warning.startsWith("configuration:");
}

/**
 * Returns whether a node has refused a change because it needs a reboot, in the words of Talos 0.9.
 */
export function needsReboot(refusal: string): boolean {
  return refusal.includes("immediate mode");
}

/** The words with which a node refuses to stop because of a pod. */
const DRAIN_REFUSAL = /^Cannot (reboot|reset): pod \S+ may not stop/;

/** Returns whether a node still runs, because a disruption budget has refused its drain. */
export function isDrainRefusal(reason: string): boolean {
  return DRAIN_REFUSAL.test(reason);
}

/** Separates the reason of a refusal from the diffs that can follow it. */
export function splitRefusal(refusal: string): { reason: string; diffs: string[] } {
  const [reason = "", ...diffs] = refusal.split(/\n(?=diff: )/);
  return { reason, diffs };
}
