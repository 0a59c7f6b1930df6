/** Carries out what modes.ts decides: saves configurations, runs them, and ends their trials. */
import { ConnectError } from "@connectrpc/connect";
import {
  configDiff,
  INLINE_CONFIG_BYTES,
  type MachineConfig,
  multierror,
  needsReboot,
  planChange,
  type PlannedChange,
  trialFault,
} from "$lib/config/mod.ts";
import { type Problem, problemText } from "$lib/problems/mod.ts";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";
import { hideLogins, messageOf } from "$lib/text/mod.ts";
import { rebootWhenDrained, refuseDuringWork, whenDrained } from "../init/power.ts";
import {
  type AdmissionDeps,
  changeWarnings,
  closedFault,
  effectLines,
  fieldsOf,
  lastingPartOf,
  refusalOf,
  trialRefusal,
} from "./admission.ts";
import type { HistoryVolume } from "../config/history.ts";
import {
  added,
  advance,
  type ApplyEvent,
  type ApplyMode,
  type ConfigEvent,
  type ConfigState,
  fallbackOf,
  type HealthyParts,
  needsConfirmation,
  type Refusal,
  restated,
  runningChange,
} from "../config/state.ts";
import {
  alreadyConfigured,
  boundedText,
  invalid,
  precondition,
  refusing,
} from "../config/refusals.ts";
import { ConfigError, type ConfigStore, type RunningConfig } from "../config/store.ts";
import { TrialWatch, type TrialWatchDeps } from "./watch.ts";
import type { TrialWait } from "./verdict.ts";
import type { AdvanceRequest } from "../config/worker.ts";
import { SecretGuard } from "./secrets.ts";
import { probeWarnings } from "./probing.ts";

const FOREVER = new AbortController().signal;

const STAGED_NOTE = "the changes that were staged earlier still take effect with the next reboot";

const TRIAL_REBOOTS = "Cannot try the configuration without a reboot: use another mode, or " +
  "'apply-config --try' with the talosctl of this system, which reboots\ndiff: ";

/** Maximum length of the cause of a rollback, which may quote other programs. */
const MAX_CAUSE_LENGTH = 2_000;
/** How long `try()` waits for the verdict on the previous change. */
const TRY_WAIT_MS = 30_000;

export interface ConfigChangesDeps extends TrialWatchDeps, AdmissionDeps {
  readonly config: Pick<
    ConfigStore,
    "history" | "pending" | "readInBackground" | "replaced" | "running"
  >;
  readonly savedConfig: HistoryVolume & AdmissionDeps["savedConfig"];
  /** Encrypts the STATE volume as configured, before the first configuration is saved there. */
  readonly prepareState: (config: MachineConfig) => Promise<void>;
  /** Runs `advance()` on another thread, for large texts. By default it runs on this thread. */
  readonly advanceInWorker?: (request: AdvanceRequest) => Promise<ConfigState | Refusal>;
  readonly log: (line: string) => void;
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
  /** Keep the change even if the user's pods do not stay ready. */
  readonly skipWorkloadCheck?: boolean;
  /** Accept keys, tokens and passphrases that the node has replaced or removed. */
  readonly allowReplacedSecrets?: boolean;
  /** The address of the caller. */
  readonly client?: string;
}

type Overrides = Pick<ApplyOptions, "allowReplacedSecrets">;

/** A valid configuration that a client has sent. */
interface Request extends ApplyOptions {
  readonly running: RunningConfig | undefined;
  readonly next: RunningConfig;
  readonly mode: ApplyMode;
  readonly plan: readonly PlannedChange[];
  /** The problems that the configuration is certain to cause. */
  readonly expected: readonly Problem[];
  readonly applied: Applied;
}

/**
 * Applies new configurations, immediately or at the next boot, and rolls back those that fail their
 * trial. A refused configuration changes nothing. Concurrent calls are processed in order.
 */
export class ConfigChanges {
  #last: Promise<unknown> = Promise.resolve();
  readonly #watch: TrialWatch;
  readonly #secrets: SecretGuard;

  constructor(readonly deps: ConfigChangesDeps) {
    this.#secrets = new SecretGuard(deps, (text) => this.#parsed(text));
    this.#watch = new TrialWatch(deps, {
      onWait: (wait) => this.#reportWait(wait),
      onEnd: (cause, outdated) =>
        void this.#enqueue(async () => outdated.aborted || await this.#end(cause))
          .catch((error) => deps.log(`Cannot end the trial: ${messageOf(error)}`)),
    });
  }

  /**
   * Applies a configuration. The mode `auto` reboots only if the change needs it.
   *
   * @throws {ConnectError} with all reasons for a refusal
   */
  apply(data: Uint8Array, mode: ApplyMode | "auto", options: ApplyOptions = {}): Promise<Applied> {
    return this.#enqueue(async () => await this.#apply(await this.#read(data, mode, options)));
  }

  /** Returns what `apply` would do, and why it would refuse. Throws if the text is not valid. */
  check(
    data: Uint8Array,
    mode: ApplyMode | "auto",
    options: Overrides = {},
  ): Promise<Applied & Partial<Refusal>> {
    return this.#enqueue(async () => {
      const request = await this.#read(data, mode, {
        ...options,
        dryRun: true,
        endsTrial: mode === "auto",
      });
      return await this.#apply(request).catch((error) => {
        if (!(error instanceof ConnectError)) throw error;
        const refusal = error.rawMessage;
        const warnings = request.applied.warnings.filter((line) => !refusal.includes(line));
        return { ...request.applied, warnings, refusal };
      });
    });
  }

  /**
   * Applies a configuration, and rolls it back after `ms` unless `confirm` is called. If it cannot
   * be applied immediately, the machine reboots, and the time starts when its API is up again.
   *
   * @param live if set, a trial that needs a reboot is refused
   */
  async try(
    data: Uint8Array,
    ms: number,
    live?: Pick<ApplyOptions, "dryRun">,
    options: Overrides = {},
  ): Promise<Applied> {
    for await (
      const { trial } of this.deps.config.pending.watch(AbortSignal.timeout(TRY_WAIT_MS))
    ) {
      if (!trial || needsConfirmation(trial)) break;
    }
    return await this.#enqueue(async () => {
      const request = await this.#read(data, "auto", { ...live, ...options });
      const { running, next, mode, dryRun } = request;
      if (!running) throw precondition("Cannot try the configuration: none is running yet");
      if (live && (mode === "reboot" || this.#state.trial?.afterBoot)) {
        throw invalid(TRIAL_REBOOTS + configDiff(running.config, next.config));
      }
      await this.#admit(request);
      const fault = mode === "reboot" ? trialFault(running.config, next.config) : undefined;
      if (fault !== undefined) throw invalid(`Cannot try the configuration: ${fault}`);
      const event = await this.#eventOf(request, mode === "reboot" ? "tryOnReboot" : "try", ms);
      const state = await this.#checked(this.#state, event);
      // Refuse a trial that could not be confirmed later.
      if (mode !== "reboot") await this.#checked(state, { kind: "confirm" });
      if (!dryRun) await this.#commit(state, next);
      if (mode === "reboot") await this.#rebootToTry(ms);
      else if (!dryRun) {
        const end = `rolled back in ${ms / 1000} s unless confirmed`;
        this.deps.log(`configuration applied on trial by API, ${end}`);
      }
      return { ...request.applied, mode: "try" };
    });
  }

  /** Keeps the configuration on trial. @throws {ConnectError} if there is none */
  confirm(): Promise<void> {
    return this.#enqueue(async () => {
      await this.#commit(await this.#checked(this.#state, { kind: "confirm" }));
      this.deps.log(`configuration confirmed by API${this.#place}`);
    });
  }

  /**
   * Returns the configuration text of a change in the history.
   *
   * @throws {ConnectError} if the node no longer has it
   */
  async textOf(number: number): Promise<string> {
    const { changes, running } = this.#state;
    if (runningChange(changes)?.number === number) return running;
    const fault = (why: string) => invalid(`Cannot read configuration ${number}: ${why}`);
    if (!changes.some((one) => one.number === number)) {
      throw fault("see 'talosctl config-history' for others");
    }
    const text = await this.deps.config.history.text(this.deps.savedConfig, number);
    if (text !== undefined) return text;
    throw fault(
      "the node no longer has its text; it erases each one with a key, token or passphrase that " +
        "it does not use any more",
    );
  }

  /**
   * Continues a trial from the previous boot, if any, and erases replaced secrets from the history.
   */
  async resume(): Promise<void> {
    for await (const _ of this.deps.config.running.watch(FOREVER)) {
      this.#watch.follow(this.#state);
      return await this.#enqueue(() => this.#secrets.erase(this.#state));
    }
  }

  /**
   * Saves the state before this boot ends. The next boot continues a trial that is in progress,
   * unless this boot has failed.
   *
   * @param failure why the boot has failed
   */
  stop(failure?: string): Promise<void> {
    return this.#enqueue(async () => {
      const { trial, onRebootTerms, isRebooting, isStopping } = this.#state;
      if (isRebooting || isStopping) return;
      if (failure !== undefined) {
        // If a release is on trial, it may be to blame. The configuration then stays on trial, and
        // the previous release tries it again.
        if (!this.deps.releases?.onTrial) await this.#end(`the boot failed: ${failure}`, false);
        return;
      }
      // Measure the baseline again, because what worked when the change was staged may have been
      // stopped on purpose since then.
      const baseline = trial || !onRebootTerms ? undefined : await this.#refreshed();
      const next = advance(this.#state, { kind: "stop", baseline }) as ConfigState;
      this.#use(next);
      if (trial || onRebootTerms) await this.#save(next);
    }).catch((error) => this.deps.log(messageOf(error)));
  }

  /**
   * Measures a new baseline for a staged change. It does not include the client that sent the
   * change, which may have left long ago.
   */
  async #refreshed(): Promise<HealthyParts | undefined> {
    const { onReboot = "", changes } = this.#state;
    if (changes.find(({ state }) => state === "staged")?.mode !== "onReboot") return undefined;
    const before = await this.#parsed(this.#state.running);
    const after = await this.#parsed(onReboot);
    const skipWorkloadCheck = this.#state.onRebootTerms?.baseline.userPods === undefined;
    const plan = planChange(before.config, after.config);
    return await this.deps.judge?.baseline(plan, { skipWorkloadCheck });
  }

  get #state(): ConfigState {
    const { pending, running } = this.deps.config;
    const state = { changes: [], ...pending.value, running: running.value?.text ?? "" };
    if (state.changes.length > 0) return state;
    return { ...state, changes: added([], { kind: "boot", fields: [] }, "kept") };
  }

  get #place(): string {
    return this.deps.savedConfig.available ? "" : ", in memory only";
  }

  /** Reads a new configuration. Also logs its warnings, except in a dry run. */
  async #read(data: Uint8Array, wanted: ApplyMode | "auto", options: ApplyOptions) {
    const { config, log } = this.deps;
    const running = config.running.value;
    // Checked inside the queue, so that no other call can apply a configuration in between.
    if (options.first && running) throw alreadyConfigured();
    const warnings: string[] = [];
    const next = await config.readInBackground(data, (line) => {
      warnings.push(line);
      if (!options.dryRun) log(line);
    }).catch((error) => {
      throw error instanceof ConfigError ? invalid(multierror(error.findings).trimEnd()) : error;
    });
    const isLive = running && !needsReboot(running.config, next.config);
    const mode: ApplyMode = wanted !== "auto" ? wanted : isLive ? "immediate" : "reboot";
    const plan = running ? planChange(running.config, next.config) : [];
    if (running) warnings.push(...await changeWarnings(this.deps, next, { plan, mode }));
    const fresh = !running && !this.deps.savedConfig.available;
    warnings.push(...await this.deps.machineWarnings?.(next, fresh) ?? []);
    const expected = await this.deps.predict?.(next.config) ?? [];
    warnings.push(...expected.map(problemText));
    const diff = running && options.dryRun ? configDiff(running.config, next.config) : "";
    const isUnchanged = running !== undefined && plan.length === 0 && diff === "";
    const applied = { mode, diff, isUnchanged, effects: effectLines(plan, mode), warnings };
    return { ...options, running, next, mode, plan, expected, applied };
  }

  async #admit({ running, next, mode, allowReplacedSecrets }: Request): Promise<void> {
    if (running && mode === "reboot") refuseDuringWork(this.deps, "apply the configuration");
    if (running && !allowReplacedSecrets) {
      const fault = await refusing(() => this.#secrets.returnFault(this.#state, next, mode));
      if (fault !== undefined) throw invalid(fault);
    }
    const refusal = await refusalOf(this.deps, running, next, mode);
    if (refusal) throw refusal;
  }

  async #apply(request: Request): Promise<Applied> {
    const { running, next, mode, dryRun, applied } = request;
    await this.#admit(request);
    if (!running) {
      if (!dryRun) await this.#receive(next);
      return applied;
    }
    // Predicted problems do not block a staged change, because the machine can get a disk or
    // another address before the reboot.
    if (!request.skipTrial && mode !== "onReboot") {
      const refusal = await trialRefusal(this.deps, running, request.expected);
      if (refusal) throw refusal;
    }
    const replaces = this.#state.onReboot === undefined ? "" : ", replacing the previous one";
    const event = await this.#eventOf(request, mode);
    const state = await this.#checked(this.#state, event);
    const isPartial = mode === "immediate" && state.onReboot !== undefined;
    const unchecked = event.terms ? probeWarnings(event.terms.baseline, request.plan) : [];
    const warnings = [...applied.warnings, ...unchecked, ...isPartial ? [STAGED_NOTE] : []];
    if (dryRun) return { ...applied, warnings };
    await this.#commit(state, next);
    const more = isPartial ? ", more changes follow at the next boot" : "";
    this.deps.log(
      mode === "immediate"
        ? `configuration replaced by API${this.#place}${more}`
        : `configuration for the next boot saved by API${replaces}`,
    );
    if (mode === "reboot") await rebootWhenDrained(this.deps, "API");
    const staged = state.changes.find((one) => mode !== "immediate" && one.state === "staged");
    return { ...applied, warnings, change: staged ?? runningChange(state.changes) };
  }

  /** Starts the first configuration. A machine in maintenance mode continues its boot with it. */
  async #receive(next: RunningConfig): Promise<void> {
    const { config, savedConfig, prepareState, log } = this.deps;
    await refusing(() => prepareState(next.config));
    if (savedConfig.isClosed) throw closedFault();
    // Save the original text: it has the comments, and each boot adds the values of the platform.
    if (savedConfig.available) await refusing(() => savedConfig.save(next.text));
    config.pending.set({ changes: this.#state.changes });
    config.running.set(next);
    log(`configuration received by API${this.#place}`);
  }

  /** Returns the event for a request. If the change gets a trial, this measures its baseline. */
  async #eventOf(request: Request, kind: ApplyEvent["kind"], confirmMs?: number) {
    const { next, plan, client, dryRun, skipTrial, skipWorkloadCheck, endsTrial } = request;
    const { judge, clock } = this.deps;
    const now = this.#state;
    const fallback = await this.#parsed(fallbackOf(now));
    const total = planChange(fallback.config, next.config);
    const isJudged = confirmMs !== undefined || judge && !skipTrial && total.length > 0;
    const options = { client, earlier: now.trial?.baseline, skipWorkloadCheck };
    const measured = isJudged && !dryRun && await judge?.baseline(plan, options);
    const lastingPart = await lastingPartOf(fallback, next, (text) => this.#parsed(text));
    const isLasting = !lastingPart && total.some(({ lasting }) => lasting !== undefined);
    const terms = { baseline: measured || { services: [] }, confirmMs, isLasting, lastingPart };
    const entry = { time: new Date(clock.now()).toISOString(), fields: fieldsOf(plan) };
    return { kind, text: next.text, terms: isJudged ? terms : undefined, endsTrial, ...entry };
  }

  async #parsed(text: string): Promise<RunningConfig> {
    const { config } = this.deps;
    if (config.running.value?.text === text) return config.running.value;
    const data = new TextEncoder().encode(text);
    return await config.readInBackground(data, () => {}, { repair: true });
  }

  async #rebootToTry(ms: number): Promise<void> {
    const { power, log } = this.deps;
    log(`configuration for a trial of ${ms / 1000} s after a reboot saved by API`);
    const blocked = { action: "try the configuration", remedy: "nothing was changed" };
    await whenDrained(this.deps, "reboot", blocked, () => {
      this.#use({ ...this.#state, isRebooting: true });
      power.request("reboot", "API");
    }).catch(async (error) => {
      await this.#commit(await this.#advanced(this.#state, { kind: "unstage" }));
      throw error;
    });
  }

  /** Returns the state after an event. @throws {ConnectError} if it is refused */
  async #advanced(now: ConfigState, event: ConfigEvent): Promise<ConfigState> {
    const { advanceInWorker } = this.deps;
    const texts = [now.running, now.onReboot, "text" in event ? event.text : ""];
    const isLarge = texts.some((text = "") => text.length > INLINE_CONFIG_BYTES);
    const next = advanceInWorker && now.onReboot !== undefined && isLarge
      ? await advanceInWorker({ now, event })
      : advance(now, event);
    if ("refusal" in next) throw precondition(next.refusal);
    return next;
  }

  /**
   * Like `#advanced()`, but also refuses a change that would make the staged configuration invalid.
   */
  async #checked(now: ConfigState, event: ConfigEvent): Promise<ConfigState> {
    const next = await this.#advanced(now, event);
    const { onReboot } = next;
    const isKnown = onReboot === now.onReboot || "text" in event && onReboot === event.text;
    if (onReboot === undefined || isKnown) return next;
    try {
      await this.deps.config.readInBackground(new TextEncoder().encode(onReboot), () => {});
      return next;
    } catch (error) {
      throw precondition(
        boundedText(
          "Cannot apply the configuration now: the one that is saved for the next boot would be " +
            `invalid with this change; reboot first\n${messageOf(error)}`,
        ),
      );
    }
  }

  /** Saves a state, and then uses it. @throws {ConnectError} if it cannot be saved */
  async #commit(next: ConfigState, parsed?: RunningConfig): Promise<void> {
    await this.#save(next);
    this.#use(next, parsed);
  }

  async #save(next: ConfigState): Promise<void> {
    const { config, savedConfig, log } = this.deps;
    if (savedConfig.isClosed) throw closedFault();
    const now = this.#state;
    await refusing(() => this.#secrets.record(now, next));
    await refusing(() => config.history.save(savedConfig, { now, next }, log));
    await this.#secrets.erase(next, now);
  }

  #use({ running, ...pending }: ConfigState, parsed?: RunningConfig): void {
    const { config } = this.deps;
    config.pending.set(pending.trial ? pending : { ...pending, symptom: undefined });
    if (parsed?.text === running && parsed !== config.running.value) config.running.set(parsed);
    this.#watch.follow(this.#state);
  }

  #reportWait({ reason, isSymptom }: TrialWait): void {
    const { config: { pending }, log } = this.deps;
    const detail = boundedCause(reason);
    if (detail !== "") log(`configuration on trial, waiting: ${detail}`);
    pending.set({
      ...pending.value,
      changes: restated(this.#state.changes, "trial", "trial", detail),
      symptom: isSymptom ? detail : undefined,
    });
  }

  /**
   * Ends the trial: keeps the configuration if `reason` is undefined, and otherwise rolls it back.
   * It does so even if STATE cannot be written.
   */
  async #end(reason: string | undefined, mayReboot = true): Promise<void> {
    const { power, log } = this.deps;
    const now = this.#state;
    if (!now.trial) return;
    const cause = reason === undefined ? undefined : boundedCause(reason);
    const event: ConfigEvent = cause === undefined ? { kind: "pass" } : { kind: "fail", cause };
    const next = await this.#advanced(now, event).catch(() => advance(now, event) as ConfigState);
    // If this fails, the record of the trial remains, and the next boot rolls back.
    await this.#save(next).catch((error) => log(messageOf(error)));
    const parsed = next.isRebooting ? undefined : await this.#parsed(next.running).catch(() => {});
    this.#use({ ...next, isRebooting: !parsed }, parsed ?? undefined);
    if (cause === undefined) log("configuration kept: the node works as before");
    else if (now.trial.isLasting) log(`configuration failed, but cannot be undone: ${cause}`);
    else if (parsed) log(`configuration rolled back: ${cause}`);
    else if (mayReboot) {
      log(`rebooting to roll back the configuration: ${cause}`);
      power.request("reboot", "the failed trial of the configuration");
    }
  }

  #enqueue<T>(work: () => Promise<T>): Promise<T> {
    const turn = this.#last.then(work);
    this.#last = turn.catch(() => {});
    return turn;
  }
}

function boundedCause(reason: string): string {
  return hideLogins(reason).slice(0, MAX_CAUSE_LENGTH);
}
