/** Applies the configurations that clients send, and ends their trials. */
import { ConnectError } from "@connectrpc/connect";
import { SerialQueue } from "$lib/clock/mod.ts";
import { configDiff, type MachineConfig, planChange, trialFault } from "$lib/config/mod.ts";
import { formatDuration, hideSecrets, messageOf } from "$lib/text/mod.ts";
import { invalid, precondition, refusing, STATE_CLOSED } from "../config/refusals.ts";
import {
  advance,
  type ApplyMode,
  type ConfigEvent,
  type ConfigState,
  type HealthyParts,
  needsConfirmation,
  type Refusal,
  restated,
  runningChange,
} from "../config/state.ts";
import type { RunningConfig } from "../config/store.ts";
import { rebootWhenDrained, whenDrained } from "../init/power.ts";
import { blamedChange, withEvictions } from "./evictions.ts";
import { probeWarnings } from "./probing.ts";
import {
  type Applied,
  type ApplyOptions,
  readRequest,
  type Request,
  type RequestDeps,
  requestEvent,
  runChecks,
} from "./request.ts";
import { StateKeeper } from "./state_keeper.ts";
import type { TrialWait, Verdict } from "./verdict.ts";
import { TrialWatch } from "./watch.ts";

const FOREVER = new AbortController().signal;

const STAGED_NOTE = "previously staged changes will still take effect at the next reboot";

const TRIAL_REBOOTS = "Cannot try the configuration without a reboot: use another mode, or " +
  "'apply-config --try' from this project's talosctl, which reboots the node\ndiff: ";

/** Maximum length of a rollback reason, which may quote other programs' output. */
const MAX_CAUSE_LENGTH = 2_000;
/** How long `try()` waits for the verdict on the previous change. */
const TRY_WAIT_MS = 30_000;

export interface ConfigChangesDeps extends RequestDeps {
  /** Encrypts the STATE volume as configured, before the first configuration is saved there. */
  readonly prepareState: (config: MachineConfig) => Promise<void>;
}

type Overrides = Pick<ApplyOptions, "allowReplacedSecrets" | "signal">;

/**
 * Applies new configurations, immediately or at the next boot, and rolls back those that fail their
 * trial. A refused configuration changes nothing. Concurrent calls are processed in order.
 */
export class ConfigChanges {
  readonly #queue = new SerialQueue();
  readonly #keeper: StateKeeper;
  readonly #watch: TrialWatch;

  constructor(readonly deps: ConfigChangesDeps) {
    this.#keeper = new StateKeeper(deps, (state) => this.#watch.follow(state));
    this.#watch = new TrialWatch(deps, {
      onWait: (wait) => this.#reportWait(wait),
      onEnd: (verdict, outdated) => this.#queueVerdict(verdict, outdated),
    });
  }

  /**
   * Applies a configuration. The mode `auto` reboots only if the change needs it.
   *
   * @throws {ConnectError} with all reasons for a refusal
   */
  apply(data: Uint8Array, mode: ApplyMode | "auto", options: ApplyOptions = {}): Promise<Applied> {
    return this.#queue.run(async () => {
      const request = await readRequest(this.deps, data, mode, options);
      const { warnings, refusal } = await runChecks(this.deps, this.#keeper, request);
      if (refusal) throw refusal;
      return await this.#apply(request, warnings);
    });
  }

  /** Returns what `apply` would do, and why it would refuse. Throws if the text is not valid. */
  check(
    data: Uint8Array,
    mode: ApplyMode | "auto",
    options: Omit<ApplyOptions, "dryRun"> = {},
  ): Promise<Applied & Partial<Refusal>> {
    const dryRun = { ...options, dryRun: true, omitDiff: true, endsTrial: mode === "auto" };
    return this.#queue.run(async () => {
      const request = await readRequest(this.deps, data, mode, dryRun);
      const { warnings, refusal } = await runChecks(this.deps, this.#keeper, request);
      try {
        if (refusal) throw refusal;
        return await this.#apply(request, warnings);
      } catch (error) {
        if (!(error instanceof ConnectError)) throw error;
        return { ...request.applied, warnings, refusal: error.rawMessage };
      }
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
    await this.#awaitVerdict();
    return await this.#queue.run(async () => {
      const tryOptions = { ...live, ...options, isTry: true };
      const request = await readRequest(this.deps, data, "auto", tryOptions);
      const warnings = await this.#try(request, ms, { mayReboot: !live });
      return { ...request.applied, warnings, mode: "try" };
    });
  }

  /** Keeps the configuration on trial. @throws {ConnectError} if there is none */
  confirm(): Promise<void> {
    return this.#queue.run(async () => {
      const next = await this.#keeper.validStateAfter(this.#state, { kind: "confirm" });
      await this.#keeper.commit(next);
      this.deps.log(`configuration confirmed via the API${this.#memoryNote}`);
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
    if (!changes.some((change) => change.number === number)) {
      throw fault("it is not in the history; see 'talosctl config-history'");
    }
    const text = await this.deps.config.history.text(this.deps.savedConfig, number);
    if (text !== undefined) return text;
    throw fault(
      "it is no longer stored on the node; old configurations are erased if they contain a key, " +
        "token or passphrase that is no longer in use",
    );
  }

  /**
   * Continues a trial from the previous boot, if any, and erases replaced secrets from the history.
   */
  async resume(): Promise<void> {
    // The first value arrives once the node is configured.
    for await (const _ of this.deps.config.running.watch(FOREVER)) break;
    this.#watch.follow(this.#state);
    await this.#queue.run(() => this.#keeper.secrets.erase(this.#state));
  }

  /**
   * Saves the state before this boot ends. The next boot continues a trial that is in progress,
   * unless this boot has failed.
   *
   * @param failure why the boot has failed
   */
  async stop(failure?: string): Promise<void> {
    try {
      await this.#queue.run(() => this.#stop(failure));
    } catch (error) {
      this.deps.log(messageOf(error));
    }
  }

  /** Adds a pod that the kubelet has just evicted to the history, if a change may be the cause. */
  async recordEviction(pod: string): Promise<void> {
    // A change that is still in the queue cannot be the cause.
    const number = blamedChange(this.#state.changes, this.deps.clock.now());
    if (number === undefined) return;
    await this.#queue.run(async () => {
      const next = { ...this.#state, changes: withEvictions(this.#state.changes, number, [pod]) };
      this.#keeper.publish(next);
      await this.#keeper.save(next).catch((error) => this.deps.log(messageOf(error)));
    });
  }

  get #state(): ConfigState {
    return this.#keeper.current;
  }

  /** Log line suffix for a node that cannot save its configuration. */
  get #memoryNote(): string {
    return this.deps.savedConfig.available ? "" : ", in memory only";
  }

  async #apply(request: Request, preflightWarnings: readonly string[]): Promise<Applied> {
    const { deps } = this;
    const { running, next, mode, dryRun, applied } = request;
    const warnings = [...preflightWarnings];
    if (!running) {
      if (!dryRun) await this.#applyFirst(next);
      return { ...applied, warnings };
    }

    const hadStaged = this.#state.onReboot !== undefined;
    const event = await requestEvent(deps, this.#keeper, request, { kind: mode });
    const state = await this.#keeper.validStateAfter(this.#state, event);
    const leavesStaged = mode === "immediate" && state.onReboot !== undefined;
    if (event.terms) warnings.push(...probeWarnings(event.terms.baseline, request.plan));
    if (leavesStaged) warnings.push(STAGED_NOTE);
    if (dryRun) return { ...applied, warnings };

    await this.#keeper.commit(state, next);
    if (mode === "immediate") {
      const more = leavesStaged ? "; the remaining changes take effect at the next boot" : "";
      deps.log(`configuration replaced via the API${this.#memoryNote}${more}`);
      return { ...applied, warnings, change: runningChange(state.changes) };
    }
    const replacing = hadStaged ? ", replacing the previous one" : "";
    deps.log(`configuration for the next boot saved via the API${replacing}`);
    if (mode === "reboot") await rebootWhenDrained(deps, "API");
    const staged = state.changes.find((change) => change.state === "staged");
    return { ...applied, warnings, change: staged ?? runningChange(state.changes) };
  }

  /** Starts the first configuration. A machine in maintenance mode continues its boot with it. */
  async #applyFirst(next: RunningConfig): Promise<void> {
    const { config, savedConfig, prepareState, log } = this.deps;
    await refusing(() => prepareState(next.config));
    if (savedConfig.isClosed) throw precondition(STATE_CLOSED);
    // Save the original text: it has the comments, and each boot adds the values of the platform.
    if (savedConfig.available) await refusing(() => savedConfig.save(next.text));
    config.pending.set({ changes: this.#state.changes });
    config.running.set(next);
    log(`configuration received via the API${this.#memoryNote}`);
  }

  /** Waits, with a timeout, for an automatic trial to finish. */
  async #awaitVerdict(): Promise<void> {
    const limit = AbortSignal.timeout(TRY_WAIT_MS);
    for await (const { trial } of this.deps.config.pending.watch(limit)) {
      if (!trial || needsConfirmation(trial)) return;
    }
  }

  /** Returns the warnings about the change. */
  async #try(
    request: Request,
    confirmMs: number,
    { mayReboot }: { mayReboot: boolean },
  ): Promise<string[]> {
    const { running, next, mode } = request;
    if (!running) {
      throw precondition(
        "Cannot try the configuration: the node is not configured yet",
      );
    }
    // Rolling back a trial that started with a reboot takes another reboot.
    const involvesReboot = mode === "reboot" || this.#state.trial?.afterBoot;
    if (involvesReboot && !mayReboot) {
      throw invalid(TRIAL_REBOOTS + configDiff(running.config, next.config));
    }
    const { warnings, refusal } = await runChecks(this.deps, this.#keeper, request);
    if (refusal) throw refusal;
    if (mode === "reboot") {
      const fault = trialFault(running.config, next.config);
      if (fault !== undefined) throw invalid(`Cannot try the configuration: ${fault}`);
      await this.#tryAfterReboot(request, confirmMs);
    } else await this.#tryNow(request, confirmMs);
    return warnings;
  }

  async #tryNow(request: Request, confirmMs: number): Promise<void> {
    const event = await requestEvent(this.deps, this.#keeper, request, { kind: "try", confirmMs });
    const state = await this.#keeper.validStateAfter(this.#state, event);
    // Refuse a trial that could not be confirmed later.
    await this.#keeper.validStateAfter(state, { kind: "confirm" });
    if (request.dryRun) return;
    await this.#keeper.commit(state, request.next);
    const end = `it will be rolled back in ${formatDuration(confirmMs)} unless confirmed`;
    this.deps.log(`configuration applied on trial via the API; ${end}`);
  }

  /** A dry run never gets here, because trials that reboot don't support dry runs. */
  async #tryAfterReboot(request: Request, confirmMs: number): Promise<void> {
    const { power, log } = this.deps;
    const keeper = this.#keeper;
    const event = await requestEvent(this.deps, keeper, request, {
      kind: "tryOnReboot",
      confirmMs,
    });
    const state = await keeper.validStateAfter(this.#state, event);
    await keeper.commit(state, request.next);
    const duration = formatDuration(confirmMs);
    log(`configuration saved via the API; it will be on trial for ${duration} after the reboot`);
    const blocked = { action: "try the configuration", remedy: "nothing was changed" };
    try {
      await whenDrained(this.deps, "reboot", blocked, () => {
        keeper.publish({ ...this.#state, isRebooting: true });
        power.request("reboot", "API");
      });
    } catch (error) {
      await keeper.commit(await keeper.stateAfter(this.#state, { kind: "unstage" }));
      throw error;
    }
  }

  async #stop(failure: string | undefined): Promise<void> {
    const { trial, onRebootTerms, isRebooting, isStopping } = this.#state;
    if (isRebooting || isStopping) return;
    if (failure !== undefined) {
      // If a release is on trial, it may be to blame. The configuration then stays on trial, and
      // the previous release tries it again.
      if (this.deps.releases?.onTrial) return;
      return await this.#endTrial({ cause: `the boot failed: ${failure}` }, { mayReboot: false });
    }
    const baseline = onRebootTerms && !trial ? await this.#measureStaged() : undefined;
    // `advance()` refuses this event only while the node reboots.
    const next = advance(this.#state, { kind: "stop", baseline }) as ConfigState;
    this.#keeper.publish(next);
    if (trial || onRebootTerms) await this.#keeper.save(next);
  }

  /**
   * Measures a new baseline for a staged change, because what worked when it was staged may have
   * been stopped on purpose since then. The baseline omits the client that sent the change.
   */
  async #measureStaged(): Promise<HealthyParts | undefined> {
    const { onReboot = "", changes } = this.#state;
    const staged = changes.find(({ state }) => state === "staged");
    if (staged?.mode !== "onReboot") return undefined;
    const before = await this.#keeper.parse(this.#state.running);
    const after = await this.#keeper.parse(onReboot);
    const skipWorkloadCheck = this.#state.onRebootTerms?.baseline.userPods === undefined;
    const plan = planChange(before.config, after.config);
    return await this.deps.judge?.baseline(plan, { skipWorkloadCheck });
  }

  #reportWait({ reason, isSymptom, isWatching }: TrialWait): void {
    const { config: { pending }, log } = this.deps;
    const detail = boundedCause(reason);
    if (detail !== "") log(`configuration on trial, waiting: ${detail}`);
    pending.set({
      ...pending.value,
      changes: restated(this.#state.changes, "trial", "trial", detail),
      symptom: isSymptom ? detail : undefined,
      watchingChange: isWatching ? runningChange(this.#state.changes)?.number : undefined,
    });
  }

  /** @param outdated is aborted if a request ahead in the queue has replaced or ended the trial */
  #queueVerdict(verdict: Verdict, outdated: AbortSignal): void {
    const ended = this.#queue.run(async () => {
      if (!outdated.aborted) await this.#endTrial(verdict, { mayReboot: true });
    });
    ended.catch((error) => this.deps.log(`Cannot end the trial: ${messageOf(error)}`));
  }

  /**
   * Ends the trial: keeps the configuration if it has passed, and otherwise rolls it back. It does
   * so even if STATE cannot be written.
   */
  async #endTrial(
    { cause: failure, warning = "", findings = [] }: Verdict,
    { mayReboot }: { mayReboot: boolean },
  ): Promise<void> {
    const { power, log } = this.deps;
    const keeper = this.#keeper;
    const { changes } = this.#state;
    // The kubelet doesn't log the running pods that it rejects after a restart.
    const evicted = findings.flatMap(({ evictedPods = [] }) => evictedPods);
    const number = runningChange(changes)?.number;
    const now = { ...this.#state, changes: withEvictions(changes, number, evicted) };
    if (!now.trial) return;
    const cause = failure === undefined ? undefined : boundedCause(failure);
    const event: ConfigEvent = cause === undefined
      ? { kind: "pass", warning }
      : { kind: "fail", cause };
    // A worker thread failure must not keep a bad configuration running.
    const next = await keeper.stateAfter(now, event).catch(() =>
      advance(now, event) as ConfigState
    );
    // If this fails, the record of the trial remains, and the next boot rolls back.
    await keeper.save(next).catch((error) => log(messageOf(error)));
    const parsed = next.isRebooting
      ? undefined
      : await keeper.parse(next.running).catch(() => undefined);
    // If the configuration cannot be parsed now, reboot to apply it.
    keeper.publish({ ...next, isRebooting: !parsed }, parsed);

    if (cause === undefined) log(`configuration kept: ${warning || "the health checks passed"}`);
    else if (now.trial.isLasting) {
      log(`configuration failed its trial, but cannot be rolled back: ${cause}`);
    } else if (parsed) log(`configuration rolled back: ${cause}`);
    else if (mayReboot) {
      log(`rebooting to roll back the configuration: ${cause}`);
      power.request("reboot", "a failed configuration trial");
    }
  }
}

function boundedCause(reason: string): string {
  return hideSecrets(reason).slice(0, MAX_CAUSE_LENGTH);
}
