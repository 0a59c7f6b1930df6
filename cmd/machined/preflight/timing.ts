/** Checks whether a change can take effect when the client wants it to, and whether it lasts. */
import {
  configDiff,
  formatPath,
  isUnder,
  type PlannedChange,
  type PreflightResult,
  refusal,
  warning,
} from "$lib/config/mod.ts";
import { STATE_CLOSED } from "../config/refusals.ts";
import { fieldsOf, isSeparable } from "../trial/effects.ts";
import type { Request, RequestDeps } from "../trial/request.ts";

const NO_VOLUME = "this node has no STATE volume";

function isForReboot({ effect }: PlannedChange): boolean {
  return effect.when === "reboot";
}

/** Returns why the change cannot be applied in the requested mode, or undefined. */
export function modeFault({ running, next, plan, mode, omitDiff }: Request): string | undefined {
  if (!running && mode === "onReboot") {
    return "a node in maintenance mode cannot stage a configuration for the next boot; remove " +
      "--on-reboot";
  }
  if (!running || mode !== "immediate") return undefined;
  // Talos 0.9 accepts any change under `cluster` in immediate mode, so its clients expect that.
  const waiting = plan.filter((change) => isForReboot(change) && change.path[0] !== "cluster");
  if (waiting.length === 0) return undefined;
  const detail = omitDiff
    ? `needs a reboot: ${fieldsOf(waiting).join(", ")}`
    : `diff: ${configDiff(running.config, next.config)}`;
  // Other programs match this message, so it has to be the same as in Talos.
  return `this config change can't be applied in immediate mode\n${detail}`;
}

/** Refuses a change that depends on the next boot, if that boot would not use it. */
export async function checkNextBoot(
  { running, next, mode }: Request,
  { savedConfig, releases, hasSource }: RequestDeps,
): Promise<PreflightResult[]> {
  if (!running || mode === "immediate") return [];
  if (mode === "reboot" && releases?.onTrial) {
    return [refusal(
      "Cannot reboot to apply the configuration: the new release is on trial, and the node would " +
        "roll back to the previous release; wait until 'talosctl get upgradestatus' shows the " +
        "release as permanent, or save the configuration for the next boot with --on-reboot",
    )];
  }
  if (!next.config.persist && await hasSource?.()) {
    const message = "persist: false makes the next boot load the configuration from talos.config " +
      "instead of this one; set persist: true, or change the configuration at that source";
    return [{ ...refusal(message), isInvalid: true }];
  }
  if (savedConfig.available) return [];
  if (savedConfig.isClosed) return [refusal(STATE_CLOSED)];
  return [refusal(
    `Cannot save the configuration for the next boot: ${savedConfig.fault ?? NO_VOLUME}; use ` +
      "immediate mode for changes that do not need a reboot",
  )];
}

/** Warns if an immediate change would be lost on reboot. */
export async function checkPersistence(
  { running, next, mode }: Request,
  { savedConfig: { available, isClosed, fault = NO_VOLUME }, hasSource }: RequestDeps,
): Promise<PreflightResult[]> {
  if (!running || mode !== "immediate") return [];
  if (!available && !isClosed) {
    return [warning(`the change is only in memory and will be lost on reboot: ${fault}`)];
  }
  if (next.config.persist || !await hasSource?.()) return [];
  return [warning(
    "with persist: false, the next boot reloads talos.config and discards this change",
  )];
}

/** Warns about the fields that the trial cannot protect. */
export function checkRollback({ plan, mode }: Request): PreflightResult[] {
  return plan.flatMap((change) => {
    const field = formatPath(change.path.slice(0, 2));
    if (change.lasting !== undefined) {
      const stays = isSeparable(plan)
        ? "this part will not be rolled back"
        : "nothing will be rolled back";
      return `${field}: ${change.lasting}, which cannot be undone; if the change fails, ${stays}`;
    }
    const isLate = mode === "immediate" && isForReboot(change);
    return isLate ? `${field}: the change takes effect at the next reboot, without a trial` : [];
  }).map(warning);
}

/**
 * The objects that users must delete themselves after disabling an add-on. Nodes never delete them,
 * because a replacement often has objects with the same names.
 */
const ADD_ON_OBJECTS = [
  ["proxy", "daemonset/kube-proxy"],
  ["coreDNS", "deployment/coredns service/kube-dns"],
] as const;

export function checkDisabledAddons({ next, plan }: Request): PreflightResult[] {
  return ADD_ON_OBJECTS.flatMap(([name, objects]) => {
    const isSwitched = plan.some(({ path }) => isUnder(["cluster", name, "disabled"], path));
    if (!isSwitched || !next.config.cluster[name]?.disabled) return [];
    return warning(
      `cluster.${name}.disabled: the add-on's existing pods keep running; once all control ` +
        `plane nodes have this setting, run 'kubectl -n kube-system delete ${objects}'`,
    );
  });
}
