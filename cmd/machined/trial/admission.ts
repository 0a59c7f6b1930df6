/** Decides whether a node accepts a valid configuration, and what it says about the change. */
import type { ConnectError } from "@connectrpc/connect";
import {
  applyPatch,
  configDiff,
  encryptionFault,
  formatPath,
  isOtherCluster,
  isUnder,
  type MachineConfig,
  type MachineSection,
  type PatchOperation,
  planChange,
  type PlannedChange,
} from "$lib/config/mod.ts";
import { type Problem, PROBLEM_TYPES, problemText } from "$lib/problems/mod.ts";
import type { ApplyMode } from "../config/state.ts";
import {
  boundedText,
  invalid,
  precondition,
  secretsFault,
  signingFault,
  trustFault,
} from "../config/refusals.ts";
import type { RunningConfig, SavedConfig } from "../config/store.ts";
import type { PodImpact } from "./pod_needs.ts";

const NO_VOLUME = "this node has no STATE volume";

export interface AdmissionDeps {
  readonly savedConfig:
    & Pick<SavedConfig, "available">
    & Partial<Pick<SavedConfig, "fault" | "isClosed">>;
  /**
   * Returns why a valid configuration cannot be used on this machine, because of its disks or its
   * data. `fresh` is set if the machine would be installed now.
   */
  readonly machineFault: (config: MachineConfig, fresh: boolean) => Promise<string | undefined>;
  /** Like `machineFault`, for what does not prevent the change. */
  readonly machineWarnings?: (next: RunningConfig, fresh: boolean) => Promise<readonly string[]>;
  /** Returns why the node cannot get an extension that `next` adds. */
  readonly extensionFault?: (running: MachineConfig, next: MachineConfig) => string | undefined;
  /** Returns why the cluster cannot have the versions of Kubernetes in `next`. */
  readonly versionFault?: (
    running: MachineConfig,
    next: MachineConfig,
  ) => Promise<string | undefined>;
  /** Returns the problems that a configuration is certain to cause on this machine. */
  readonly predict?: (config: MachineConfig) => Promise<readonly Problem[]>;
  /** Returns what a change takes away from the pods of this machine. */
  readonly podImpact?: (running: MachineConfig, next: MachineConfig) => Promise<PodImpact>;
  /**
   * Returns whether the next boot would load a configuration from `talos.config`. That one would
   * replace a configuration with `persist: false`.
   */
  readonly hasSource?: () => Promise<boolean>;
  /** While a release is on trial, a reboot returns to the previous one. */
  readonly releases?: { readonly onTrial: boolean };
}

/** Returns why `next` is refused in this mode, or undefined. */
export async function refusalOf(
  deps: AdmissionDeps,
  running: RunningConfig | undefined,
  next: RunningConfig,
  mode: ApplyMode,
): Promise<ConnectError | undefined> {
  const { savedConfig, machineFault } = deps;
  // An unreadable STATE volume may hold a configuration, which clients without a certificate must
  // not replace.
  if (!running && savedConfig.fault !== undefined) return precondition(savedConfig.fault);
  if (running && isOtherCluster(running.config, next.config)) {
    return invalid(
      "this configuration is for another cluster: it has no CA and no token in common with the " +
        "running one, as is also the case for a file from before 'talosctl rotate-ca'",
    );
  }
  const fault = await machineFault(next.config, !running && !savedConfig.available);
  if (fault !== undefined) return precondition(fault);
  const incomplete = await signingFault(next.config) ?? secretsFault(running?.config, next.config);
  if (incomplete !== undefined) return invalid(incomplete);
  if (!running) {
    return mode === "onReboot"
      ? invalid("apply configuration on reboot is not supported in maintenance mode")
      : undefined;
  }
  const unusable = trustFault(running.config, next.config) ??
    encryptionFault(running.config, next.config);
  if (unusable !== undefined) return invalid(unusable);
  if (mode !== "immediate") return await nextBootRefusal(deps, next, mode);
  // Talos 0.9 accepts any change under `cluster` in immediate mode, so its clients expect that.
  const waiting = planChange(running.config, next.config).filter(isForReboot);
  if (waiting.every(({ path }) => path[0] === "cluster")) return undefined;
  const diff = configDiff(running.config, next.config);
  return invalid(`this config change can't be applied in immediate mode\ndiff: ${diff}`);
}

/** Refuses a change if it is expected to cause a new problem that would fail its trial. */
export async function trialRefusal(
  { predict }: AdmissionDeps,
  running: RunningConfig,
  expected: readonly Problem[],
): Promise<ConnectError | undefined> {
  const serious = expected.filter(({ code }) => PROBLEM_TYPES[code].failsTrial);
  if (serious.length === 0) return undefined;
  const known = await predict?.(running.config) ?? [];
  const added = serious.filter(({ code, subject }) =>
    !known.some((one) => one.code === code && one.subject === subject)
  );
  if (added.length === 0) return undefined;
  const head =
    "Cannot apply the configuration: it would be rolled back; --skip-trial keeps it anyway";
  return precondition(boundedText([head, ...added.map(problemText)].join("\n")));
}

/** Refuses a change that takes away something that a pod needs for its next start. */
export function podRefusal({ harms, hint }: PodImpact): ConnectError | undefined {
  if (harms.length === 0) return undefined;
  const lines = [...harms, hint].join("\n");
  return precondition(boundedText(`Cannot apply the configuration: ${lines}`));
}

async function nextBootRefusal(
  { savedConfig, releases, hasSource }: AdmissionDeps,
  next: RunningConfig,
  mode: ApplyMode,
): Promise<ConnectError | undefined> {
  if (mode === "reboot" && releases?.onTrial) {
    return precondition(
      "Cannot reboot to apply the configuration: the new release is on trial, and the node would " +
        "return to the previous release; wait until 'talosctl get upgradestatus' shows " +
        "permanent, or save the configuration for the next boot with --on-reboot",
    );
  }
  if (!next.config.persist && await hasSource?.()) {
    return invalid(
      "persist: false makes the next boot load the configuration from talos.config instead of " +
        "this one; set persist: true, or change the configuration at that source",
    );
  }
  if (savedConfig.available) return undefined;
  if (savedConfig.isClosed) return closedFault();
  return precondition(
    `Cannot keep the configuration for the next boot: ${savedConfig.fault ?? NO_VOLUME}; ` +
      "changes that need no reboot can be applied in immediate mode",
  );
}

/**
 * Returns the error for a change that arrives after STATE was unmounted. This happens during an
 * upgrade, because the API is available until the machine reboots.
 */
export function closedFault(): ConnectError {
  return precondition(
    "Cannot change the configuration: STATE is unmounted, because the node is about to reboot; " +
      "try again when it is up",
  );
}

function isForReboot({ effect }: PlannedChange): boolean {
  return effect.when === "reboot";
}

/**
 * Returns whether a change has a part that a rollback can undo separately. A new machine type
 * cannot be separated from the rest, because it needs the secrets that come with it.
 */
function isSeparable(plan: readonly PlannedChange[]): boolean {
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

/**
 * The objects that users must delete themselves after disabling an add-on. Nodes never delete them,
 * because a replacement often has objects with the same names.
 */
const ADD_ON_OBJECTS = [
  ["proxy", "daemonset/kube-proxy"],
  ["coreDNS", "deployment/coredns service/kube-dns"],
] as const;

/** Returns the warnings for a change that the node accepts. */
export async function changeWarnings(
  { savedConfig: { available, isClosed, fault = NO_VOLUME }, hasSource }: AdmissionDeps,
  next: RunningConfig,
  { plan, mode }: { readonly plan: readonly PlannedChange[]; readonly mode: ApplyMode },
): Promise<string[]> {
  const warnings = plan.flatMap((change) => {
    const field = formatPath(change.path.slice(0, 2));
    if (change.lasting !== undefined) {
      const stays = isSeparable(plan) ? "a rollback keeps this part" : "nothing is rolled back";
      return `${field}: ${change.lasting}, which cannot be undone; if the change fails, ${stays}`;
    }
    const isLate = mode === "immediate" && isForReboot(change);
    return isLate ? `${field}: the change takes effect with the next reboot, without a trial` : [];
  });
  for (const [name, objects] of ADD_ON_OBJECTS) {
    const isSwitched = plan.some(({ path }) => isUnder(["cluster", name, "disabled"], path));
    if (!isSwitched || !next.config.cluster[name]?.disabled) continue;
    warnings.push(
      `cluster.${name}.disabled: its pods keep running; once all control planes have this ` +
        `setting, run 'kubectl -n kube-system delete ${objects}'`,
    );
  }
  if (mode === "immediate" && !available && !isClosed) {
    warnings.push(`the change is only in memory, and the next reboot loses it: ${fault}`);
  } else if (mode === "immediate" && !next.config.persist && await hasSource?.()) {
    warnings.push("with persist: false, the next boot replaces this change from talos.config");
  }
  return [...new Set(warnings)];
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
