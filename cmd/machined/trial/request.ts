/** Reads a configuration that a client has sent, and decides on the terms of its trial. */
import type { ConnectError } from "@connectrpc/connect";
import {
  applyOverrides,
  configDiff,
  multierror,
  needsReboot,
  planChange,
  type PlannedChange,
  type PreflightResult,
} from "$lib/config/mod.ts";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";
import { alreadyConfigured, invalid, precondition } from "../config/refusals.ts";
import { type ApplyEvent, type ApplyMode, fallbackOf } from "../config/state.ts";
import { ConfigError, type RunningConfig } from "../config/store.ts";
import { effectLines, fieldsOf, lastingPartOf } from "./effects.ts";
import type { StateKeeper, StateKeeperDeps } from "./state_keeper.ts";
import { checksWorkloads, uncheckedPodsFault } from "./user_pods.ts";
import type { TrialWatchDeps } from "./watch.ts";

export interface RequestDeps extends StateKeeperDeps, TrialWatchDeps {
  readonly config: StateKeeperDeps["config"];
  /** The list from `preflightChecks()`. */
  readonly checks: readonly Check[];
  /**
   * Returns whether the next boot would load a configuration from `talos.config`. That one would
   * replace a configuration with `persist: false`.
   */
  readonly hasSource?: () => Promise<boolean>;
  /** While a release is on trial, a reboot returns to the previous one. */
  readonly releases?: { readonly onTrial: boolean };
}

export type Check = (
  request: Request,
  deps: RequestDeps,
  keeper: StateKeeper,
) => readonly PreflightResult[] | Promise<readonly PreflightResult[]>;

/** The result of applying a configuration. `diff` is empty except in a dry run. */
export interface Applied {
  readonly mode: ApplyMode | "try";
  readonly diff: string;
  /** Whether the node already runs a configuration with the same values. */
  readonly isUnchanged?: boolean;
  /** One line for each effect: when a field is applied, or which component restarts. */
  readonly effects: readonly string[];
  /** Warnings about the change. */
  readonly warnings: readonly string[];
  /** Warnings about the configuration's values, whether they have changed or not. */
  readonly valueWarnings: readonly string[];
  /** The change whose verdict the client can wait for. */
  readonly change?: ConfigChangeSpec | undefined;
}

export interface ApplyOptions extends Pick<ApplyEvent, "endsTrial"> {
  /** Fail if the node has a configuration. */
  readonly first?: boolean;
  /** Run all checks, but change nothing. */
  readonly dryRun?: boolean;
  /** Keep the change even if something stops working. */
  readonly skipTrial?: boolean;
  /** Keep the change even if the user's pods do not stay ready, or lose what they use. */
  readonly skipWorkloadCheck?: boolean;
  /** Accept keys, tokens and passphrases that the node has replaced or removed. */
  readonly allowReplacedSecrets?: boolean;
  /** In a dry run, assume that the client takes over Talos' add-ons first. */
  readonly afterTakeover?: boolean;
  /** Leave the diff out of a refusal. */
  readonly omitDiff?: boolean;
  /** The client decides whether to keep the change, so possible harm is only a warning. */
  readonly isTry?: boolean;
  /** The address of the caller. */
  readonly client?: string;
  /** Aborted when the caller stops waiting. A change that hasn't begun by then is dropped. */
  readonly signal?: AbortSignal;
}

/** A valid configuration that a client has sent. */
export interface Request extends ApplyOptions {
  /** Undefined if the node has no configuration yet. */
  readonly running: RunningConfig | undefined;
  readonly next: RunningConfig;
  readonly mode: ApplyMode;
  /** The fields in which `next` differs from `running`. */
  readonly plan: readonly PlannedChange[];
  /** Whether this configuration would install the machine. */
  readonly isBlankMachine: boolean;
  /** The parts of the response that are known before the change is applied. */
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

  const { next, warnings: valueWarnings } = await parseNew(deps, data, options);
  const mode = wantedMode === "auto" ? automaticMode(running, next) : wantedMode;
  const plan = running ? planChange(running.config, next.config) : [];
  const isBlankMachine = !running && !deps.savedConfig.available;
  const diff = running && options.dryRun ? configDiff(running.config, next.config) : "";
  const isUnchanged = running !== undefined && plan.length === 0 && diff === "";
  const effects = effectLines(plan, mode);
  const applied = { mode, diff, isUnchanged, effects, warnings: [], valueWarnings };
  return { ...options, running, next, mode, plan, isBlankMachine, applied };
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

/** Runs the preflight checks until one of them refuses the request. */
export async function runChecks(
  deps: RequestDeps,
  keeper: StateKeeper,
  request: Request,
): Promise<{ readonly warnings: string[]; readonly refusal?: ConnectError }> {
  const { skipTrial, skipWorkloadCheck, isTry } = request;
  const flags = { skipTrial, skipWorkloadCheck: skipWorkloadCheck || skipTrial || isTry };
  const warnings = new Set<string>();
  for (const check of deps.checks) {
    const found = applyOverrides(await check(request, deps, keeper), flags);
    for (const line of found.warnings) warnings.add(line);
    const [first] = found.refusals;
    if (!first) continue;
    const refusal = first.isInvalid ? invalid(first.message) : precondition(first.message);
    return { warnings: [...warnings], refusal };
  }
  return { warnings: [...warnings] };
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
  // A caller that has given up assumes that nothing has changed.
  request.signal?.throwIfAborted();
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
