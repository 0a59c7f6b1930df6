/**
 * Determines from outside whether the upgrade of a node has finished, by comparing its state
 * before and after.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { type ReleaseSnapshot, upgradeProgress } from "$lib/upgrade/mod.ts";
 *
 * const before: ReleaseSnapshot = {
 *   ...{ version: "v1", slot: "A", state: "permanent", message: "", bootId: "1" },
 * };
 * const now: ReleaseSnapshot = { ...before, version: "v2", slot: "B", bootId: "2" };
 * assert(upgradeProgress(before, now, false).kind === "done");
 * ```
 *
 * @module
 */
import { parse } from "yaml";
import type { UpgradeStatusSpec } from "$lib/resources/mod.ts";

/** File on a node with the ID of the current boot. */
export const BOOT_ID_FILE = "/proc/sys/kernel/random/boot_id";

/** The releases and the boot of a node at one moment. */
export interface ReleaseSnapshot
  extends Pick<UpgradeStatusSpec, "version" | "slot" | "state" | "message" | "cause"> {
  /** Changes with each boot. */
  readonly bootId: string;
}

/**
 * Parses a node's `UpgradeStatus` resource.
 * @throws {Error} when there is none
 */
export function parseReleaseSnapshot(
  yaml: Uint8Array | undefined,
  bootId: string,
): ReleaseSnapshot {
  if (!yaml) {
    throw new Error("Cannot read the node's releases: the UpgradeStatus resource is missing");
  }
  const spec = parse(new TextDecoder().decode(yaml)) as UpgradeStatusSpec;
  const { version, slot, state, message, cause } = spec;
  return { version, slot, state, message, ...cause && { cause }, bootId: bootId.trim() };
}

/** The progress of an upgrade, with a text for the user. */
export interface UpgradeProgress {
  readonly kind: "waiting" | "done" | "failed";
  readonly text: string;
}

/**
 * Returns the progress of an upgrade that was requested after `before`. A staged upgrade starts
 * with a reboot.
 */
export function upgradeProgress(
  before: ReleaseSnapshot,
  now: ReleaseSnapshot,
  staged: boolean,
): UpgradeProgress {
  // A machine that repairs its disk runs from another boot medium until it reboots.
  if (now.slot === "") {
    return { kind: "waiting", text: "the machine has not booted from its disk yet" };
  }
  const release = `${now.version} in slot ${now.slot}`;
  if (now.state === "trial") return { kind: "waiting", text: `${release} is on trial` };
  if (now.slot !== before.slot) return { kind: "done", text: `${release} is permanent` };
  // The node has cancelled the upgrade, for example because of a disruption budget.
  if (now.bootId === before.bootId && now.message !== "" && now.message !== before.message) {
    return { kind: "failed", text: now.message };
  }
  // After the first reboot of a staged upgrade, the message still reports the failure of the
  // previous upgrade.
  const old = staged && before.message !== "" && now.cause === before.cause;
  if (now.bootId !== before.bootId && now.message !== "" && !old) {
    return { kind: "failed", text: now.message };
  }
  return { kind: "waiting", text: `${release} is still running` };
}
