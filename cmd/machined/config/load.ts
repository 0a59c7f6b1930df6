/** Loads the configuration at boot: from STATE, the kernel arguments, user data or the API. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { type KernelCmdline, talosConfigUrl } from "$lib/cmdline/mod.ts";
import { credentialsOf } from "$lib/config/mod.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";
import { abandoned, type HistoryVolume, stateAtBoot } from "./history.ts";
import { added, type ConfigState, restated, textOfNextBoot, type Trial } from "./state.ts";
import {
  ConfigError,
  type ConfigStore,
  invalidValue,
  type RunningConfig,
  type SavedConfig,
} from "./store.ts";
import { maintenanceHint } from "../init/console.ts";
import type { Task } from "../init/sequencer.ts";

/**
 * Uses the valid part of an invalid configuration, because users need the API to correct the rest.
 */
const REPAIR = { repair: true };

/** The running and the saved configuration. */
interface Configs {
  readonly config: ConfigStore;
  readonly savedConfig: Pick<SavedConfig, "available" | "place" | "read" | "save" | "written">;
  readonly log: (line: string) => void;
}

/** The source of a cloud, unless `talos.config` names another. */
const USER_DATA = "user data";
/** How often a machine in maintenance mode reads its user data again. */
const USER_DATA_RETRY_MS = 30_000;

/** The user data of a cloud. */
export interface UserDataSource {
  /** @throws {Error} if it has no configuration */
  read(signal: AbortSignal): Promise<Uint8Array>;
  /** Reports why the machine waits in maintenance mode. */
  refuse(reason: string): void;
}

export interface ConfigTaskDeps extends Configs {
  /** Undefined outside of clouds. */
  readonly userData?: UserDataSource | undefined;
  /** Default: that of the system. */
  readonly clock?: Pick<Clock, "sleep">;
  readonly savedConfig: Configs["savedConfig"] & HistoryVolume;
  readonly cmdline: KernelCmdline;
  /** Has the URL that the installer stored in META, if the machine was started from its disk. */
  readonly releases: {
    readonly slots: { configUrl(): Promise<string | undefined> } | undefined;
  };
  /** Fetches the configuration from the URL in `talos.config`. */
  readonly fetchConfig: (url: string, signal: AbortSignal) => Promise<Uint8Array>;
  /** Reads the configuration from a volume with the label `metal-iso`. */
  readonly readConfigVolume: (signal: AbortSignal, hasRun: boolean) => Promise<Uint8Array>;
  /** The API of maintenance mode. */
  readonly identity: {
    readonly fingerprint: string | undefined;
    openMaintenance(): Promise<void>;
    closeMaintenance(): void;
    refresh(): Promise<void>;
  };
  readonly hostNames: () => { readonly addresses: readonly string[] };
  /** Called when the machine begins to wait in maintenance mode. */
  readonly onMaintenance?: () => void;
}

/**
 * Loads the saved configuration, or the one before it if its trial was interrupted. With `persist:
 * false`, a valid one from another source has priority: `talos.config`, the URL in META, or user
 * data. Without any source, or without usable user data, the machine stays in maintenance mode
 * until a client applies a configuration.
 */
export function loadConfig(machine: ConfigTaskDeps): Task {
  const { config, savedConfig, log } = machine;
  return {
    name: "loadConfig",
    async run(signal) {
      const from = await otherSource(machine);
      const saved = await resumeChanges(machine);
      const isOnTrial = config.pending.value?.trial !== undefined;
      if (saved && (saved.config.persist || isOnTrial || from === undefined)) {
        log(`using the configuration in ${savedConfig.place}`);
        config.running.set(saved);
        return;
      }
      if (from === undefined) {
        const reason = "talos.config does not point to a configuration";
        machine.userData?.refuse(reason);
        return await waitInMaintenanceMode(machine, reason, signal);
      }
      try {
        const fetched = await readSource(machine, from, signal, saved !== undefined);
        if (saved) await refuseReplaced(machine, saved, fetched);
        runFetched(config, fetched, saved?.text);
      } catch (error) {
        signal.throwIfAborted();
        if (!saved && from === USER_DATA) return await waitForUserData(machine, error, signal);
        // Otherwise no machine could boot while the server is down, or after its CD was removed.
        if (!saved) throw error;
        log(`${messageOf(error)}; using the configuration in ${savedConfig.place}`);
        config.running.set(saved);
      }
    },
  };
}

/**
 * Refuses a fetched configuration with replaced secrets. With `persist: false`, a source that
 * nobody has updated would otherwise undo `talosctl rotate-ca`.
 */
async function refuseReplaced(
  { config, savedConfig }: ConfigTaskDeps,
  saved: RunningConfig,
  fetched: RunningConfig,
): Promise<void> {
  if (fetched.text === saved.text) return;
  const present = credentialsOf(saved.config);
  const next = credentialsOf(fetched.config);
  const fields = await config.replaced.returning(savedConfig, present, next);
  if (fields.length === 0) return;
  throw new Error(
    `Cannot use the fetched configuration: the secrets in ${fields.join(", ")} have since been ` +
      "rotated; update the configuration at its source",
  );
}

/** Waits in maintenance mode until a client applies a configuration, or the user data has one. */
async function waitForUserData(
  machine: ConfigTaskDeps,
  error: unknown,
  signal: AbortSignal,
): Promise<void> {
  const { config, userData, clock = systemClock } = machine;
  const over = new AbortController();
  const limit = AbortSignal.any([signal, over.signal]);
  const retry = async () => {
    for (let fault = error; !limit.aborted;) {
      userData?.refuse(messageOf(fault));
      try {
        await clock.sleep(USER_DATA_RETRY_MS, limit);
        limit.throwIfAborted();
        const fetched = await readSource({ ...machine, log() {} }, USER_DATA, limit);
        if (config.running.value || machine.savedConfig.written) return;
        return runFetched(config, fetched, undefined);
      } catch (next) {
        fault = next;
      }
    }
  };
  const waiting = waitInMaintenanceMode(machine, messageOf(error), signal);
  await Promise.all([waiting.finally(() => over.abort()), retry()]);
}

/** Runs a configuration from another source, and records it as a change. */
function runFetched(config: ConfigStore, fetched: RunningConfig, saved: string | undefined): void {
  if (fetched.text !== saved) {
    const known = config.pending.value?.changes ?? [];
    config.history.saved = undefined;
    config.pending.set({ changes: added(known, { kind: "boot", fields: [] }, "kept") });
  }
  config.running.set(fetched);
}

/** Reads the configuration from a result of `otherSource`. @throws {Error} without a valid one */
async function readSource(
  machine: ConfigTaskDeps,
  from: string,
  signal: AbortSignal,
  hasRun = false,
): Promise<RunningConfig> {
  const source = from === USER_DATA && machine.userData
    ? await machine.userData.read(signal)
    : from === "metal-iso"
    ? await machine.readConfigVolume(signal, hasRun)
    : await machine.fetchConfig(from, signal);
  const fetched = await machine.config.readInBackground(source, machine.log, REPAIR);
  // As a worker, the first control plane would have no API: no other node could sign its
  // certificate.
  const fault = invalidValue(fetched, "machine.type") ??
    // Without these parts, a new machine could erase the wrong disk, or run without its firewall.
    fetched.invalid?.find(({ isUnsupported }) => isUnsupported)?.message;
  if (fault === undefined) return fetched;
  throw new Error(`Cannot use the configuration from "${from}": ${fault}`);
}

/**
 * Returns where a boot finds a configuration besides the saved one: `metal-iso`, a URL or the user
 * data. Undefined if nowhere.
 */
export async function otherSource(
  { cmdline, releases, userData }: Pick<ConfigTaskDeps, "cmdline" | "releases" | "userData">,
): Promise<string | undefined> {
  const url = talosConfigUrl(cmdline) ?? await releases.slots?.configUrl();
  // The images of Talos 0.9 for VMware have `talos.config=guestinfo`.
  if (userData && (url === undefined || url === "guestinfo")) return USER_DATA;
  return url === "none" ? undefined : url;
}

/**
 * The saved configuration is unreadable, or invalid for this release. Each boot fails until the
 * user repairs it.
 */
export class SavedConfigError extends Error {
  override readonly name = "SavedConfigError";
}

/** @throws {SavedConfigError} with the remedy */
async function readSaved(
  { config, savedConfig, log }: Configs,
): Promise<RunningConfig | undefined> {
  try {
    const bytes = await savedConfig.read();
    return bytes && await config.readInBackground(bytes, log, REPAIR);
  } catch (cause) {
    const reason = cause instanceof ConfigError
      ? cause.findings.map(({ message }) => message).join("; ")
      : messageOf(cause);
    throw new SavedConfigError(
      `Cannot use the saved configuration ${savedConfig.place}: ${reason}; boot the release that ` +
        "saved it, or boot a rescue system to repair or remove the file. Without it, this " +
        "machine uses the configuration from talos.config or waits for one",
      { cause },
    );
  }
}

/**
 * Returns the saved configuration to run, and restores the changes that led to it.
 *
 * @throws {SavedConfigError} if there is a file, but no configuration that can be used
 */
async function resumeChanges(machine: ConfigTaskDeps): Promise<RunningConfig | undefined> {
  const { config, savedConfig, log } = machine;
  const { history } = config;
  const logError = (error: unknown) =>
    log(`Cannot use the configuration history: ${messageOf(error)}`);
  const record = await history.read(savedConfig).catch(logError) ?? undefined;
  let found: RunningConfig | undefined;
  let state: ConfigState;
  try {
    found = await readSaved(machine);
    if (!found) return void await history.forget(savedConfig).catch(logError);
    history.saved = found.text;
    state = stateAtBoot(found.text, record, history.image);
  } catch (error) {
    if (!record?.trial || record.trial.isLasting) throw error;
    const changes = restated(record.changes, "staged", "trial");
    const cause = `the new configuration cannot be read: ${messageOf((error as Error).cause)}`;
    state = abandoned({ running: record.trial.rollback, changes }, cause);
  }
  // The start is recorded first, because the configuration on trial may crash or hang the boot.
  if (record) {
    await history.saveStart(savedConfig, record, state, log).catch((error: unknown) => {
      if (state.trial && !state.trial.isLasting) state = abandoned(state, messageOf(error));
      else logError(error);
    });
  }
  const { running, ...pending } = state;
  config.pending.set(pending);
  if (state.rolledBack !== undefined) log(`configuration rolled back: ${state.rolledBack}`);
  if (state.trial) log(`configuration on trial: ${trialTerms(state.trial)}`);
  if (running === found?.text) return found;
  return await config.readInBackground(new TextEncoder().encode(running), log, REPAIR);
}

function trialTerms({ confirmMs }: Trial): string {
  return confirmMs === undefined
    ? "the change will be kept if the health checks pass"
    : "the node will reboot and roll back unless the change is confirmed within " +
      `${formatDuration(confirmMs)} of the API starting`;
}

/**
 * Saves the fetched configuration. Errors are only logged, because the machine can run without
 * saving it. Keeps a configuration that a client has meanwhile saved for the next boot.
 */
export function saveConfig({ config, savedConfig, log }: Configs): Task {
  return {
    name: "saveConfig",
    async run() {
      const { pending, running } = config;
      if (!savedConfig.available || !running.value) return;
      // A configuration that waits for its confirmation must not survive a reboot.
      const text = textOfNextBoot({ changes: [], ...pending.value, running: running.value.text });
      try {
        const saved = new TextDecoder().decode(await savedConfig.read());
        if (savedConfig.written || saved === text) return;
        await savedConfig.save(text);
        log(`configuration saved in ${savedConfig.place}`);
      } catch (error) {
        log(messageOf(error));
      }
    },
  };
}

/** Serves the API of maintenance mode until a client applies a configuration. */
async function waitInMaintenanceMode(
  machine: ConfigTaskDeps,
  reason: string,
  signal: AbortSignal,
): Promise<void> {
  const { identity, hostNames, config, log } = machine;
  await identity.openMaintenance();
  machine.onMaintenance?.();
  log(`maintenance mode: ${reason}`);
  for (const line of maintenanceHint(hostNames().addresses, identity.fingerprint)) {
    log(`maintenance: ${line}`);
  }
  await waitForFirst(config.running.watch(signal));
  signal.throwIfAborted();
  log("leaving maintenance mode: a configuration was applied");
  // apid switches to the normal API. Without a certificate for it, no API may stay open.
  await identity.refresh();
  identity.closeMaintenance();
}

async function waitForFirst(configs: AsyncGenerator<RunningConfig, void>): Promise<void> {
  await configs.next();
  await configs.return();
}
