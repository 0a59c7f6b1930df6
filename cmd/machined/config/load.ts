/** Loads the configuration at boot: from STATE, from the kernel arguments or from the API. */
import { type KernelCmdline, talosConfigUrl } from "$lib/cmdline/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { textOfNextBoot } from "./modes.ts";
import {
  ConfigFault,
  type ConfigStore,
  invalidValue,
  type RunningConfig,
  type SavedConfig,
} from "./store.ts";
import { maintenanceHint } from "../init/console.ts";
import type { Task } from "../init/sequencer.ts";

/** Uses the valid part of an invalid configuration, because users need the API to correct the rest. */
const REPAIR = { repair: true };

/** The running and the saved configuration. */
interface Configs {
  readonly config: ConfigStore;
  readonly savedConfig: Pick<SavedConfig, "available" | "place" | "read" | "save" | "written">;
  readonly log: (line: string) => void;
}

/** Dependencies of loadConfig(). */
export interface ConfigTaskDeps extends Configs {
  readonly savedConfig:
    & Configs["savedConfig"]
    & Pick<SavedConfig, "readTrial" | "saveTrial" | "removeTrial">;
  readonly cmdline: KernelCmdline;
  /** Has the URL that the installer stored in META, if the machine was started from its disk. */
  readonly releases: {
    readonly slots: { configUrl(): Promise<string | undefined> } | undefined;
  };
  /** Fetches the configuration from the URL in `talos.config`. */
  readonly fetchConfig: (url: string, signal: AbortSignal) => Promise<Uint8Array>;
  /** Reads the configuration from a volume with the label `metal-iso`. */
  readonly readConfigVolume: (signal: AbortSignal) => Promise<Uint8Array>;
  /** The API of maintenance mode. */
  readonly identity: {
    readonly fingerprint: string | undefined;
    openMaintenance(): Promise<void>;
    closeMaintenance(): void;
    refresh(): Promise<void>;
  };
  readonly hostNames: () => { readonly addresses: readonly string[] };
}

/**
 * Loads the configuration whose trial starts with this boot, or else the saved one, unless that has
 * `persist: false` and another source has a valid one. The next sources are `talos.config` and the URL in META.
 * Without any source, the machine stays in maintenance mode until a client applies a configuration.
 */
export function loadConfig(machine: ConfigTaskDeps): Task {
  return {
    name: "loadConfig",
    async run(signal) {
      const from = await otherSource(machine);
      const saved = await readSaved(machine);
      if (await startTrial(machine, saved)) return;
      if (saved && (saved.config.persist || from === undefined)) {
        machine.log(`configuration in ${machine.savedConfig.place}`);
        machine.config.running.set(saved);
        return;
      }
      if (from === undefined) return await waitInMaintenanceMode(machine, signal);
      try {
        machine.config.running.set(await readSource(machine, from, signal));
      } catch (error) {
        signal.throwIfAborted();
        // Otherwise no machine could boot while the server is down, or after its CD was removed.
        if (!saved) throw error;
        machine.log(`${messageOf(error)}; using the configuration in ${machine.savedConfig.place}`);
        machine.config.running.set(saved);
      }
    },
  };
}

/** Reads the configuration from `metal-iso` or a URL. @throws {Error} if there is no valid one */
async function readSource(
  machine: ConfigTaskDeps,
  from: string,
  signal: AbortSignal,
): Promise<RunningConfig> {
  const source = from === "metal-iso"
    ? await machine.readConfigVolume(signal)
    : await machine.fetchConfig(from, signal);
  const fetched = await machine.config.readInBackground(source, machine.log, REPAIR);
  // As a worker, the first control plane would have no API: no other node could sign its certificate.
  const fault = invalidValue(fetched, "machine.type") ??
    // Without these parts, a new machine could erase the wrong disk, or run without its firewall.
    fetched.invalid?.find(({ isUnsupported }) => isUnsupported)?.message;
  if (fault === undefined) return fetched;
  throw new Error(`Cannot use the configuration from "${from}": ${fault}`);
}

/** Returns where a boot finds a configuration besides the saved one: `metal-iso` or a URL. Undefined if nowhere. */
export async function otherSource(
  { cmdline, releases }: Pick<ConfigTaskDeps, "cmdline" | "releases">,
): Promise<string | undefined> {
  const url = talosConfigUrl(cmdline) ?? await releases.slots?.configUrl();
  return url === "none" ? undefined : url;
}

/** The saved configuration is unreadable, or invalid for this release. Each boot fails until the user repairs it. */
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
    const reason = cause instanceof ConfigFault
      ? cause.findings.map(({ message }) => message).join("; ")
      : messageOf(cause);
    throw new SavedConfigError(
      `Cannot use the saved configuration ${savedConfig.place}: ${reason}; boot the release that ` +
        "saved it, or repair or remove the file from another system: without it this machine takes " +
        "the configuration that talos.config names, or waits for one",
      { cause },
    );
  }
}

/**
 * Runs the configuration that was saved for a trial, and returns whether there is one. It runs only once: each
 * further boot uses `before`, unless a client has confirmed the trial and so replaced `before`. Errors end the
 * trial, and the boot continues without it.
 */
async function startTrial(
  { config, savedConfig, log }: ConfigTaskDeps,
  before: RunningConfig | undefined,
): Promise<boolean> {
  let cause: string;
  try {
    const trial = await savedConfig.readTrial();
    if (!trial) return false;
    if (!("cause" in trial) && before) {
      // Record the rollback first, because the configuration on trial may crash or hang the boot.
      await savedConfig.saveTrial({ cause: "the machine restarted before it was confirmed" });
      const next = await config.readInBackground(new TextEncoder().encode(trial.text), log);
      config.pending.set({ rollback: before.text });
      config.running.set(next);
      config.resumed.set({ before, ms: trial.ms });
      const limit = `${trial.ms / 1000} s after the API is up`;
      log(`configuration on trial: a reboot rolls it back ${limit} unless it is confirmed`);
      return true;
    }
    cause = "cause" in trial ? trial.cause : "the previous configuration is missing";
  } catch (error) {
    cause = messageOf(error);
  }
  config.pending.set({ rolledBack: cause });
  log(`configuration rolled back: ${cause}`);
  await savedConfig.removeTrial().catch((error: unknown) => log(messageOf(error)));
  return false;
}

/**
 * Saves the fetched configuration. Errors are only logged, because the machine can run without saving it.
 * Keeps a configuration that a client has meanwhile saved for the next boot.
 */
export function saveConfig({ config, savedConfig, log }: Configs): Task {
  return {
    name: "saveConfig",
    async run() {
      const { pending, running } = config;
      if (!savedConfig.available || !running.value) return;
      // A configuration on trial must not survive a reboot.
      const text = textOfNextBoot({ ...pending.value, running: running.value.text });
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
async function waitInMaintenanceMode(machine: ConfigTaskDeps, signal: AbortSignal): Promise<void> {
  const { identity, hostNames, config, log } = machine;
  await identity.openMaintenance();
  log("maintenance mode: talos.config names no configuration");
  for (const line of maintenanceHint(hostNames().addresses, identity.fingerprint)) {
    log(`maintenance: ${line}`);
  }
  await waitForFirst(config.running.watch(signal));
  signal.throwIfAborted();
  log("maintenance mode is over: a configuration was applied");
  // apid switches to the normal API. Without a certificate for it, no API may stay open.
  await identity.refresh();
  identity.closeMaintenance();
}

async function waitForFirst(configs: AsyncGenerator<RunningConfig, void>): Promise<void> {
  await configs.next();
  await configs.return();
}
