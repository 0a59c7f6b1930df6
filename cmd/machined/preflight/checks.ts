/** The checks that a node runs on a valid configuration before it changes anything. */
import {
  closedApiFault,
  encryptionFault,
  isOtherCluster,
  type OverrideFlag,
  type PreflightResult,
  refusal,
  stateKeyFault,
  warning,
} from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  boundedText,
  refusing,
  secretsFault,
  signingFault,
  trustFault,
} from "../config/refusals.ts";
import { blockFacts } from "../disk/block_devices.ts";
import { sameDiskFault } from "../disk/user_disks.ts";
import { hostNames } from "../identity/names.ts";
import { interruptionFault } from "../init/power.ts";
import { blockedByOwners, openAddonCluster } from "../kubernetes/manifests/host.ts";
import { ownKube } from "../kubernetes/node/node.ts";
import { kubeletWarnings, versionFault } from "../kubernetes/version_guard.ts";
import type { Machine } from "../machine.ts";
import { unknownExtensionFault } from "../release/extensions.ts";
import type { Check, Request, RequestDeps } from "../trial/request.ts";
import type { StateKeeper } from "../trial/state_keeper.ts";
import { checkDisabledParts } from "./disabled_parts.ts";
import { checkEtcdVersion } from "./etcd_version.ts";
import { addressFault, checkHardware, platformFault, storageFault } from "./hardware.ts";
import { endpointPortFault, memberFault, workerFault } from "./membership.ts";
import { checkPodNeeds } from "./pod_needs.ts";
import { checkPredictions } from "./predictions.ts";
import { checkReservations } from "./reservations.ts";
import { checkThresholds } from "./thresholds.ts";
import {
  checkDisabledAddons,
  checkNextBoot,
  checkPersistence,
  checkRollback,
  modeFault,
} from "./timing.ts";

/**
 * Returns the checks in the order they run. The first refusal stops the list, so checks that only
 * warn come first, and those that may wait for Kubernetes come last.
 *
 * @param machine if omitted, the checks that need a real machine do nothing
 */
export function preflightChecks(machine?: Machine): Check[] {
  const onMachine = (check: MachineCheck): Check => (request) =>
    machine ? check(request, machine) : [];
  return [
    checkRollback,
    checkDisabledAddons,
    checkDisabledParts,
    checkPersistence,
    onMachine(checkHardware),
    onMachine(checkKubeletSkew),
    checkRunningWork,
    checkReplacedSecrets,
    checkStateVolume,
    checkSameCluster,
    onMachine(checkMachine),
    onMachine(checkEtcdVersion),
    checkSecrets,
    (request) => invalid(modeFault(request)),
    checkNextBoot,
    onMachine(checkExtensions),
    onMachine(checkObjectOwners),
    onMachine(checkVersions),
    onMachine(checkPredictions),
    onMachine(checkPodNeeds),
    onMachine(checkReservations),
    onMachine(checkThresholds),
  ];
}

type MachineCheck = (request: Request, machine: Machine) => ReturnType<Check>;

/** Turns a fault, if there is one, into a FailedPrecondition refusal. */
function unmet(fault: string | undefined): PreflightResult[] {
  return fault === undefined ? [] : [refusal(fault)];
}

/** Turns a fault, if there is one, into an InvalidArgument refusal. */
function invalid(fault: string | undefined, flag?: OverrideFlag): PreflightResult[] {
  return fault === undefined ? [] : [{ ...refusal(fault, flag), isInvalid: true }];
}

async function checkKubeletSkew({ running, next }: Request, machine: Machine) {
  const warnings = await kubeletWarnings(running?.config, next.config, () => ownKube(machine));
  return warnings.map(warning);
}

function checkRunningWork({ running, mode }: Request, deps: RequestDeps) {
  if (!running || mode !== "reboot") return [];
  return unmet(interruptionFault(deps, "apply the configuration"));
}

async function checkReplacedSecrets(request: Request, _deps: RequestDeps, keeper: StateKeeper) {
  const { running, next, mode, allowReplacedSecrets } = request;
  if (!running || allowReplacedSecrets) return [];
  return invalid(await refusing(() => keeper.secrets.returnFault(keeper.current, next, mode)));
}

/** An unreadable STATE may hold a configuration, which anonymous clients must not replace. */
function checkStateVolume({ running }: Request, { savedConfig }: RequestDeps) {
  return running ? [] : unmet(savedConfig.fault);
}

function checkSameCluster({ running, next }: Request) {
  if (!running || !isOtherCluster(running.config, next.config)) return [];
  return invalid(
    "this configuration is for another cluster: none of its CAs or tokens match the running " +
      "configuration; this can also happen if the file predates 'talosctl rotate-ca'",
  );
}

/** Returns how a configuration conflicts with this machine, or undefined if it doesn't. */
type Conflict = (
  request: Request,
  machine: Machine,
) => string | undefined | Promise<string | undefined>;

const MACHINE_CONFLICTS: readonly Conflict[] = [
  ({ next }, { host }) => platformFault(host.platform, next.config),
  (request, machine) => workerFault(request.next.config, machine, ownAddresses(request)),
  (request) =>
    endpointPortFault(request.next.config, request.running?.config, ownAddresses(request)),
  storageFault,
  ({ next }, { log }) => sameDiskFault(next.config.machine.disks ?? [], () => blockFacts(log)),
  ({ next }, machine) => memberFault(next.config, machine),
  ({ next }, machine) => addressFault(next.config, machine),
  firstFirewallFault,
  joinTokenFault,
];

/** Refuses a configuration that conflicts with this machine's disks, addresses or etcd member. */
async function checkMachine(request: Request, machine: Machine) {
  for (const findConflict of MACHINE_CONFLICTS) {
    const conflict = await findConflict(request, machine);
    if (conflict !== undefined) return unmet(conflict);
  }
  return [];
}

function ownAddresses({ running }: Request) {
  return hostNames(running?.config).addresses;
}

/** The first configuration has no trial, so nothing would undo a firewall that blocks the API. */
function firstFirewallFault({ running, next }: Request) {
  const closedApi = running ? undefined : closedApiFault(next.config.machine);
  return closedApi && `machine.network.firewall: ${closedApi}`;
}

function joinTokenFault({ next }: Request, { identity }: Machine) {
  const { ca, token = "" } = next.config.machine;
  return ca?.key ? undefined : identity.tokenFault(token);
}

async function checkSecrets({ running, next: { config: next } }: Request) {
  const fault = await signingFault(next) ?? secretsFault(running?.config, next) ??
    stateKeyFault(running?.config, next);
  if (fault !== undefined || !running) return invalid(fault);
  return invalid(trustFault(running.config, next) ?? encryptionFault(running.config, next));
}

/** `--skip-trial` overrides this, because a rollout's undo has to restore what the node had. */
function checkExtensions({ running, next }: Request, { host }: Machine) {
  if (!running) return [];
  return invalid(unknownExtensionFault(next.config, running.config, host.extensions), "skipTrial");
}

/** Refuses a change to Kubernetes objects that another owner, such as Talos, would not allow. */
async function checkObjectOwners(request: Request, machine: Machine) {
  const { running, next, mode, afterTakeover = false } = request;
  if (!running) return [];
  const configs = { running: running.config, next: next.config };
  const terms = { isImmediate: mode === "immediate", afterTakeover };
  try {
    const blocked = await blockedByOwners(() => openAddonCluster(machine), configs, terms);
    if (blocked.length === 0) return [];
    const head =
      "Cannot apply the configuration: it would not take effect; use --skip-trial to save it " +
      "anyway";
    return [refusal(boundedText([head, ...blocked].join("\n")), "skipTrial", blocked)];
  } catch (error) {
    return [warning(`cannot tell whether Kubernetes would accept the change: ${messageOf(error)}`)];
  }
}

async function checkVersions({ running, next }: Request, machine: Machine) {
  const fault = running && await versionFault(running.config, next.config, () => ownKube(machine));
  if (fault === undefined) return [];
  const head = "Cannot use these Kubernetes versions; use --skip-trial to apply them anyway";
  return [refusal(`${head}\n${fault}`, "skipTrial")];
}
