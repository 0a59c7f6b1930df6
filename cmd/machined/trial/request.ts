/** Reads a configuration that a client has sent, and decides on the terms of its trial. */
import {
  configDiff,
  type MachineConfig,
  multierror,
  needsReboot,
  planChange,
  type PlannedChange,
} from "$lib/config/mod.ts";
import { type Problem, problemText } from "$lib/problems/mod.ts";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";
import {
  alreadyConfigured,
  boundedText,
  invalid,
  precondition,
  refusing,
} from "../config/refusals.ts";
import { type ApplyEvent, type ApplyMode, fallbackOf } from "../config/state.ts";
import { ConfigError, type RunningConfig } from "../config/store.ts";
import { refuseDuringWork } from "../init/power.ts";
import type { AdmissionTerms } from "../kubernetes/manifests/host.ts";
import {
  type AdmissionDeps,
  changeWarnings,
  effectLines,
  fieldsOf,
  lastingPartOf,
  refusalOf,
} from "./admission.ts";
import type { PodImpact } from "./pod_needs.ts";
import type { StateKeeper, StateKeeperDeps } from "./state_keeper.ts";
import { checksWorkloads, uncheckedPodsFault } from "./user_pods.ts";
import type { TrialWatchDeps } from "./watch.ts";

export interface RequestDeps extends StateKeeperDeps, AdmissionDeps, TrialWatchDeps {
  readonly config: StateKeeperDeps["config"];
  readonly savedConfig: StateKeeperDeps["savedConfig"];
  /** Returns a line for each Kubernetes object whose owner keeps a change from taking effect. */
  readonly blockedByOwners?: (
    running: MachineConfig,
    next: MachineConfig,
    terms: AdmissionTerms,
  ) => Promise<readonly string[]>;
}

/** The result of applying a configuration. `diff` is empty except in a dry run. */
export interface Applied {
  readonly mode: ApplyMode | "try";
  readonly diff: string;
  /** Whether the node already runs a configuration with the same values. */
  readonly isUnchanged?: boolean;
  /** One line for each effect: when a field is applied, or which program restarts. */
  readonly effects: readonly string[];
  readonly warnings: readonly string[];
  /** The change whose verdict the client can wait for. */
  readonly change?: ConfigChangeSpec | undefined;
}

export interface ApplyOptions extends Pick<ApplyEvent, "endsTrial"> {
  /** Fail if the node has a configuration. */
  readonly first?: boolean;
  /** Make all checks, but change nothing. */
  readonly dryRun?: boolean;
  /** Keep the change even if something stops working. */
  readonly skipTrial?: boolean;
  /** Keep the change even if the user's pods do not stay ready, or lose what they use. */
  readonly skipWorkloadCheck?: boolean;
  /** Accept keys, tokens and passphrases that the node has replaced or removed. */
  readonly allowReplacedSecrets?: boolean;
  /** In a dry run, assume that the client takes over Talos' add-ons first. */
  readonly afterTakeover?: boolean;
  /** The address of the caller. */
  readonly client?: string;
}

/** A valid configuration that a client has sent. */
export interface Request extends ApplyOptions {
  /** Undefined if the node has no configuration yet. */
  readonly running: RunningConfig | undefined;
  readonly next: RunningConfig;
  readonly mode: ApplyMode;
  /** The fields in which `next` differs from `running`. */
  readonly plan: readonly PlannedChange[];
  /** The problems that the configuration is certain to cause. */
  readonly expected: readonly Problem[];
  /** Undefined if the node has no configuration yet. */
  readonly impact: PodImpact | undefined;
  /** Why parts of the change would have no effect. */
  readonly blocked: readonly string[];
  /** The answer for the client, as far as it is known before the change. */
  readonly applied: Applied;
}

/**
 * Reads a new configuration. It also logs its warnings, except in a dry run.
 *
 * @throws {ConnectError} if the text is not valid
 */
export async function readRequest(
  deps: RequestDeps,
  data: Uint8Array,
  wantedMode: ApplyMode | "auto",
  options: ApplyOptions,
): Promise<Request> {
  const running = deps.config.running.value;
  if (options.first && running) throw alreadyConfigured();

  const { next, warnings } = await parseNew(deps, data, options);
  const mode = wantedMode === "auto" ? automaticMode(running, next) : wantedMode;
  const plan = running ? planChange(running.config, next.config) : [];
  if (running) warnings.push(...await changeWarnings(deps, next, { plan, mode }));
  const isBlankMachine = !running && !deps.savedConfig.available;
  warnings.push(...await deps.machineWarnings?.(next, isBlankMachine) ?? []);
  const expected = await deps.predict?.(next.config) ?? [];
  warnings.push(...expected.map(problemText));
  const impact = running && await deps.podImpact?.(running.config, next.config);
  if (impact) warnings.push(...impact.harms, ...impact.warnings);
  const terms = { isImmediate: mode === "immediate", afterTakeover: !!options.afterTakeover };
  const blocked = running && await deps.blockedByOwners?.(running.config, next.config, terms) || [];
  if (options.skipTrial) warnings.push(...blocked);

  const diff = running && options.dryRun ? configDiff(running.config, next.config) : "";
  const isUnchanged = running !== undefined && plan.length === 0 && diff === "";
  const applied = { mode, diff, isUnchanged, effects: effectLines(plan, mode), warnings };
  return { ...options, running, next, mode, plan, expected, impact, blocked, applied };
}

async function parseNew({ config, log }: RequestDeps, data: Uint8Array, { dryRun }: ApplyOptions) {
  const warnings: string[] = [];
  try {
    const next = await config.readInBackground(data, (line) => {
      warnings.push(line);
      if (!dryRun) log(line);
    });
    return { next, warnings };
  } catch (error) {
    throw error instanceof ConfigError ? invalid(multierror(error.findings).trimEnd()) : error;
  }
}

function automaticMode(running: RunningConfig | undefined, next: RunningConfig): ApplyMode {
  return running && !needsReboot(running.config, next.config) ? "immediate" : "reboot";
}

/** @throws {ConnectError} if the node does not accept the request in its present state */
export async function admit(
  deps: RequestDeps,
  keeper: StateKeeper,
  { running, next, mode, allowReplacedSecrets, skipTrial, blocked }: Request,
): Promise<void> {
  if (running && mode === "reboot") refuseDuringWork(deps, "apply the configuration");
  if (running && !allowReplacedSecrets) {
    const fault = await refusing(() => keeper.secrets.returnFault(keeper.current, next, mode));
    if (fault !== undefined) throw invalid(fault);
  }
  const refusal = await refusalOf(deps, running, next, mode);
  if (refusal) throw refusal;
  // The undo of a run skips the trial, and has to bring back what the node had before.
  if (!running || skipTrial) return;
  const extensionFault = deps.extensionFault?.(running.config, next.config);
  if (extensionFault !== undefined) throw invalid(extensionFault);
  if (blocked.length > 0) {
    const head = "Cannot apply the configuration: it would not take effect; --skip-trial saves " +
      "it anyway";
    throw precondition(boundedText([head, ...blocked].join("\n")));
  }
  const versionFault = await deps.versionFault?.(running.config, next.config);
  if (versionFault === undefined) return;
  const head = "Cannot use these versions of Kubernetes; --skip-trial applies them anyway";
  throw precondition(`${head}\n${versionFault}`);
}

/**
 * Returns the event for a request. If the change gets a trial, this measures its baseline.
 *
 * @param confirmMs how long the trial waits for a client to confirm it, if it does
 */
export async function requestEvent(
  { judge, clock }: RequestDeps,
  keeper: StateKeeper,
  request: Request,
  { kind, confirmMs }: { readonly kind: ApplyEvent["kind"]; readonly confirmMs?: number },
): Promise<ApplyEvent> {
  const { next, plan, client, dryRun, skipTrial, skipWorkloadCheck, endsTrial } = request;
  const now = keeper.current;
  // During a trial, a rollback returns to the text from before that trial, not to the running one.
  const fallback = await keeper.parse(fallbackOf(now));
  const sinceFallback = planChange(fallback.config, next.config);
  const isJudgedByNode = judge !== undefined && !skipTrial && sinceFallback.length > 0;
  const hasTrial = confirmMs !== undefined || isJudgedByNode;

  const options = { client, earlier: now.trial?.baseline, skipWorkloadCheck };
  const baseline = hasTrial && !dryRun ? await judge?.baseline(plan, options) : undefined;
  // Without a baseline from the same trial, pods that cannot be read would go unchecked.
  const isChecked = checksWorkloads(next.config) && !now.trial;
  const fault = isChecked ? uncheckedPodsFault(baseline?.userPods) : undefined;
  if (fault !== undefined) throw precondition(`Cannot apply the configuration: ${fault}`);
  const lastingPart = await lastingPartOf(fallback, next, (text) => keeper.parse(text));
  const isLasting = !lastingPart && sinceFallback.some(({ lasting }) => lasting !== undefined);
  const terms = { baseline: baseline ?? { services: [] }, confirmMs, isLasting, lastingPart };
  return {
    kind,
    text: next.text,
    terms: hasTrial ? terms : undefined,
    endsTrial,
    time: new Date(clock.now()).toISOString(),
    fields: fieldsOf(plan),
  };
}
