import { ConnectError } from "@connectrpc/connect";
import {
  configDiff,
  encryptionFault,
  INLINE_CONFIG_BYTES,
  isOtherCluster,
  type MachineConfig,
  multierror,
  needsReboot as changeNeedsReboot,
  planChange,
  trialFault,
} from "$lib/config/mod.ts";
import { sleepRunning } from "$lib/clock/mod.ts";
import type { Clock } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type PowerDeps, rebootWhenDrained, refuseDuringWork, whenDrained } from "../init/power.ts";
import {
  type ApplyMode,
  combine,
  type ConfigChange,
  type ConfigTexts,
  type Refusal,
  textOfNextBoot,
} from "./modes.ts";
import { ConfigFault, type ConfigStore, type RunningConfig, type SavedConfig } from "./store.ts";
import {
  alreadyConfigured,
  boundedText,
  invalid,
  precondition,
  refusing,
  secretsFault,
  signingFault,
  trustFault,
} from "./refusals.ts";
import type { CombineRequest } from "./worker.ts";

const FOREVER = new AbortController().signal;

const ETCD_NOTE = "cluster.etcd: the change takes effect with the next reboot";

const STAGED_NOTE = "the changes that were staged earlier still take effect with the next reboot";

const TRIAL_REBOOTS = "Cannot try the configuration without a reboot: use another mode, or " +
  "'apply-config --try' with the talosctl of this system, which reboots\ndiff: ";

const NO_VOLUME = "this node has no STATE volume";

/** The volume with the saved configuration. */
type StateVolume =
  & Pick<SavedConfig, "available" | "save" | "saveTrial" | "removeTrial">
  & Partial<Pick<SavedConfig, "fault" | "isClosed">>;

/** Dependencies of `ConfigChanges`. */
export interface ConfigChangesDeps extends PowerDeps {
  readonly config: Pick<ConfigStore, "pending" | "readInBackground" | "resumed" | "running">;
  readonly savedConfig: StateVolume;
  /**
   * Returns why a valid configuration cannot be used on this machine, because of its disks or its data. `fresh`
   * is set if the machine would be installed now.
   */
  readonly machineFault: (config: MachineConfig, fresh: boolean) => Promise<string | undefined>;
  /** Returns whether a boot finds another configuration, which replaces a saved one with `persist: false`. */
  readonly hasSource?: () => Promise<boolean>;
  /** Encrypts the STATE volume as configured, before the first configuration is saved there. */
  readonly prepareState: (config: MachineConfig) => Promise<void>;
  /** Merges large texts on another thread. Default: on this thread. */
  readonly combineInWorker?: (request: CombineRequest) => Promise<ConfigTexts | Refusal>;
  /** Whether the running release is on trial after an upgrade. A reboot returns to the previous one. */
  readonly releases?: { readonly onTrial: boolean };
  readonly log: (line: string) => void;
  readonly clock: Clock;
}

/** Effects of a configuration. */
export interface CheckResult {
  readonly diff: string;
  /** Why it would be refused. Undefined if it would be accepted. */
  readonly refusal: string | undefined;
  readonly warnings: readonly string[];
}

/** Options of `ConfigChanges.apply`. */
export interface ApplyOptions {
  /** Fail if the node has a configuration. */
  readonly first?: boolean;
  /** Make all checks, but change nothing. */
  readonly dryRun?: boolean;
  /** End a trial without a rollback, as Talos 1.x does. Otherwise the call fails during a trial. */
  readonly endsTrial?: boolean;
}

/** The effects of an accepted configuration. Only a dry run has a diff. */
export interface Applied extends Omit<CheckResult, "refusal"> {
  readonly mode: ApplyMode | "try";
}

/** A configuration that is rolled back unless it is confirmed. */
interface Trial {
  readonly before: RunningConfig;
  /** Whether the return to `before` needs a reboot. */
  readonly needsReboot: boolean;
  /** Aborted when the trial ends before its time limit. */
  readonly over: AbortController;
}

/**
 * Applies new configurations, immediately or at the next boot. A refused configuration changes nothing.
 * Concurrent calls are processed in order.
 */
export class ConfigChanges {
  #last: Promise<unknown> = Promise.resolve();
  #trial: Trial | undefined;
  /** Whether the machine reboots to start or to end a trial. Further changes would be lost. */
  #isRebooting = false;

  constructor(readonly deps: ConfigChangesDeps) {}

  /**
   * Applies a configuration. The mode `auto` reboots only if the change needs it.
   *
   * @throws {ConnectError} with all reasons for a refusal
   */
  apply(
    data: Uint8Array,
    wanted: ApplyMode | "auto",
    options: ApplyOptions = {},
  ): Promise<Applied> {
    const { first, dryRun, endsTrial } = options;
    return this.#enqueueChange(async () => {
      const { config, log } = this.deps;
      const running = config.running.value;
      // Checked inside the queue, so that no other call can apply a configuration in between.
      if (first && running) throw alreadyConfigured();
      const { next, warnings } = await this.#readWithWarnings(data, dryRun);
      const isLive = () => running && !changeNeedsReboot(running.config, next.config);
      const mode = wanted !== "auto" ? wanted : isLive() ? "immediate" : "reboot";
      if (running && mode === "reboot") refuseDuringWork(this.deps, "apply the configuration");
      const texts = await this.#plan(running, next, mode, endsTrial);
      if (running && mode === "immediate") {
        warnings.push(...this.#immediateWarnings(running, next));
        if (texts.onReboot !== undefined) warnings.push(STAGED_NOTE);
      }
      const applied = { mode, warnings, diff: dryRun ? diffOf(running, next) : "" };
      if (dryRun) return applied;
      if (!running) await refusing(() => this.deps.prepareState(next.config));
      if (this.#trial?.needsReboot) await refusing(() => this.deps.savedConfig.removeTrial());
      // Save the original text: it has the comments, and values of the platform are added at each boot.
      const saved = await this.#save(textOfNextBoot(texts));
      const replaced = config.pending.value?.onReboot !== undefined;
      this.#endTrial();
      this.#setPending(texts);
      // A machine in maintenance mode continues its boot, so it needs no reboot.
      if (mode === "immediate" || !running) {
        config.running.set(next);
        const how = running ? "replaced" : "received";
        const more = texts.onReboot === undefined ? "" : ", more changes follow at the next boot";
        log(`configuration ${how} by API${saved ? "" : ", in memory only"}${more}`);
        if (running && rebootsFor("cluster", running, next)) log(ETCD_NOTE);
        return applied;
      }
      const instead = replaced ? ", replacing the previous one" : "";
      log(`configuration for the next boot saved by API${instead}`);
      if (mode === "reboot") await rebootWhenDrained(this.deps, "API");
      return applied;
    });
  }

  /** Returns what `apply` would do. Throws if the text is not a valid configuration. */
  check(data: Uint8Array, mode: ApplyMode): Promise<CheckResult> {
    return this.#enqueue(async () => {
      const running = this.deps.config.running.value;
      const { next, warnings } = await this.#readWithWarnings(data, true);
      const diff = diffOf(running, next);
      if (running && mode === "immediate") warnings.push(...this.#immediateWarnings(running, next));
      try {
        await this.#plan(running, next, mode);
        return { diff, refusal: undefined, warnings };
      } catch (error) {
        if (!(error instanceof ConnectError)) throw error;
        return { diff, refusal: error.rawMessage, warnings };
      }
    });
  }

  /**
   * Applies a configuration, and rolls it back after `ms` unless `confirm` is called. If it cannot be applied
   * immediately, the machine reboots, and the time starts when its API is up again.
   *
   * @param live if set, a trial that needs a reboot is refused
   */
  try(data: Uint8Array, ms: number, live?: Pick<ApplyOptions, "dryRun">): Promise<Applied> {
    return this.#enqueueChange(async () => {
      const { config, log } = this.deps;
      const running = config.running.value;
      if (!running) throw precondition("Cannot try the configuration: none is running yet");
      const { next, warnings } = await this.#readWithWarnings(data, live?.dryRun);
      const diff = live?.dryRun ? diffOf(running, next) : "";
      const applied = { mode: "try", warnings, diff } as const;
      // A second trial rolls back to the configuration before the first one.
      const { before, needsReboot } = this.#trial ?? { before: running, needsReboot: false };
      const reboots = changeNeedsReboot(running.config, next.config);
      if (live && (reboots || needsReboot)) throw invalid(TRIAL_REBOOTS + diffOf(running, next));
      if (reboots) {
        await this.#tryAfterReboot({ running, before, next }, ms);
        return applied;
      }
      const texts = await this.#plan(running, next, "try");
      if (live?.dryRun) return applied;
      this.#endTrial();
      this.#setPending(texts);
      config.running.set(next);
      this.#startTrial({ before, needsReboot, over: new AbortController() }, ms);
      log(`configuration applied on trial by API, rolled back in ${ms / 1000} s unless confirmed`);
      return applied;
    });
  }

  /** Confirms the current trial. @throws {ConnectError} if there is none */
  confirm(): Promise<void> {
    return this.#enqueueChange(async () => {
      const { config, savedConfig, log } = this.deps;
      const texts = await this.#combined(this.#texts(config.running.value), { kind: "confirm" });
      // Removed first, so that no boot reports a rollback while the confirmed configuration runs.
      if (this.#trial?.needsReboot) await refusing(() => savedConfig.removeTrial());
      const saved = await this.#save(textOfNextBoot(texts));
      this.#endTrial();
      this.#setPending(texts);
      log(`configuration confirmed by API${saved ? "" : ", in memory only"}`);
    });
  }

  /** Continues a trial that started with this boot. Its time starts when `untilApiIsUp` resolves. */
  async resume(untilApiIsUp: () => Promise<void>): Promise<void> {
    for await (const { before, ms } of this.deps.config.resumed.watch(FOREVER)) {
      const trial = { before, needsReboot: true, over: new AbortController() };
      this.#trial = trial;
      await untilApiIsUp();
      // Another trial can have replaced it meanwhile, or a client has confirmed it.
      if (this.#trial === trial) this.#startTrial(trial, ms);
    }
  }

  /** Starts the time limit of a trial, after which it is rolled back. */
  #startTrial(trial: Trial, ms: number): void {
    this.#trial = trial;
    sleepRunning(this.deps.clock, ms, trial.over.signal)
      .then(() => this.#enqueue(() => this.#expire(trial)));
  }

  async #expire(trial: Trial): Promise<void> {
    if (this.#trial !== trial) return;
    const { config, savedConfig, log } = this.deps;
    this.#trial = undefined;
    const cause = "it was not confirmed in time";
    if (trial.needsReboot) {
      // If this save fails, the next boot still rolls back, but reports a restart as the cause.
      await savedConfig.saveTrial({ cause }).catch((error: unknown) => log(messageOf(error)));
      log(`rebooting to roll back the configuration: ${cause}`);
      this.#reboot("the unconfirmed configuration");
      return;
    }
    const { onReboot } = await this.#combined(this.#texts(config.running.value), {
      kind: "expire",
    });
    config.pending.set({ onReboot, rolledBack: cause });
    config.running.set(trial.before);
    log(`configuration rolled back: ${cause}`);
  }

  /** Saves a configuration that only the next boot uses, and reboots. @throws {ConnectError} if it is refused */
  async #tryAfterReboot(
    { running, before, next }: Readonly<Record<"running" | "before" | "next", RunningConfig>>,
    ms: number,
  ): Promise<void> {
    const { config, savedConfig, log } = this.deps;
    refuseDuringWork(this.deps, "try the configuration");
    const refusal = await this.#refusal(running, next, "reboot");
    if (refusal) throw refusal;
    const fault = trialFault(before.config, next.config);
    if (fault !== undefined) throw invalid(`Cannot try the configuration: ${fault}`);
    if (config.pending.value?.onReboot !== undefined) {
      throw precondition(
        "Cannot try the configuration: it needs a reboot, and another one is saved for the next " +
          "boot; reboot first",
      );
    }
    // The boots after the trial depend on the previous configuration, which may not be saved yet.
    await this.#save(before.text);
    await refusing(() => savedConfig.saveTrial({ text: next.text, ms }));
    log(`configuration for a trial of ${ms / 1000} s after a reboot saved by API`);
    const blocked = { action: "try the configuration", remedy: "nothing was changed" };
    await whenDrained(this.deps, "reboot", blocked, () => {
      this.#endTrial();
      this.#reboot("API");
    }).catch(async (error) => {
      await savedConfig.removeTrial();
      throw error;
    });
  }

  #reboot(origin: string): void {
    this.#isRebooting = true;
    this.deps.power.request("reboot", origin);
  }

  #endTrial(): void {
    this.#trial?.over.abort();
    this.#trial = undefined;
  }

  #texts(running: RunningConfig | undefined): ConfigTexts {
    return { ...this.deps.config.pending.value, running: running?.text ?? "" };
  }

  #setPending({ onReboot, rollback }: ConfigTexts): void {
    this.deps.config.pending.set({ onReboot, rollback });
  }

  /** Returns the configurations after `next` is applied. @throws {ConnectError} if it is refused */
  async #plan(
    running: RunningConfig | undefined,
    next: RunningConfig,
    kind: ApplyMode | "try",
    endsTrial = false,
  ): Promise<ConfigTexts> {
    const refusal = await this.#refusal(running, next, kind === "try" ? "immediate" : kind);
    if (refusal) throw refusal;
    if (!running) return { running: next.text };
    let now = this.#texts(running);
    if (endsTrial && this.#trial) now = await this.#combined(now, { kind: "confirm" });
    const texts = await this.#combined(now, { kind, text: next.text });
    // Refuse a trial that could not be confirmed later.
    if (kind === "try") await this.#combined(texts, { kind: "confirm" });
    return texts;
  }

  /** Returns the configurations after a change. @throws {ConnectError} if they cannot be combined */
  async #combined(now: ConfigTexts, change: ConfigChange): Promise<ConfigTexts> {
    const isMerged = change.kind === "immediate" || change.kind === "confirm";
    const { combineInWorker } = this.deps;
    const texts = combineInWorker && isMerged && now.onReboot !== undefined && isLarge(now, change)
      ? await combineInWorker({ now, change })
      : combine(now, change);
    if ("refusal" in texts) throw precondition(texts.refusal);
    const { onReboot } = texts;
    if (!isMerged || onReboot === undefined) return texts;
    // Two changes can be valid alone, but not together.
    try {
      await this.deps.config.readInBackground(new TextEncoder().encode(onReboot), () => {});
    } catch (error) {
      throw precondition(
        boundedText(
          "Cannot apply the configuration now: the one that is saved for the next boot would be " +
            `invalid with this change; reboot first\n${messageOf(error)}`,
        ),
      );
    }
    return texts;
  }

  /**
   * Saves the text if there is a STATE volume. Returns whether it was saved.
   *
   * @throws {ConnectError} if that fails, or if the next boot would use an older text
   */
  async #save(text: string): Promise<boolean> {
    const { savedConfig } = this.deps;
    if (savedConfig.isClosed) throw closedFault();
    if (!savedConfig.available) return false;
    await refusing(() => savedConfig.save(text));
    return true;
  }

  /** Reads a new configuration. Also logs its warnings, except in a dry run. */
  async #readWithWarnings(data: Uint8Array, dryRun = false) {
    const warnings: string[] = [];
    try {
      const next = await this.deps.config.readInBackground(data, (line) => {
        warnings.push(line);
        if (!dryRun) this.deps.log(line);
      });
      return { next, warnings };
    } catch (error) {
      if (!(error instanceof ConfigFault)) throw error;
      throw invalid(multierror(error.findings).trimEnd());
    }
  }

  *#immediateWarnings(running: RunningConfig, next: RunningConfig): Generator<string> {
    const { available, isClosed, fault = NO_VOLUME } = this.deps.savedConfig;
    if (rebootsFor("cluster", running, next)) yield ETCD_NOTE;
    if (available || isClosed) return;
    yield `the change is only in memory, and the next reboot loses it: ${fault}`;
  }

  /** Returns why `next` is refused in this mode, or undefined. */
  async #refusal(
    running: RunningConfig | undefined,
    next: RunningConfig,
    mode: ApplyMode,
  ): Promise<ConnectError | undefined> {
    const { savedConfig, machineFault } = this.deps;
    // The volume can contain a configuration, which clients without a certificate must not replace.
    if (!running && savedConfig.fault !== undefined) return precondition(savedConfig.fault);
    if (running && isOtherCluster(running.config, next.config)) {
      return invalid(
        "this configuration is for another cluster: it has no CA and no token in common with the " +
          "running one, as is also the case for a file from before 'talosctl rotate-ca'" +
          `\ndiff: ${configDiff(running.config, next.config)}`,
      );
    }
    const fault = await machineFault(next.config, !running && !savedConfig.available);
    if (fault !== undefined) return precondition(fault);
    const incomplete = await signingFault(next.config) ??
      secretsFault(running?.config, next.config);
    if (incomplete !== undefined) return invalid(incomplete);
    if (!running) {
      return mode === "onReboot"
        ? invalid("apply configuration on reboot is not supported in maintenance mode")
        : undefined;
    }
    const untrusted = trustFault(running.config, next.config);
    if (untrusted !== undefined) return invalid(untrusted);
    const encryption = encryptionFault(running.config, next.config);
    if (encryption !== undefined) return invalid(encryption);
    if (mode === "immediate") {
      // Talos 0.9 accepts all of `cluster` in this mode.
      if (!rebootsFor("machine", running, next) && !rebootsFor("persist", running, next)) return;
      const diff = diffOf(running, next);
      return invalid(`this config change can't be applied in immediate mode\ndiff: ${diff}`);
    }
    if (mode === "reboot" && this.deps.releases?.onTrial) {
      return precondition(
        "Cannot reboot to apply the configuration: the new release is on trial, and the node would return to " +
          "the previous release; wait until 'talosctl get upgradestatus' shows permanent, or save the " +
          "configuration for the next boot with --on-reboot",
      );
    }
    if (!next.config.persist && await this.deps.hasSource?.()) {
      return invalid(
        "persist: false makes the next boot load the configuration from talos.config instead of " +
          "this one; set persist: true, or change the configuration at that source",
      );
    }
    if (savedConfig.available) return undefined;
    if (savedConfig.isClosed) return closedFault();
    const reason = savedConfig.fault ?? NO_VOLUME;
    return precondition(
      `Cannot keep the configuration for the next boot: ${reason}; ` +
        "changes under .cluster can be applied in immediate mode",
    );
  }

  #enqueueChange<T>(work: () => Promise<T>): Promise<T> {
    return this.#enqueue(async () => {
      if (!this.#isRebooting) return await work();
      throw precondition(
        "Cannot change the configuration: the node reboots to start or to end a trial; try again " +
          "when it is up",
      );
    });
  }

  #enqueue<T>(work: () => Promise<T>): Promise<T> {
    const turn = this.#last.then(work);
    this.#last = turn.catch(() => {});
    return turn;
  }
}

function rebootsFor(section: string, running: RunningConfig, next: RunningConfig): boolean {
  return planChange(running.config, next.config)
    .some(({ path, effect }) => path[0] === section && effect.when === "reboot");
}

function diffOf(running: RunningConfig | undefined, next: RunningConfig): string {
  return running ? configDiff(running.config, next.config) : "";
}

/** During an upgrade, the API is available until the machine reboots. */
function closedFault(): ConnectError {
  return precondition(
    "Cannot change the configuration: STATE is unmounted, because the node is about to reboot; try again " +
      "when it is up",
  );
}

/** Returns whether merging the texts would block the event loop for too long. */
function isLarge({ running, onReboot, rollback }: ConfigTexts, change: ConfigChange): boolean {
  const texts = [running, onReboot, rollback, "text" in change ? change.text : undefined];
  return texts.some((text) => text !== undefined && text.length > INLINE_CONFIG_BYTES);
}
